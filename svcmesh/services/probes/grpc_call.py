"""A minimal client for the gRPC health checking protocol, built on the `h2` library.

The request and the response have one field each. grpcio would need ten times the memory, and its
own threads.
"""

import asyncio
from contextlib import suppress
from typing import Final

import h2.errors
import h2.events
import h2.exceptions

from svcmesh.catalog.records import HealthStatus
from svcmesh.lib.golang.formats import parse_uint
from svcmesh.lib.golang.protobuf import MessageError, fields_untrusted, text
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.grpc import GrpcProbe
from svcmesh.services.probes.http2 import Http2Client
from svcmesh.services.probes.kind import ProbeContext, ProbeResult

METHOD: Final = "/grpc.health.v1.Health/Check"
RESPONSE_BYTES_MAX: Final = 64 * 1024
SERVING: Final = 1

_CODES: Final = (
    "OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound",
    "AlreadyExists", "PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted",
    "OutOfRange", "Unimplemented", "Internal", "Unavailable", "DataLoss", "Unauthenticated",
)  # fmt: skip


class _UnprocessedError(ProbeError):
    """The server did not process the call, typically because it is draining the connection."""


async def probe_grpc(probe: GrpcProbe, context: ProbeContext) -> ProbeResult:
    """Request the health of the service named in `probe.target`, or of the whole server.

    Raises:
        ProbeError: The RPC failed, or the status is not SERVING.
    """
    try:
        status = await _call(probe, context)
    except _UnprocessedError:
        # Like grpc-go, retry once on a new connection.
        status = await _call(probe, context)
    if status != SERVING:
        raise ProbeError("gRPC application didn't report service healthy")
    return ProbeResult(HealthStatus.PASSING, f"gRPC check {probe.target}: success")


async def _call(probe: GrpcProbe, context: ProbeContext) -> int:
    address, _, service = probe.target.partition("/")
    authority = f"localhost{address}" if address.startswith(":") else address
    if probe.uses_tls and probe.tls_server_name:
        authority = probe.tls_server_name  # As in grpc-go. Proxies route calls by this name.
    tls = await context.dialer.tls_context(probe, "h2") if probe.uses_tls else None
    try:
        call = await context.dialer.connect(
            lambda: _Call(authority, service, context.timeout_s, uses_tls=probe.uses_tls),
            address,
            tls=tls,
            server_name=probe.tls_server_name,
        )
    except ProbeError as error:
        what = "authentication handshake failed: " if "dial " not in str(error) else ""
        what = what or "Error while dialing "
        raise ProbeError(
            "rpc error: code = Unavailable desc = connection error: "
            f'desc = "transport: {what}{error}"'
        ) from error
    try:
        return await call.done
    finally:
        call.transport.abort()
        del call  # It holds the error, whose traceback refers to this frame.


class _Call(asyncio.Protocol):
    """One gRPC health RPC. `done` resolves to the serving status or fails with `ProbeError`."""

    transport: asyncio.Transport

    def __init__(self, address: str, service: str, timeout_s: float, *, uses_tls: bool) -> None:
        self.done: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._address, self._service, self._uses_tls = address, service, uses_tls
        self._timeout_s = timeout_s
        self._h2 = Http2Client()
        self._response = bytearray()
        self._headers: dict[str, str] = {}

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self._h2.initiate_connection()
        stream = self._h2.get_next_available_stream_id()
        headers = [
            (":method", "POST"),
            (":scheme", "https" if self._uses_tls else "http"),
            (":path", METHOD),
            (":authority", self._address),
            ("content-type", "application/grpc"),
            ("user-agent", "Consul Health Check"),
            ("te", "trailers"),
            # The protocol allows at most eight digits.
            ("grpc-timeout", f"{min(round(self._timeout_s * 1000), 99_999_999)}m"),
        ]
        self._h2.send_headers(stream, headers)
        self._h2.send_data(stream, _request(self._service), end_stream=True)
        transport.write(self._h2.data_to_send())

    def data_received(self, data: bytes) -> None:
        try:
            for event in self._h2.events(data):
                self._handle(event)
        except h2.exceptions.H2Error:
            self._fail("Unavailable", "connection closed")
        if not self.transport.is_closing():
            self.transport.write(self._h2.data_to_send())

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail("Unavailable", "connection closed")

    def _handle(self, event: h2.events.Event) -> None:
        match event:
            case h2.events.ResponseReceived() | h2.events.TrailersReceived():
                for name, value in event.headers or ():
                    self._headers[name.decode(errors="replace")] = value.decode(errors="replace")
            case h2.events.DataReceived():
                self._response += event.data or b""
                if len(self._response) > RESPONSE_BYTES_MAX:
                    self._fail("ResourceExhausted", "received message larger than max")
                elif event.flow_controlled_length:
                    self._h2.acknowledge_received_data(
                        event.flow_controlled_length, event.stream_id or 0
                    )
            case h2.events.StreamEnded():
                self._finish()
            case h2.events.StreamReset():
                is_refused = event.error_code == h2.errors.ErrorCodes.REFUSED_STREAM
                kind = _UnprocessedError if is_refused else ProbeError
                self._fail("Unavailable", "stream terminated by RST_STREAM", kind)
            case h2.events.ConnectionTerminated(last_stream_id=0):
                self._fail("Unavailable", "the connection is draining", _UnprocessedError)
            case _:
                return

    def _finish(self) -> None:
        code = self._headers.get("grpc-status")
        if code is None:
            status = self._headers.get(":status", "")
            self._fail("Unknown", f"unexpected HTTP status code received from server: {status}")
        elif code != "0":
            try:
                number = parse_uint(code)
            except ValueError:
                number = _CODES.index("Unknown")
            name = _CODES[number] if number < len(_CODES) else f"Code({number})"
            self._fail(name, self._headers.get("grpc-message", ""))
        elif not self.done.done():
            self.done.set_result(_health_untrusted(bytes(self._response)))

    def _fail(self, code: str, why: str, kind: type[ProbeError] = ProbeError) -> None:
        if not self.done.done():
            self.done.set_exception(kind(f"rpc error: code = {code} desc = {why}"))
            self.done.exception()  # Mark as retrieved: the probe may have timed out.


def _request(service: str) -> bytes:
    """Encode a length-prefixed `HealthCheckRequest` with the service name in field 1."""
    message = text(1, service) if service else b""
    return b"\x00" + len(message).to_bytes(4, "big") + message


def _health_untrusted(framed: bytes) -> int:
    """Return the status in an uncompressed, length-prefixed `HealthCheckResponse`, or 0."""
    message = framed[5 : 5 + int.from_bytes(framed[1:5], "big")]
    with suppress(MessageError):
        for field, value in fields_untrusted(message if framed[:1] == b"\x00" else b""):
            if field == 1 and isinstance(value, int):
                return value
    return 0
