"""Updates a running HAProxy through its admin socket, without a reload.

This works if only `server` lines differ. A reload starts new processes that lose their server
state, and every open connection keeps an old process alive.
"""

import asyncio
import logging
import re
from collections.abc import Mapping
from itertools import pairwise
from pathlib import Path
from typing import Final

from msgspec import Struct

from svcmesh.errors import SvcmeshError

logger = logging.getLogger("svcmesh.template")

ANSWER_S: Final = 5.0
DRAIN_S: Final = 5.0
"""How long a removed server may finish its requests before its connections are closed.

Even an idle server is not deleted sooner. A request that failed to connect retries after a second,
and HAProxy 2.6.12 crashes if the server was deleted in the meantime.
"""
DRAIN_PAUSE_S: Final = 0.5
DRAINED_S_MAX: Final = 10.0
"""The maximum time to wait for draining servers before exiting."""
ANSWER_BYTES_MAX: Final = 64 * 1024
NOT_LEAVING: Final = ("Server deleted.", "No such", "Only servers in maintenance mode")
"""Responses that stop deletion attempts: the server is gone, or a reload has restored it."""

SECTIONS: Final = frozenset({"global", "defaults", "frontend", "backend", "listen"})
_WORD: Final = re.compile(r"[A-Za-z0-9_.:,/@%+=()\[\]-]+")
"""The characters allowed in a command argument. None can end a command or start another."""


class HaproxyError(SvcmeshError):
    """A change cannot be applied through the admin socket, so HAProxy must be reloaded."""


class RefusedError(HaproxyError):
    """HAProxy rejected an admin socket command."""


class Server(Struct, frozen=True):
    """A `server` line, without its name."""

    address: str
    options: tuple[str, ...]
    """All but `weight`, the only one that can change at run time."""
    weight: int = 1


Servers = Mapping[str, Server]
"""By `BACKEND/NAME`."""


class Leaving(Struct):
    """A draining server, which receives no new requests."""

    server: Server
    ends_at: float
    """When to delete the server, on the event loop's clock."""
    is_shut: bool = False
    """Whether the server's connections have been closed."""


