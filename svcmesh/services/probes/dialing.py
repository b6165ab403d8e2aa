"""Opens connections for probes, and reports errors with the text of Go's `net` package.

Consul's check output uses that text, and operators search their logs for it.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

from dnsserver.addresses import pack_address
from svcmesh.lib.golang.formats import join_host_port, os_reason
from svcmesh.lib.loop.threads import in_thread
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.lookups import Lookups

P = TypeVar("P", bound=asyncio.BaseProtocol)

DOCKER_SOCKET: Final = "/var/run/docker.sock"
"""Docker's default socket path."""


class Dialer:
    """Resolves host names and opens connections for health check probes."""

    def __init__(self, *, docker_socket: str = "") -> None:
        self.docker_socket = docker_socket or DOCKER_SOCKET
        self._lookups = Lookups()
        self._contexts: dict[tuple[bool, tuple[str, ...]], ssl.SSLContext] = {}

    def close(self) -> None:
        """Cancel pending host name lookups."""
        self._lookups.close()

    async def connect(
        self,
        protocol: Callable[[], P],
        address: str,
        *,
        tls: ssl.SSLContext | None = None,
        server_name: str = "",
    ) -> P:
        """Open a TCP connection to `host:port`, trying each of the host's addresses in order.

        Raises:
            ProbeError: No address was reachable, or the TLS handshake failed.
        """
        host, port = split_address(address)
        number = port_number(port)
        first_error: ProbeError | None = None
        for ip in await self.lookup(host):
            try:
                _, connection = await asyncio.get_running_loop().create_connection(
                    protocol,
                    ip,
                    number,
                    ssl=tls,
                    server_hostname=(server_name or host) if tls is not None else None,
                )
            except ssl.SSLError as error:
                raise ProbeError(tls_failure(error)) from error
            except OSError as error:
                where = join_host_port(ip, number)
                first_error = first_error or ProbeError(
                    f"dial tcp {where}: connect: {os_reason(error)}"
                )
            else:
                return connection
        assert first_error is not None
        raise first_error

    async def probe_tcp(
        self, address: str, *, tls: ssl.SSLContext | None = None, server_name: str = ""
    ) -> None:
        """Open a TCP connection and close it immediately. Raise `ProbeError` on failure."""
        protocol = await self.connect(_Closing, address, tls=tls, server_name=server_name)
        protocol.transport.abort()

    async def probe_udp(self, address: str, *, wait_s: float) -> None:
        """Send an empty UDP datagram and wait up to `wait_s` for a reply. No reply is success.

        Raises:
            ProbeError: The address is invalid or unreachable, or the port is closed.
        """
        host, port = split_address(address)
        ip, number = (await self.lookup(host, "udp"))[0], port_number(port)
        family = socket.AF_INET6 if ":" in ip else socket.AF_INET
        # Use a plain socket, because asyncio transports do not send empty datagrams.
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.setblocking(False)
            try:
                sock.connect((ip, number))
                sock.send(b"")
                async with asyncio.timeout(wait_s):
                    await asyncio.get_running_loop().sock_recv(sock, 1)
            except TimeoutError:
                return
            except OSError as error:
                where = join_host_port(ip, number)
                raise ProbeError(f"read udp {where}: {os_reason(error)}") from error

    async def lookup(self, host: str, network: str = "tcp") -> list[str]:
        """Return a host's IP addresses. Raise `ProbeError` if it cannot be resolved."""
        if pack_address(host) is not None:
            return [host]
        try:
            return await self._lookups.find(host or "localhost")
        except (OSError, UnicodeError) as error:
            raise ProbeError(f"dial {network}: lookup {host}: {_lookup_reason(error)}") from error

    async def tls_context(
        self, *, skip_verify: bool, protocols: tuple[str, ...] = ()
    ) -> ssl.SSLContext:
        """Return a cached client TLS context that offers `protocols` through ALPN.

        It is created in a worker thread, because loading the system CA certificates is slow.
        """
        context = self._contexts.get((skip_verify, protocols))
        if context is None:
            context = await in_thread(partial(_tls_context, protocols, skip_verify=skip_verify))
            self._contexts[skip_verify, protocols] = context
        return context


class _Closing(asyncio.Protocol):
    transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport


def split_address(address: str) -> tuple[str, str]:
    """Split `host:port` or `[v6]:port`. Raise `ProbeError` if `address` is malformed."""
    if address.startswith("["):
        host, bracket, port = address[1:].partition("]:")
        if bracket and port:
            return host, port
    host, colon, port = address.rpartition(":")
    if not colon or not port:
        raise ProbeError(f"dial tcp: address {address}: missing port in address")
    if ":" in host:
        raise ProbeError(f"dial tcp: address {address}: too many colons in address")
    return host, port


def port_number(port: str) -> int:
    """Convert a numeric port or a service name to a number. Raise `ProbeError` if invalid."""
    try:
        number = int(port) if port.isascii() and port.isdigit() else socket.getservbyname(port)
    except OSError:
        raise ProbeError(f"dial tcp: lookup tcp/{port}: unknown port") from None
    if number > 65535:
        raise ProbeError(f"dial tcp: address {port}: invalid port")
    return number


def tls_failure(error: ssl.SSLError) -> str:
    """Return a Go-style error message for a failed TLS handshake."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"x509: {error.verify_message}"
    reason = (error.reason or str(error)).lower().replace("_", " ")
    if error.reason in {"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE"}:
        reason = "first record does not look like a TLS handshake"
    return f"tls: {reason}"


def _tls_context(protocols: tuple[str, ...], *, skip_verify: bool) -> ssl.SSLContext:
    # Imported lazily: most agents have no checks that use TLS.
    from svcmesh.net.api_connection import TlsFiles

    context = TlsFiles(is_verified=not skip_verify).context()
    # Like Go's client, accept TLS 1.0 and short keys. Such a service is outdated, not down.
    context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    if protocols:
        context.set_alpn_protocols(list(protocols))
    return context


def _lookup_reason(error: OSError | UnicodeError) -> str:
    if isinstance(error, socket.gaierror) and error.errno != socket.EAI_AGAIN:
        return "no such host"
    if isinstance(error, socket.gaierror):
        return "server misbehaving"
    return "no such host" if isinstance(error, UnicodeError) else os_reason(error)
