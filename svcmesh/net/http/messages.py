"""What a handler gets and gives: a request, and an answer whole or in pieces."""

import asyncio
import re
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Generator,
    Hashable,
    Mapping,
)
from contextvars import copy_context
from functools import lru_cache
from typing import Any, Final, Protocol
from urllib.parse import unquote

from msgspec import Struct, field

from svcmesh.errors import SvcmeshError
from svcmesh.net.http.limits import BODY_BYTES_MAX


class ApiError(SvcmeshError):
    """A request that is refused: the status, and one or more lines of text as the body.

    `bound` is the limit that it is beyond, if that is why; such refusals are counted by it.
    """

    def __init__(
        self, status: int, text: str, headers: Mapping[str, str] | None = None, *, bound: str = ""
    ) -> None:
        super().__init__(text)
        self.http_status, self.text, self.bound = status, text, bound
        self.headers = dict(headers or {})


class Response(Struct):
    """A whole answer. Length, date and what is about the connection are added to its headers."""

    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)
    status: int = 200
    head: bytes = b""
    """For the connection: what it made of status and headers, for when it is sent again."""


class Stream(Struct, frozen=True):
    """An answer with status 200 that is made as fast as the client reads it."""

    pieces: AsyncGenerator[bytes, None]
    """Closed at the end, however that comes."""
    headers: dict[str, str]
    size_bytes: int | None = None
    """Of all pieces; None: nobody knows yet."""


class ClientConnection(Protocol):
    """The client's connection, as its request sees it."""

    def want_body(self) -> None:
        """Have the client send, if it waits for that."""

    def answer(self, request: "Request", response: Response) -> bool:
        """Answer the request from elsewhere; False when that is not possible now."""

    def abort(self) -> None:
        """Hang up at once."""


@lru_cache(maxsize=256)
def accepts_gzip(accept_encoding: str) -> bool:
    """Whether the value of Accept-Encoding allows gzip."""
    for offer in accept_encoding.split(","):
        coding, _, weight = offer.partition(";")
        if coding.strip().lower() in ("gzip", "*"):
            return weight.replace(" ", "") not in ("q=0", "q=0.0", "q=0.00", "q=0.000")
    return False


class Request(Struct, eq=False):
    """One request. Its handler may begin before all of the body is there."""

    method: str
    target: str
    """Path and query, as they were sent."""
    headers: Mapping[str, str]
    """By name in lower case; the first of several with one name."""
    remote: str = ""
    """The address of who has connected; empty: nobody has by TCP."""
    line: ClientConnection | None = None
    body: bytes | None = None
    """All of it, once it was asked for."""
    is_ordinary: bool = False
    """Whether no header field asks for anything that `minded` ones do (`RequestReader`)."""
    sight: Hashable = None
    """Equal for clients that may see the same of an answer; None: everybody may see all."""
    body_bytes_max: int = BODY_BYTES_MAX
    """Of what `read` gives."""
    # -- for the connection
    is_open: bool = True
    """Whether more of the body may come."""
    _ahead: list[bytes] = []
    """What has come of the body and nobody has asked for."""
    ahead_bytes: int = 0
    keeps_alive: bool = True
    is_old: bool = False
    """Of HTTP/1.0."""
    is_plain: bool = False
    """The answer is whole, and needs no word about the connection."""
    expects_invitation: bool = False
    """The client does not send the body before it is told to."""
    _is_skipped: bool = False
    """It has its answer: what comes of the body counts no more."""
    _news: asyncio.Future[None] | None = None
    """Done when more of the body has come, for who waits for that."""

    def __post_init__(self) -> None:
        self.is_open = self.body is None

    @property
    def takes_gzip(self) -> bool:
        """Whether the answer may be compressed."""
        return accepts_gzip(self.headers.get("accept-encoding", ""))

    async def read(self) -> bytes:
        """The body, however often it is asked for.

        Raises:
            ApiError: 413, larger than `body_bytes_max`.
        """
        body, parts = self.whole_body, list[bytes]()
        said = self.headers.get("content-length", "")
        size_bytes = int(said or 0) if body is None else len(body)
        if body is None and size_bytes <= self.body_bytes_max:
            size_bytes = 0
            async for piece in self.pieces():
                parts.append(piece)
                size_bytes += len(piece)
                if size_bytes > self.body_bytes_max:
                    break
        if size_bytes > self.body_bytes_max:
            size = f"({said} bytes)" if said else ""
            text = f"Request body{size} too large, max size: {self.body_bytes_max} bytes"
            raise ApiError(413, text, bound="body")
        if body is None:
            body = self.body = b"".join(parts)
        return body

    async def pieces(self) -> AsyncIterator[bytes]:
        """The body as it comes, once."""
        while True:
            while self._ahead:
                piece = self._ahead.pop(0)
                self.ahead_bytes -= len(piece)
                yield piece
            if not self.is_open:
                return
            self._news = asyncio.get_running_loop().create_future()
            assert self.line is not None
            self.line.want_body()
            await self._news

    def answer(self, response: Response) -> bool:
        """Answer from elsewhere than the handler, which then gives None.

        False, and nothing is written, unless the client waits for it and reads.
        """
        return self.line is not None and self.line.answer(self, response)

    def abort(self) -> None:
        """Hang up at once, whatever is being written."""
        if self.line is not None:
            self.line.abort()

    # -- for the connection -----------------------------------------------------------------

    @property
    def whole_body(self) -> bytes | None:
        """The body if all of it is here."""
        if self.body is None and not self.is_open:
            self.body = b"".join(self._ahead)
        return self.body

    def take_in(self, piece: bytes) -> None:
        """More of the body has come."""
        if self._is_skipped:
            return
        self._ahead.append(piece)
        self.ahead_bytes += len(piece)
        if self._news is not None:
            self._tell()

    def skip(self) -> None:
        """The request has its answer: what comes of the body counts no more."""
        self._is_skipped = True
        self._ahead.clear()
        self.ahead_bytes = 0

    def end(self) -> None:
        """All of it has come."""
        self.is_open = False
        if self._news is not None:
            self._tell()

    def _tell(self) -> None:
        news, self._news = self._news, None
        if news is not None and not news.done():
            news.set_result(None)


