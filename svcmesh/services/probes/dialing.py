"""Opens connections for probes, and reports errors with the text of Go's `net` package.

Consul's check output uses that text, and operators search their logs for it.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from functools import partial
from typing import Protocol

from svcmesh.lib.golang.formats import join_host_port, os_reason
from svcmesh.lib.loop.threads import in_thread
from svcmesh.net.tls.settings import CheckTls
from svcmesh.services.probes.addresses import literal_addresses, parse_address
from svcmesh.services.probes.errors import ProbeError
from svcmesh.services.probes.lookups import Lookups
from svcmesh.services.probes.racing import connect_first, dial_error, socket_address
from svcmesh.services.probes.unfinished import UnfinishedCommands


class TlsOptions(Protocol):
    """The TLS fields of a probe."""

    @property
    def tls_server_name(self) -> str: ...

    @property
    def tls_skip_verify(self) -> bool: ...


class Dialer:
    """Resolves host names and opens connections for health check probes.

    `agent_tls` returns the agent's current certificate and CAs if checks are to use them.
    """

    def __init__(
        self, *, docker_socket: str = "", agent_tls: Callable[[], CheckTls | None] = lambda: None
    ) -> None:
        self.docker_socket = docker_socket
        """The configured path of Docker's socket, if any."""
        self.commands = UnfinishedCommands()
        self._lookups = Lookups()
        self._agent_tls = agent_tls
        self._contexts: dict[object, ssl.SSLContext] = {}
        self._contexts_made_with: CheckTls | None = None

    def close(self) -> None:
        """Cancel pending host name lookups."""
        self._lookups.close()

    async def connect[P: asyncio.BaseProtocol](
        self,
        protocol: Callable[[], P],
        address: str,
        *,
        tls: ssl.SSLContext | None = None,
        server_name: str = "",
    ) -> P:
        """Open a TCP connection to `host:port`, at whichever of its addresses accepts first.

        Raises:
            ProbeError: No address was reachable, or the TLS handshake failed.
        """
        host, port = parse_address(address)
        ips = await self.lookup(host)
        name = None if tls is None else server_name or host or "localhost"
        while True:
            ip, sock = await connect_first(ips, port)
            try:
                _, connection = await asyncio.get_running_loop().create_connection(
                    protocol, sock=sock, ssl=tls, server_hostname=name
                )
            except ssl.SSLError as error:
                raise ProbeError(tls_failure(error)) from error
            except ValueError as error:
                sock.close()
                raise ProbeError(f'tls: invalid server name "{name}"') from error
            except OSError as error:
                # The server closed the connection during the handshake.
                if not (ips := [other for other in ips if other != ip]):
                    raise dial_error(ip, port, error) from error
            else:
                return connection

    async def probe_tcp(
        self, address: str, *, tls: ssl.SSLContext | None = None, server_name: str = ""
    ) -> None:
        """Open a TCP connection and close it immediately. Raise `ProbeError` on failure."""
        if tls is None:
            host, port = parse_address(address)
            _, sock = await connect_first(await self.lookup(host), port)
            sock.close()
        else:
            protocol = await self.connect(_Closing, address, tls=tls, server_name=server_name)
            protocol.transport.abort()

    async def probe_udp(self, address: str, *, wait_s: float) -> None:
        """Send an empty UDP datagram and wait up to `wait_s` for a reply. No reply is success.

        Raises:
            ProbeError: The address is invalid or unreachable, or the port is closed.
        """
        host, port = parse_address(address, "udp")
        ips = await self.lookup(host, "udp")
        for ip in ips:
            family, has_route = socket.AF_INET6 if ":" in ip else socket.AF_INET, False
            try:
                # Use a plain socket, because asyncio transports do not send empty datagrams.
                with socket.socket(family, socket.SOCK_DGRAM) as sock:
                    sock.setblocking(False)
                    sock.connect(socket_address(ip, port))
                    has_route = True
                    sock.send(b"")
                    async with asyncio.timeout(wait_s):
                        await asyncio.get_running_loop().sock_recv(sock, 1)
            except TimeoutError:
                pass
            except OSError as error:
                # Try the next address only if this one has no route. Otherwise, an address that
                # silently drops packets would make the check pass despite a closed port.
                if not has_route and ip != ips[-1]:
                    continue
                where = join_host_port(ip, port)
                raise ProbeError(f"read udp {where}: {os_reason(error)}") from error
            return

    async def lookup(self, host: str, network: str = "tcp") -> list[str]:
        """Return a host's IP addresses. Raise `ProbeError` if it cannot be resolved."""
        if literal := literal_addresses(host):
            return literal
        try:
            return await self._lookups.find(host or "localhost")
        except (OSError, UnicodeError) as error:
            raise ProbeError(f"dial {network}: lookup {host}: {_lookup_reason(error)}") from error

    async def tls_context(self, options: TlsOptions, *protocols: str) -> ssl.SSLContext:
        """Return a cached client TLS context that offers `protocols` through ALPN.

        It is created in a worker thread, because loading the system CA certificates is slow.

        Raises:
            ProbeError: The agent's certificate or CAs cannot be loaded.
        """
        if (agent := self._agent_tls()) != self._contexts_made_with:
            self._contexts, self._contexts_made_with = {}, agent
        contexts, skip_verify = self._contexts, options.tls_skip_verify
        names = (agent.server_name,) if agent and not options.tls_server_name else ()
        key = (skip_verify, protocols, names)
        if key not in contexts:
            contexts[key] = await in_thread(
                partial(_tls_context, agent, protocols, names, skip_verify=skip_verify)
            )
        return contexts[key]


class _Closing(asyncio.Protocol):
    transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport


def tls_failure(error: ssl.SSLError) -> str:
    """Return a Go-style error message for a failed TLS handshake."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"x509: {error.verify_message}"
    reason = (error.reason or str(error)).lower().replace("_", " ")
    if error.reason in {"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE"}:
        reason = "first record does not look like a TLS handshake"
    return f"tls: {reason}"


def _tls_context(
    agent: CheckTls | None, protocols: tuple[str, ...], names: tuple[str, ...], *, skip_verify: bool
) -> ssl.SSLContext:
    # Imported lazily: most agents have no checks that use TLS.
    from svcmesh.net.tls.client import ClientContext

    context = ClientContext()
    context.other_names = names
    if skip_verify:
        context.skip_verification()
    else:
        context.trust_system()
    # Like Go's client, accept TLS 1.0 and short keys. Such a service is outdated, not down.
    context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    if protocols:
        context.set_alpn_protocols(list(protocols))
    if agent is not None:
        files = agent.files
        try:
            if files.ca_file:
                context.trust_file(files.ca_file)
            elif files.ca_path:
                context.trust_directory(files.ca_path)
            if files.cert_file:
                context.load_cert_chain(files.cert_file, files.key_file)
        except OSError as error:
            raise ProbeError(f"tls: cannot load the agent's TLS files: {error}") from error
    return context


def _lookup_reason(error: OSError | UnicodeError) -> str:
    if isinstance(error, socket.gaierror) and error.errno != socket.EAI_AGAIN:
        return "no such host"
    if isinstance(error, socket.gaierror):
        return "server misbehaving"
    return "no such host" if isinstance(error, UnicodeError) else os_reason(error)
