"""A blocking HTTP/1.1 connection to an agent, over TCP, TLS or a Unix socket.

It uses the agent's response parser instead of `http.client`, which imports `email` and `ssl` and
would add a third to the CPU time of a command.
"""

import os
import socket
from collections.abc import Mapping
from typing import IO, TYPE_CHECKING, Final

from svcmesh import USER_AGENT
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.system import enable_keepalive, tune
from svcmesh.net.api_connection import ApiConnection
from svcmesh.net.http_response import InvalidResponseError, ResponseReader

if TYPE_CHECKING:
    import ssl

CHUNK_BYTES: Final = 256 * 1024
HEADER_BYTES_MAX: Final = 1024 * 1024
KEEPALIVE_PROBES: Final = 120
"""Enough for a network outage of 20 minutes. A rebooted host resets the connection at the first."""


class Response:
    """A response whose header has arrived. The body is received as it is read.

    The constructor and the read methods raise `OSError` if the connection fails or times out, and
    `InvalidResponseError` if the response is malformed or ends too early.
    """

    def __init__(self, connected: socket.socket) -> None:
        self.socket = connected
        self._reader = reader = ResponseReader(is_head=False)
        while not reader.has_header:
            if reader.read_bytes > HEADER_BYTES_MAX or reader.is_complete:
                raise InvalidResponseError("malformed HTTP response header")
            self._receive()
        self.status = reader.status

    @property
    def is_reusable(self) -> bool:
        """Whether the whole response has arrived, and the connection accepts another request."""
        return self._reader.is_complete and self._reader.keeps_alive

    def header(self, name: str) -> str:
        """Return the first header field with this name, or an empty string."""
        wanted = name.lower().encode()
        values = (value for field, value in self._reader.fields if field.lower() == wanted)
        return next(values, b"").strip().decode("latin-1")

    def read(self) -> bytes:
        """Return the rest of the body."""
        while not self._reader.is_complete:
            self._receive()
        return self.read_some(len(self._reader.body))

    def read_some(self, bytes_max: int, *, bytes_min: int = 1) -> bytes:
        """Wait for `bytes_min` bytes of the body or for its end, and return what has arrived."""
        body = self._reader.body
        while len(body) < bytes_min and not self._reader.is_complete:
            self._receive()
        part = bytes(body[:bytes_max])
        del body[:bytes_max]
        return part

    def _receive(self) -> None:
        reader = self._reader
        if data := self.socket.recv(CHUNK_BYTES):
            try:
                reader.feed(data)
            except InvalidResponseError as error:
                raise InvalidResponseError(f"malformed HTTP response: {error}") from None
            return
        if not reader.read_bytes:
            raise ConnectionResetError("EOF")
        reader.feed_eof()
        if not reader.is_complete:
            raise InvalidResponseError("unexpected EOF")


class Connection:
    """Sends one request at a time. It can be opened again after `close`."""

    def __init__(self, access: ApiConnection, timeout_s: float) -> None:
        """Prepare the connection. `timeout_s` limits connecting, and each read and write.

        Raises:
            AccessError: The TLS files are unusable.
        """
        self._access, self._timeout_s = access, timeout_s
        is_secure = access.scheme == "https" and not access.socket_path
        self._tls: ssl.SSLContext | None = access.tls.context() if is_secure else None
        self._socket: socket.socket | None = None

    def open(self) -> None:
        """Connect, unless the connection is open already.

        Raises:
            OSError: The agent is unreachable, or the TLS handshake failed.
            ValueError: The host or the TLS server name is invalid.
        """
        if self._socket is not None:
            return
        access = self._access
        if access.socket_path:
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            self._socket.settimeout(self._timeout_s)
            self._socket.connect(access.socket_path)
            return
        self._socket = socket.create_connection((access.host, access.port), self._timeout_s)
        tune(self._socket, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # A blocking query sends nothing for minutes, so it would not notice a lost connection.
        enable_keepalive(self._socket, idle_s=30, interval_s=10, probes=KEEPALIVE_PROBES)
        if self._tls is not None:
            name = access.tls.server_name or access.host
            self._socket = self._tls.wrap_socket(self._socket, server_hostname=name)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def request(
        self, method: str, url: str, headers: Mapping[str, str], body: bytes | IO[bytes] | None
    ) -> Response:
        """Send a request on the open connection, and wait for the header of the response.

        `url` must be percent-encoded, and header values must have no line breaks. A file in `body`
        must be positioned at its start.
        """
        assert self._socket is not None
        fields = {"Host": self._host_field(), "Accept-Encoding": "identity"}
        fields |= {"User-Agent": USER_AGENT, **headers}
        if body is not None:
            size = len(body) if isinstance(body, bytes) else os.fstat(body.fileno()).st_size
            fields["Content-Length"] = str(size)
        lines = [f"{method} {url} HTTP/1.1", *(f"{name}: {text}" for name, text in fields.items())]
        assert not any("\r" in line or "\n" in line for line in lines)
        self._socket.sendall("\r\n".join([*lines, "", ""]).encode(errors="surrogateescape"))
        if isinstance(body, bytes):
            self._socket.sendall(body)
        elif body is not None:
            while chunk := body.read(CHUNK_BYTES):
                self._socket.sendall(chunk)
        return Response(self._socket)

    def _host_field(self) -> str:
        access = self._access
        if access.socket_path:
            return "localhost"
        # The zone of an IPv6 address has no meaning to the server.
        host = access.host.partition("%")[0].encode("idna").decode()
        default_port = ":80" if self._tls is None else ":443"
        return join_host_port(host, access.port).removesuffix(default_port)