Answer = Response | Stream | None
"""None: it has been answered already."""
AT_ONCE: Final = (Response, Stream, type(None))
"""What an answer may be; anything else has to be waited for."""


async def awaited(answer: Answer | Awaitable[Answer]) -> Answer:
    """An answer that may be there at once."""
    return await answer if isinstance(answer, Awaitable) else answer


NOT_YET: Final = object()


class Pending:
    """An answer that somebody will have: to be awaited, or taken without a task for it."""

    __slots__ = ("_asked_in", "_outcome", "_steps", "_task")

    def __init__(self) -> None:
        self._asked_in = copy_context()
        """Which says for whom (`net/rpc/token_context.py`). Whoever settles it may be at work for others."""
        self._steps: list[Callable[[Any], Any]] = []
        self._outcome: object = NOT_YET
        self._task: asyncio.Future[None] | None = None

    def settle(self, outcome: Answer | Exception) -> None:
        """Here it is, or why there is none."""
        self._outcome = outcome
        for step in self._steps:
            self._outcome = step(self._outcome)

    def then(self, step: Callable[[Any], Any]) -> "Pending":
        """Give the outcome to `step`, now or when it is there; the next gets what that returns."""
        if self._outcome is NOT_YET:
            self._steps.append(step)
        else:
            self._outcome = step(self._outcome)
        return self

    def settle_by(self, work: Callable[[], Awaitable[Answer]]) -> None:
        """It takes a task after all, which calls `work` unless it is cancelled before."""
        loop = asyncio.get_running_loop()
        self._task = loop.create_task(self._settle_by(work), context=self._asked_in)

    async def _settle_by(self, work: Callable[[], Awaitable[Answer]]) -> None:
        try:
            answer = await work()
        except Exception as error:
            # Whoever takes it looks at failures of all kinds.
            self.settle(error)
        else:
            self.settle(answer)

    def cancel(self) -> None:
        """Nobody wants it any more."""
        if self._task is not None:
            self._task.cancel()

    def __await__(self) -> Generator[Any, None, Answer]:
        settled: asyncio.Future[Answer | Exception] = asyncio.get_running_loop().create_future()

        def take(outcome: Answer | Exception) -> None:
            if not settled.done():
                settled.set_result(outcome)

        self.then(take)
        try:
            outcome = yield from settled
        except asyncio.CancelledError:
            self.cancel()
            raise
        if isinstance(outcome, Exception):
            try:
                raise outcome
            finally:
                # It knows by its traceback what is in here, and would stay with the connection
                # that has waited (`lib/loop/gc_tuning.py`).
                del outcome, settled
        return outcome


Handle = Callable[[Request], Answer | Awaitable[Answer]]


def without_token(target: str) -> str:
    """Path and query for other agents: a secret in them stays one."""
    path, mark, query = target.partition("?")
    if not query:
        return target
    parts = [part for part in _SEPARATOR.split(query) if not _is_token(part)]
    return path + mark + "&".join(parts) if parts else path


def for_log(target: str) -> str:
    """Path and query for logs: as `without_token`, and what names a token is cut short.

    It should be the accessor, and is the secret when somebody mixes them up.
    """
    return _TOKEN_PATH.sub(r"\1...", without_token(target))


def described(request: Request, *, origin: str = "") -> str:
    """A request for logs: `origin` is the agent that has passed it on, if one has."""
    where = origin or request.remote or "a socket"
    return f"{request.method} {for_log(request.target)[:TARGET_SHOWN_MAX]} from {where}"


TARGET_SHOWN_MAX: Final = 200
_TOKEN_PATH: Final = re.compile(r"^(/v1/acl/(?:token|info|clone|destroy)/[^/?]{8})[^/?]+")
_SEPARATOR: Final = re.compile("[&;]")


def _is_token(parameter: str) -> bool:
    return unquote(parameter.partition("=")[0]) == "token"
