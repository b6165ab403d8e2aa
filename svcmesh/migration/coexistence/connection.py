"""An HTTP/1.1 keep-alive connection to a Consul server."""

import asyncio
from typing import Final

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.transports import break_transport_cycle, socket_transport
from svcmesh.net.http.limits import CONSUL_RESPONSE_BYTES_MAX
from svcmesh.net.http.messages import Response
from svcmesh.net.http_response import InvalidResponseError, ResponseReader

HEAD_BYTES_MAX: Final = 64 * 1024
STALL_TIMEOUT_S: Final = 10.0
"""How long a partly received response may stall before the request fails."""

HOP_HEADERS: Final = frozenset(
    {"connection", "content-length", "date", "keep-alive", "transfer-encoding"}
)
"""Response headers that are not forwarded: each HTTP server sets them itself."""


class IncompleteResponseError(SvcmeshError):
    """A request was sent to a Consul server, but no complete, valid response arrived."""


class Connection(asyncio.Protocol):
    """An HTTP/1.1 client connection that carries one request at a time."""

    def __init__(self) -> None:
        self._transport: asyncio.Transport
        self._receiver: asyncio.Transport
        self._reader = ResponseReader(is_head=False)
        self._response: asyncio.Future[Response] | None = None
        self._stall_timer: asyncio.TimerHandle | None = None
        self.is_open = False
        """Whether another request can be sent."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport, self._receiver = transport, socket_transport(transport)
        self.is_open = True

    def connection_lost(self, exc: Exception | None) -> None:
        """Fail the pending request, unless its response is complete.

        A clean close completes a response that has no declared length.
        """
        self.is_open = False
        if self._response is not None:
            if exc is None:
                self._reader.feed_eof()
            self._finish()
            self._fail(f"connection closed by the server{f' ({exc})' if exc else ''}")
        break_transport_cycle(self._receiver)

    def eof_received(self) -> None:
        self.is_open = False

    def data_received(self, data: bytes) -> None:
        """Parse response data. Abort the connection if no request is pending."""
        if self._response is None:
            self.abort()
            return
        reader = self._reader
        limit = CONSUL_RESPONSE_BYTES_MAX if reader.has_header else HEAD_BYTES_MAX + len(data)
        try:
            reader.feed(data)
        except InvalidResponseError as error:
            self._fail(f"response is not valid HTTP: {error}")
        else:
            self._finish()
            if reader.read_bytes > limit:
                self._fail("response is too large")

    @property
    def has_begun(self) -> bool:
        """Whether any part of the response to the latest request has arrived."""
        return self._reader.read_bytes > 0

    async def send(self, request: bytes, *, timeout_s: float, is_head: bool = False) -> Response:
        """Send an encoded request and return the response. Cancellation aborts the connection.

        `timeout_s` limits the wait for the first byte of the response.

        Raises:
            IncompleteResponseError: No complete response arrived. The server may still have applied
                the request.
        """
        assert self._response is None
        self._reader = ResponseReader(is_head=is_head)
        self._response = asyncio.get_running_loop().create_future()
        self._stall_timer = asyncio.get_running_loop().call_later(
            timeout_s, self._check_progress, 0
        )
        self._transport.write(request)
        try:
            return await self._response
        except BaseException:
            self.abort()
            raise
        finally:
            self._response = None
            self._stall_timer.cancel()

    def _check_progress(self, read_bytes: int) -> None:
        """Fail the request if its response has stalled at `read_bytes`, else check again later."""
        received = self._reader.read_bytes
        if received == read_bytes:
            self._fail("timed out waiting for a response")
        else:
            self._stall_timer = asyncio.get_running_loop().call_later(
                STALL_TIMEOUT_S, self._check_progress, received
            )

    def abort(self) -> None:
        """Close the connection immediately, discarding buffered data."""
        self.is_open = False
        self._transport.abort()

    def _finish(self) -> None:
        """Deliver the response to the caller if it is complete."""
        reader = self._reader
        if not reader.is_complete or self._response is None or self._response.done():
            return
        self.is_open = self.is_open and reader.keeps_alive
        headers = dict[str, str]()
        for name, value in reader.fields:
            key, text = name.decode("latin-1"), value.decode("latin-1")
            if key.lower() not in HOP_HEADERS:
                headers[key] = f"{headers[key]}, {text}" if key in headers else text
        self._response.set_result(Response(bytes(reader.body), headers, reader.status))

    def _fail(self, reason: str) -> None:
        if self._response is not None and not self._response.done():
            self._response.set_exception(IncompleteResponseError(reason))
