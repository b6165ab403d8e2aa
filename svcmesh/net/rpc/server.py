"""The RPC listener, which accepts a limited number of TLS and plaintext connections.

The first byte shows which of the two a peer uses. Rejected connections are counted, and logged with
the reason at most once a minute per address and reason.
"""

import asyncio
import secrets
import socket
from collections import Counter
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from msgspec import Struct

from dnsserver.driver.system import set_no_delay
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.net.rpc.connection import Connection, RpcLimits
from svcmesh.net.rpc.frames import rejection_frame
from svcmesh.net.rpc.security import (
    AT_LIMIT,
    ENROLLMENT,
    LIMIT_SETTING,
    TLS_RECORD,
    ConnectionRejection,
    IncomingTlsPolicy,
    dns_names,
    explain_handshake_error,
)
from svcmesh.net.rpc.serving import Methods
from svcmesh.net.rpc.sockets import keep_alive
from svcmesh.net.rpc.throttled_log import ThrottledLog, logger

CONNECTIONS_MAX: Final = 8192
HELD_BYTES_MAX: Final = 256 * 1024 * 1024
"""Maximum bytes buffered across all connections. Above it, the largest consumer is dropped."""
BACKLOG: Final = 512
DRAIN_POLL_S: Final = 0.01
CHALLENGE_BYTES: Final = 16
ACCEPT_PAUSE_S: Final = 0.5
"""The delay after a failed accept, typically because no file descriptors are left."""
ENROLLMENT_S: Final = 15.0
"""The maximum lifetime of an enrollment connection, whose peer is not authenticated."""
ENROLLMENT_LIMITS: Final = RpcLimits(call_bytes_max=8192, call_containers_max=8, calls_max=1)
DROP_WARNINGS: Final = {
    "stalled": "it has stopped reading its responses",
    "memory": "the buffers of all RPC connections are full, and it uses the most",
}
"""Log messages by the reason for aborting a connection. Other reasons are only counted."""


class Callers(Struct, frozen=True):
    """A summary of the connections to an RPC server."""

    connections: int = 0
    plain_hosts: tuple[str, ...] = ()
    """The address of each plaintext connection, repeated if a host has several."""


