"""Docker's API, which Podman has as well, by its Unix socket: few requests, all of them bounded.

Whoever may use that socket is root on this host. So nothing but ids that Docker has given, or that
a check names, becomes a part of a path.
"""

import asyncio
import errno
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any, Final
from urllib.parse import quote

import aiohttp

from svcmesh.errors import SvcmeshError

NEWEST_VERSION: Final = (1, 44)
"""Of the API that this is written for. Docker 29 takes none that is older, and others no newer one
than they name themselves."""

ANSWER_BYTES_MAX: Final = 16 * 1024 * 1024
EVENT_BYTES_MAX: Final = 1024 * 1024
ANSWER_S: Final = 10.0

_DECODER: Final = json.JSONDecoder()


class DockerError(SvcmeshError):
    """Docker cannot be reached, or refuses."""

    def __init__(self, text: str, status: int = 0) -> None:
        super().__init__(text)
        self.status = status
        """Of its answer; 0 without one."""


class Docker:
    """One socket, with connections that are kept until `close`."""

    def __init__(self, socket: str) -> None:
        self.socket = socket
        self._session: aiohttp.ClientSession | None = None
        self._prefix = ""
        """Of all paths: the version of the API that both sides speak."""

    async def close(self) -> None:
        """Close the connections."""
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def get(self, path: str, **query: object) -> bytes:
        """Ask for something; the answer is JSON. Query parameters with structure are JSON too.

        Raises:
            DockerError: There is no answer, or a refusal.
        """
        async with self._request("GET", path, query=query) as answer:
            return await _whole(answer)

    async def post(
        self, path: str, body: Mapping[str, object], *, within_s: float | None = ANSWER_S
    ) -> bytes:
        """Have something done; what comes of it. The answer is complete when that has ended.

        Raises:
            DockerError: There is no answer, or a refusal.
        """
        async with self._request("POST", path, body=body) as answer:
            return await _whole(answer, within_s)

    @asynccontextmanager
    async def events(self, **filters: list[str]) -> AsyncIterator[AsyncIterator[Any]]:
        """Give what happens from now on, as decoded JSON, for as long as Docker answers.

        Raises:
            DockerError: There is no answer, or a refusal.
        """
        async with self._request("GET", "/events", query={"filters": filters}) as answer:
            yield _values(answer)

    @asynccontextmanager
    async def _request(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, object] | None = None,
        body: Mapping[str, object] | None = None,
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        if self._session is None:
            # Events come when something happens: only the beginning of an answer has its time.
            self._session = aiohttp.ClientSession(
                "http://docker",
                connector=aiohttp.UnixConnector(self.socket),
                timeout=aiohttp.ClientTimeout(total=None, connect=ANSWER_S),
            )
        try:
            self._prefix = self._prefix or await self._find_version(self._session)
            params = {key: json.dumps(value) for key, value in (query or {}).items()}
            async with asyncio.timeout(ANSWER_S):
                answer = await self._session.request(
                    method, self._prefix + path, params=params, json=body
                )
            async with answer:
                if answer.status >= 400:
                    raise DockerError(_reason(await _whole(answer)), answer.status)
                yield answer
        except (aiohttp.ClientError, OSError) as error:
            # It may be another release when it is back.
            self._prefix = ""
            reason = str(error) or type(error).__name__
            if isinstance(error, OSError) and error.errno == errno.EACCES:
                reason += ". Under systemd, set SupplementaryGroups=docker in a drop-in"
            raise DockerError(f"{self.socket}: {reason}") from error

    async def _find_version(self, session: aiohttp.ClientSession) -> str:
        async with asyncio.timeout(ANSWER_S), session.get("/_ping") as answer:
            text = answer.headers.get("Api-Version", "")
        numbers = text.split(".")
        if len(numbers) != 2 or not all(one.isdecimal() for one in numbers):
            raise DockerError(f"{self.socket}: no Docker answers there")
        major, minor = min((int(numbers[0]), int(numbers[1])), NEWEST_VERSION)
        return f"/v{major}.{minor}"


def container_path(container: str, what: str) -> str:
    """The path of something about a container."""
    return f"/containers/{quote(container, safe='')}/{what}"


async def _whole(answer: aiohttp.ClientResponse, within_s: float | None = ANSWER_S) -> bytes:
    parts, size = [], 0
    async with asyncio.timeout(within_s):
        async for part in answer.content.iter_any():
            parts.append(part)
            size += len(part)
            if size > ANSWER_BYTES_MAX:
                raise DockerError(f"an answer has more than {ANSWER_BYTES_MAX} bytes")
    return b"".join(parts)


async def _values(answer: aiohttp.ClientResponse) -> AsyncIterator[Any]:
    """JSON values as they come, however they are cut into pieces."""
    text = ""
    async for part in answer.content.iter_any():
        text += part.decode("utf-8", "replace")
        while text := text.lstrip():
            try:
                value, end = _DECODER.raw_decode(text)
            except ValueError:
                break
            yield value
            text = text[end:]
        if len(text) > EVENT_BYTES_MAX:
            raise DockerError("an event is no JSON, or too long")


def _reason(body: bytes) -> str:
    """The message in the body of a refusal."""
    try:
        return str(json.loads(body)["message"])
    except (ValueError, KeyError, TypeError):
        return body[:200].decode("utf-8", "replace").strip()
