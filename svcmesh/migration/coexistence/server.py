"""One of Consul's servers: the connections to it, and whether it is worth asking first."""

import asyncio
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar

from svcmesh.config.settings.consul import ConsulAddress
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.tasks import SharedTasks
from svcmesh.lib.loop.threads import imported
from svcmesh.migration.coexistence.connection import BrokenError, Connection
from svcmesh.migration.coexistence.request import ConsulRequest
from svcmesh.net.http.messages import Response
from svcmesh.net.rpc import OutgoingTlsPolicy
from svcmesh.net.rpc.security import dns_names, refusal_of
from svcmesh.net.rpc.sockets import keep_alive

if TYPE_CHECKING:
    from svcmesh.migration.coexistence.http2 import Http2Connection

P = TypeVar("P", bound=asyncio.Protocol)

CONNECT_S: Final = 1.0
SECURE_S: Final = 3.0
"""With TLS both sides have to calculate for it."""
ANSWER_S: Final = 10.0
"""Consul's servers themselves wait for a new leader for 7 s."""
AWAY_S: Final = 3.0
"""So long a server that has failed is asked last, and twice as long each time that it fails again:
a write waits for one that hangs."""
AWAY_S_MAX: Final = 60.0
FAILURES_MAX: Final = 8

IDLE_S: Final = 30.0
"""An older connection is not used again: something between us and the server may have lost it. One
lasts for what a guest says of itself every 15 s, as handshakes cost Consul's servers much."""
IDLE_MAX: Final = 8
ASKING_MAX: Final = 40
"""Requests that do not wait and are under way; further ones wait for their turn."""

WAITING_MAX: Final = 120
"""Connections that wait for a change. Consul resets the 201st of one address
(`limits.http_max_conns_per_client`), and other programs of this host may ask there, too."""
SHARED_MAX: Final = 240
"""Questions that wait by a shared one. Go's servers take 250."""

MISDIRECTED: Final = 421
"""Of an agent of ours, perhaps this one: `consul.servers` names hosts that have come over since."""
OURS_S: Final = 10.0
"""So long a host that is svcmesh's is asked last."""


class ConsulUnreachableError(SvcmeshError):
    """None of Consul's servers can be reached. Nothing was done."""