class RpcServer:
    """Accepts RPC connections on one address and serves `methods` on them."""

    def __init__(
        self,
        methods: Methods,
        *,
        enrollment_methods: Methods,
        limits: RpcLimits | None = None,
        policy: IncomingTlsPolicy | None,
        held_bytes_max: int = HELD_BYTES_MAX,
    ) -> None:
        self.counters: Counter[str] = Counter()
        self._methods, self._limits = methods, limits or RpcLimits()
        self._enrollment_methods = enrollment_methods
        self._policy = policy or IncomingTlsPolicy()
        self._held_bytes_max = held_bytes_max
        self._cluster = ""
        self._warnings = ThrottledLog(asyncio.get_running_loop().time)
        self._listener: socket.socket | None = None
        self._by_address: Counter[str] = Counter()
        """Connection counts by address, including handshakes in progress."""
        self._abandoned_writes: set[asyncio.Task[None]] = set()
        """The calls that continue although their connections have closed."""
        self.connections: set[Connection] = set()
        """The established connections."""
        self._plain: dict[Connection, str] = {}
        """The peer address of each plaintext connection."""
        self._tasks = BackgroundTasks()
        self._arriving: set[socket.socket] = set()
        """Accepted sockets whose task has not started. Canceling the task would not close them."""

    async def start(self, host: str, port: int) -> tuple[str, int]:
        """Start listening and return the bound host and port. `::` serves IPv4 and IPv6.

        Raises:
            OSError: The address cannot be bound.
        """
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        listener = socket.create_server(
            (host, port),
            family=family,
            backlog=BACKLOG,
            dualstack_ipv6=family == socket.AF_INET6 and ip_address(host).is_unspecified,
        )
        listener.setblocking(False)
        self._listener = listener
        self._tasks.spawn(self._accept(listener))
        name: tuple[str, int] = listener.getsockname()[:2]
        return name

    def reconfigure(self, policy: IncomingTlsPolicy) -> None:
        """Use a new policy. If its TLS settings differ, tell all connected peers to reconnect.

        Calls in progress finish first, even on plaintext connections that the new policy forbids.
        """
        previous, self._policy = self._policy, policy
        if not policy.has_same_tls(previous):
            for connection in list(self.connections):
                connection.leave()

    def announce_cluster(self, cluster: str) -> None:
        """Name this server's cluster on all present and future connections (`cluster_check.py`)."""
        self._cluster = cluster
        for connection in self.connections:
            connection.announce_cluster(cluster)

    async def drain(self, *, within_s: float) -> None:
        """Stop listening, and wait up to `within_s` for peers to finish and disconnect."""
        await self._stop_listening()
        for connection in list(self.connections):
            connection.leave()
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                # Polling is precise enough.
                while self.connections or self._abandoned_writes:  # noqa: ASYNC110
                    await asyncio.sleep(DRAIN_POLL_S)

    async def _stop_listening(self) -> None:
        await self._tasks.cancel_all()
        if self._listener is not None:
            self._listener.close()
            self._listener = None

    async def close(self) -> None:
        """Stop listening and close all connections."""
        await self._stop_listening()
        for sock in self._arriving:
            sock.close()
        self._arriving.clear()
        for connection in list(self.connections):
            connection.close()
        # The transports close in the next event loop iteration.
        await asyncio.sleep(0)
        for write in self._abandoned_writes:
            write.cancel()

    def callers(self) -> Callers:
        """Return a summary of the current connections."""
        return Callers(len(self.connections), tuple(sorted(self._plain.values())))

    # -- accepting --------------------------------------------------------------------------------

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            await _until_readable(listener)
            try:
                sock, address = listener.accept()
            except BlockingIOError:
                # The peer has already disconnected.
                continue
            except OSError as error:
                # Usually too many open files. Keep serving the existing connections.
                self._warnings.warn("", "accept", f"cannot accept connections: {error.strerror}")
                await asyncio.sleep(ACCEPT_PAUSE_S)
                continue
            sock.setblocking(False)
            host = str(address[0])
            if "." in host:
                host = host.removeprefix("::ffff:")  # an IPv4 client on a dual-stack socket
            self.counters["accepted"] += 1
            rejection = self._check_limits(host)
            if rejection is not None:
                self._reject(sock, host, rejection)
                continue
            self._by_address[host] += 1
            self._arriving.add(sock)
            self._tasks.spawn(self._establish(sock, host))

    def _check_limits(self, host: str) -> ConnectionRejection | None:
        if self._by_address.total() >= CONNECTIONS_MAX:
            return ConnectionRejection("connections", f"there are {CONNECTIONS_MAX} {AT_LIMIT}")
        limit = self._policy.per_address_max
        if self._by_address[host] >= limit:
            return ConnectionRejection(
                "connections-of-address",
                f"it has {limit} {AT_LIMIT} ({LIMIT_SETTING})",
            )
        return None

    async def _establish(self, sock: socket.socket, host: str) -> None:
        """Detect whether the peer uses TLS, then set up the connection or reject it."""
        self._arriving.discard(sock)
        policy = self._policy
        is_made = False

        def on_made(connection: Connection, transport: asyncio.Transport) -> None:
            nonlocal is_made
            is_made = True
            certificate = transport.get_extra_info("peercert")
            if is_enrollment:
                connection.distrust()
                connection.limit_lifetime(ENROLLMENT_S)
            elif policy.rules_out_server(transport.get_extra_info("ssl_object")):
                connection.distrust()
            elif policy.server_names:
                if set(dns_names(certificate)).isdisjoint(policy.server_names):
                    connection.distrust()
            elif policy.proofs is not None:
                connection.challenge(secrets.token_hex(CHALLENGE_BYTES), policy.proofs)
            connection.set_caller_address(host)
            if self._cluster:
                connection.announce_cluster(self._cluster)
            self.connections.add(connection)
            if not is_encrypted:
                self._plain[connection] = host
            if not self._policy.has_same_tls(policy):
                # The policy changed during the handshake. Leave after `ready` has been sent.
                asyncio.get_running_loop().call_soon(connection.leave)

        def on_lost(connection: Connection) -> None:
            self.connections.discard(connection)
            self._plain.pop(connection, None)
            for write in connection.abandoned_writes:
                self._abandoned_writes.add(write)
                write.add_done_callback(self._abandoned_writes.discard)
            self._forget_address(host)
            if why := DROP_WARNINGS.get(reason := connection.drop_reason):
                self._warnings.warn(host, reason, f"closed the connection from {host}: {why}")

        try:
            first = await self._first_byte(sock, host, policy)
            if first is None:
                sock.close()
                return
            is_enrollment = first == ENROLLMENT
            is_encrypted = is_enrollment or first == TLS_RECORD
            tls = policy.enrollment_tls if is_enrollment else policy.tls
            keep_alive(sock)
            set_no_delay(sock)
            connection = Connection(
                self._enrollment_methods if is_enrollment else self._methods,
                limits=ENROLLMENT_LIMITS if is_enrollment else self._limits,
                counters=self.counters,
                is_dialer=False,
                on_made=on_made,
                on_lost=on_lost,
                on_large=lambda _: self._enforce_memory_limit(),
            )
            try:
                await asyncio.get_running_loop().connect_accepted_socket(
                    lambda: connection,
                    sock,
                    ssl=tls if is_encrypted else None,
                    ssl_handshake_timeout=policy.handshake_timeout_s if is_encrypted else None,
                )
            finally:
                connection.discard_if_never_made()
        except OSError as error:
            # The handshake failed. TLS errors and timeouts are OSErrors too.
            self._record_rejection(host, explain_handshake_error(error))
        finally:
            if not is_made:
                self._forget_address(host)

    async def _first_byte(
        self, sock: socket.socket, host: str, policy: IncomingTlsPolicy
    ) -> int | None:
        """Return a new connection's first byte, which identifies its protocol.

        The byte stays in the socket unless it is `ENROLLMENT`. Return None if the peer
        disconnected, or was rejected for a timeout or by `policy`.
        """
        try:
            async with asyncio.timeout(policy.handshake_timeout_s):
                first = await _peek(sock)
        except OSError as error:
            self._reject(sock, host, explain_handshake_error(error))
            return None
        except asyncio.CancelledError:
            sock.close()
            raise
        if first is None:
            # The peer closed without sending anything, as a port check does.
            self.counters["silent"] += 1
        elif first == ENROLLMENT:
            if policy.enrollment_tls is not None:
                sock.recv(1)
                return first
            text = "it requests a certificate, but auto_encrypt.allow_tls is not in effect"
            self._reject(sock, host, ConnectionRejection("no-auto-encrypt", text))
        elif first == TLS_RECORD and policy.tls is None:
            self._reject(
                sock,
                host,
                ConnectionRejection(
                    "tls-unknown", "it uses TLS, but the server has no cert_file and key_file"
                ),
            )
        elif first != TLS_RECORD and policy.requires_tls:
            self._reject(
                sock,
                host,
                ConnectionRejection("not-encrypted", "it does not speak TLS (verify_incoming)"),
            )
        else:
            return first
        return None

    def _reject(self, sock: socket.socket, host: str, rejection: ConnectionRejection) -> None:
        """Send the rejection reason in plaintext and close the socket."""
        self._record_rejection(host, rejection)
        with suppress(OSError):
            # Unread data would make the close reset the connection and lose the reason.
            sock.setblocking(False)
            with suppress(BlockingIOError):
                sock.recv(65_536)
            sock.send(rejection_frame(rejection.text))
        sock.close()

    def _record_rejection(self, host: str, rejection: ConnectionRejection) -> None:
        self.counters[f"refused.{rejection.reason}"] += 1
        text = f"refused a connection from {host}: {rejection.text}"
        if self._is_routine(rejection):
            logger.debug("%s", text)
        else:
            self._warnings.warn(host, rejection.reason, text)

    def _is_routine(self, rejection: ConnectionRejection) -> bool:
        """Return whether `auto_encrypt` causes this rejection whenever an agent starts.

        A client agent starts without a certificate, and a server without the CA of its clients,
        which is in the store. If the rejections continue, the client logs them.
        """
        policy, reason = self._policy, rejection.reason
        return policy.enrollment_tls is not None and (
            reason == "no-certificate" or (reason == "unknown-authority" and not policy.client_ca)
        )

    # -- bookkeeping ------------------------------------------------------------------------------

    def _forget_address(self, host: str) -> None:
        self._by_address[host] -= 1
        if self._by_address[host] <= 0:
            del self._by_address[host]

    def _enforce_memory_limit(self) -> None:
        held = {connection: connection.held_bytes for connection in self.connections}
        if sum(held.values()) > self._held_bytes_max:
            max(held, key=held.__getitem__).drop("memory")


async def _peek(sock: socket.socket) -> int | None:
    """Wait for a peer's first byte and return it unconsumed, or None if the peer has closed."""
    await _until_readable(sock)
    first = sock.recv(1, socket.MSG_PEEK)
    return first[0] if first else None


async def _until_readable(sock: socket.socket) -> None:
    """Wait until `sock` is readable, yielding to the event loop at least once."""
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(sock, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(sock)