class RunningHaproxy:
    """A client for the admin socket of a running HAProxy."""

    def __init__(self, socket: Path) -> None:
        self._socket = socket
        self._leaving: dict[str, Leaving] = {}
        """The draining servers, by `BACKEND/NAME`."""
        self._draining: asyncio.Task[None] | None = None
        self._lock = asyncio.Lock()
        """Held during a sequence of related commands."""

    async def drained(self) -> None:
        """Wait up to `DRAINED_S_MAX` until all draining servers have been deleted."""
        if self._draining is not None:
            await asyncio.wait([self._draining], timeout=DRAINED_S_MAX)

    async def apply(self, old: str, new: str) -> None:
        """Apply the differences between the configurations `old` and `new` to HAProxy.

        Raises:
            HaproxyError: A reload is required, for example because the socket is unreachable, a
                command was rejected, or server options or other lines changed. Some changes may
                already have been applied.
        """
        before, rest_before = read_servers(old)
        after, rest_after = read_servers(new)
        if rest_before != rest_after:
            raise HaproxyError("the HAProxy configuration changed outside its server lines")
        if any(line.split()[0] == "default-server" for line in rest_after):
            raise HaproxyError("new servers would not inherit the default-server options")
        async with self._lock:
            # A draining server that returns is re-enabled immediately.
            current = {name: one.server for name, one in self._leaving.items()} | dict(before)
            if any(after[name].options != current[name].options for name in after.keys() & current):
                raise HaproxyError("the options on an HAProxy server line have changed")
            errors = []
            # Raise weights first, so that a new canary never has too large a share in between. Add
            # servers before removing any, so that a backend is never empty.
            raised = [
                one for one in before if one in after and after[one].weight > before[one].weight
            ]
            for name in dict.fromkeys((*raised, *after, *before)):
                try:
                    await self._update_server(name, current.get(name), after.get(name))
                except RefusedError as error:
                    errors.append(error)
            if errors:
                raise errors[0]

    async def _update_server(self, name: str, old: Server | None, new: Server | None) -> None:
        """Add, update or remove one server. None means that it is absent."""
        if new is None:
            assert old is not None
            await self._remove(name, old)
        elif old is None:
            await self._add(name, new)
        else:
            if new.address != old.address:
                address, _, port = new.address.rpartition(":")
                await self._execute(f"set server {name} addr {address} port {port}", "change")
            if new.weight != old.weight:
                await self._execute(f"set server {name} weight {new.weight}")
            if self._leaving.pop(name, None) is not None:
                await self._enable(name, new)

    async def _add(self, name: str, server: Server) -> None:
        # A `weight` that `_server` has left among the options comes later, and so takes precedence.
        words = " ".join((server.address, "weight", str(server.weight), *server.options))
        await self._execute(f"add server {name} {words}", "New server registered.")
        if "check" in server.options:
            await self._execute(f"enable health {name}")
        await self._enable(name, server)

    async def _enable(self, name: str, server: Server) -> None:
        if "disabled" not in server.options:
            await self._execute(f"set server {name} state ready")

    async def _remove(self, name: str, server: Server) -> None:
        await self._execute(f"set server {name} state maint")
        self._leaving[name] = Leaving(server, asyncio.get_running_loop().time() + DRAIN_S)
        if self._draining is None:
            self._draining = asyncio.create_task(self._drain())

    async def _drain(self) -> None:
        """Delete each draining server once its drain time has elapsed."""
        clock = asyncio.get_running_loop().time
        while self._leaving:
            await asyncio.sleep(DRAIN_PAUSE_S)
            for name, one in [*self._leaving.items()]:
                if one.ends_at > clock():
                    continue
                async with self._lock:
                    # It may have come back while we waited.
                    if self._leaving.get(name) is one and await self._is_gone(name, one):
                        del self._leaving[name]
        self._draining = None

    async def _is_gone(self, name: str, leaving: Leaving) -> bool:
        """Try to delete a draining server from HAProxy, and return whether that is finished.

        If HAProxy does not delete it, close the server's remaining connections, so that a later
        attempt can succeed.
        """
        try:
            if (await self._request(f"del server {name}")).startswith(NOT_LEAVING):
                return True
            if not leaving.is_shut:
                leaving.is_shut = True
                await self._request(f"shutdown sessions server {name}")
        except HaproxyError as error:
            logger.debug("%s: %s", name, error)
        return False

    async def _execute(self, command: str, expected: str = "") -> None:
        """Run an admin socket command, and check its response.

        Raises:
            RefusedError: The response does not contain `expected`, or is not empty although
                `expected` is.
            HaproxyError: The socket is unreachable.
        """
        answer = await self._request(command)
        if expected not in answer or bool(answer) != bool(expected):
            raise RefusedError(f"{command}: {answer}")

    async def _request(self, command: str) -> str:
        try:
            async with asyncio.timeout(ANSWER_S):
                reader, writer = await asyncio.open_unix_connection(self._socket)
                try:
                    writer.write(f"{command}\n".encode())
                    return (await reader.read(ANSWER_BYTES_MAX)).decode(errors="replace").strip()
                finally:
                    writer.close()
        except OSError as error:
            raise HaproxyError(f"{self._socket}: {error.strerror or 'timed out'}") from error


def read_servers(text: str) -> tuple[Servers, list[str]]:
    """Split an HAProxy configuration into its servers and its other lines.

    Blank lines and comment lines are dropped.

    Raises:
        HaproxyError: A server line cannot be expressed safely as a command.
    """
    servers: dict[str, Server] = {}
    rest: list[str] = []
    section = ""
    for line in text.splitlines():
        words = line.partition("#")[0].split()
        if not words:
            continue
        if words[0] in SECTIONS:
            section = words[1] if len(words) > 1 else ""
        if words[0] != "server":
            # Keep the line unchanged, because `#` and spaces are significant inside quotes.
            rest.append(line)
            continue
        if len(words) < 3 or not all(_WORD.fullmatch(word) for word in (section, *words)):
            raise HaproxyError(f"cannot apply this line through the socket: {line.strip()}")
        servers[f"{section}/{words[1]}"] = _server(words[2], words[3:])
    return servers, rest


def _server(address: str, options: list[str]) -> Server:
    for position, (option, value) in enumerate(pairwise(options)):
        if option == "weight" and value.isdigit() and options.count(option) == 1:
            return Server(address, (*options[:position], *options[position + 2 :]), int(value))
    return Server(address, tuple(options))