class ConsulServer:
    """Asked by HTTP, until `hang_up`."""

    def __init__(
        self,
        address: ConsulAddress,
        rules: Callable[[], OutgoingTlsPolicy],
        datacenter: str,
        counters: Counter[str],
    ) -> None:
        """`rules` are for TLS, `datacenter` is its own; `counters` gets its failures."""
        self.address = address
        self._rules, self._datacenter, self._counters = rules, datacenter, counters
        self._loop = asyncio.get_running_loop()
        self._idle: list[tuple[Connection, float]] = []
        """Since when, the latest last."""
        self._is_looked_after = False
        """Whether somebody will hang up when they have been idle for long."""
        self._busy: set[Connection] = set()
        self._shared: Http2Connection | None = None
        """That of questions that wait, if the server can do that."""
        self._has_shared = address.has_tls
        """Whether it can, as far as we know."""
        self._sharing = SharedTasks[None, "Http2Connection | None"]()
        """Opens it."""
        self._turns = asyncio.Semaphore(ASKING_MAX)
        """Of questions that do not wait."""
        self.waiting = 0
        """How many wait for a change."""
        self._dialling = asyncio.Lock()
        self._failed = 0
        """How often it has, ever ..."""
        self._failures = 0
        """... and since it has answered last."""
        self._away_until = 0.0

    @property
    def is_away(self) -> bool:
        """Whether others are to be asked first."""
        return self._away_until > self._loop.time()

    @property
    def has_room(self) -> bool:
        """Whether one more question can wait for a change."""
        return self.waiting < (WAITING_MAX if self._shared is None else SHARED_MAX)

    async def ask(self, question: ConsulRequest, asked: list[Connection]) -> Response:
        """Ask it by a connection that is noted in `asked` as long as it does not answer.

        Raises:
            ConsulUnreachableError: It was not asked.
            BrokenError: It was, and does not answer.
        """
        if not question.waits_s:
            async with self._turns:
                return await self._exchange(question, asked)
        self.waiting += 1
        try:
            shared = await self._share() if question.is_read and self._has_shared else None
            if shared is None:
                return await self._exchange(question, asked)
            patience_s = ANSWER_S + question.waits_s
            return await self._judged(shared.ask(question, self._host, patience_s=patience_s))
        finally:
            self.waiting -= 1

    def drop(self) -> None:
        """Its host has failed: no answer will come from there."""
        self._note_failure()
        self.hang_up()

    def hang_up(self) -> None:
        """End all connections."""
        for connection in [*self._busy, *(one for one, _ in self._idle)]:
            with suppress(RuntimeError):
                connection.abort()
        self._idle.clear()
        if self._shared is not None:
            self._shared.abort()

    @property
    def _host(self) -> str:
        return str(self.address).partition("//")[2]

    async def _exchange(self, question: ConsulRequest, asked: list[Connection]) -> Response:
        connection = await self._connection()
        self._busy.add(connection)
        asking = connection.ask(
            question.pack(self._host),
            patience_s=ANSWER_S + question.waits_s,
            is_head=question.method == "HEAD",
        )
        asked.append(connection)
        try:
            response = await self._judged(asking)
        finally:
            asked.remove(connection)
            self._busy.discard(connection)
        self._keep(connection)
        return response

    async def _judged(self, answering: Awaitable[Response]) -> Response:
        """Its answer; whether it is worth asking first follows from that."""
        try:
            response = await answering
        except BrokenError as error:
            self._note_failure()
            raise BrokenError(f"{self.address}: {error}") from error
        self._failures = 0
        is_ours = response.status == MISDIRECTED
        self._away_until = self._loop.time() + OURS_S if is_ours else 0.0
        return response

    def _note_failure(self) -> None:
        self._counters["failed"] += 1
        self._failed += 1
        if self.is_away:
            return  # all that were under way fail at once
        away_s = min(AWAY_S * 2**self._failures, AWAY_S_MAX)
        self._away_until = self._loop.time() + away_s
        self._failures = min(self._failures + 1, FAILURES_MAX)

    async def _connection(self) -> Connection:
        """One that is free, or else a new one.

        These are made one after the other: many at once would keep a busy server from finishing any
        in time, and most questions take less than a handshake.
        """
        failed = self._failed
        if (free := self._free_connection()) is not None:
            return free
        async with self._dialling:
            if self._failed != failed:
                raise ConsulUnreachableError(f"{self.address}: it has just failed")
            if (free := self._free_connection()) is not None:
                return free
            rules = self._rules() if self.address.has_tls else OutgoingTlsPolicy()
            _, connection = await self._dial(Connection, rules, rules.tls)
            return connection

    def _free_connection(self) -> Connection | None:
        while self._idle:
            connection, since = self._idle.pop()
            if connection.is_open and self._loop.time() - since < IDLE_S:
                return connection
            connection.abort()
        return None

    async def _share(self) -> "Http2Connection | None":
        """The connection of all questions that wait; None: each takes its own."""
        if self._shared is not None and self._shared.is_open:
            return self._shared
        return await asyncio.shield(self._sharing.begin(None, self._open_shared))

    async def _open_shared(self) -> "Http2Connection | None":
        # Most guests do not need it: HTTP/2 takes its memory, and the import its time.
        module = await imported("svcmesh.migration.coexistence.http2")
        rules = self._rules()
        transport, shared = await self._dial(module.Http2Connection, rules, rules.shared_tls)
        if transport.get_extra_info("ssl_object").selected_alpn_protocol() == "h2":
            shared.begin()
            self._shared = shared
        else:
            shared.abort()
            self._has_shared = False
        return self._shared

    async def _dial(
        self, protocol: Callable[[], P], rules: OutgoingTlsPolicy, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.Transport, P]:
        address, names = self.address, rules.server_names(self._datacenter)
        try:
            async with asyncio.timeout(SECURE_S if tls else CONNECT_S):
                transport, connection = await self._loop.create_connection(
                    protocol,
                    address.host,
                    address.port,
                    ssl=tls,
                    server_hostname=address.host if tls else None,
                )
        except (OSError, TimeoutError) as error:
            self._note_failure()
            why = refusal_of(error).text if isinstance(error, ssl.SSLError) else str(error)
            raise ConsulUnreachableError(f"{address}: {why or 'it does not answer'}") from error
        # A query may wait for minutes, and a firewall forgets who says nothing.
        keep_alive(transport.get_extra_info("socket"))
        if names and not {*names}.intersection(dns_names(transport.get_extra_info("peercert"))):
            transport.abort()
            text = f"{address}: its certificate is not for {' or '.join(names)}"
            raise ConsulUnreachableError(text)
        return transport, connection

    def _keep(self, connection: Connection) -> None:
        if not connection.is_open:
            return
        self._idle.append((connection, self._loop.time()))
        if len(self._idle) > IDLE_MAX:
            self._idle.pop(0)[0].abort()
        if not self._is_looked_after:
            self._is_looked_after = True
            self._loop.call_later(IDLE_S, self._expire)

    def _expire(self) -> None:
        while self._idle and self._loop.time() - self._idle[0][1] >= IDLE_S:
            self._idle.pop(0)[0].abort()
        self._is_looked_after = bool(self._idle)
        if self._idle:
            self._loop.call_at(self._idle[0][1] + IDLE_S, self._expire)
