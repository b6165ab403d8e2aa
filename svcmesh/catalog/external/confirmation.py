"""Waits until the live servers have this agent's writes of external records and prepared queries.

A client behind a load balancer reads its write back from a different server. The write is already
in effect, so this needs no quorum and never fails it: a server that does not confirm in time gets
the records through anti-entropy, and later writes do not wait for it until it has caught up.

An agent whose own disk fails also asks those servers to save the write.

The RPCs only report a sequence number. The records travel as gossip messages, which the gossip key
authenticates, so the RPCs need no ACL permission.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from msgspec import Struct, field

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.broadcast import BroadcastMode
from svcmesh.catalog.replica.entries import Origin
from svcmesh.errors import StorageError, SvcmeshError
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.net.rpc import Address, AllowedCallers, Rpc, RpcMethods, RpcPool
from svcmesh.net.rpc.token_context import TOKEN

CONFIRM_S: Final = 1.0
"""How long a catalog write waits for a server that is not known to be unresponsive."""
BROADCAST_S: Final = 0.05
"""How long a server waits for the broadcast before the writer sends it the records directly."""


class ConfirmRecords(Rpc[int], frozen=True):
    """Asks a server for the sequence number up to which it has an origin's external records.

    The server waits up to `BROADCAST_S` for `wanted`.
    """

    METHOD = "catalog.confirm"
    CALLERS = AllowedCallers.ALL

    origin_id: NodeId
    epoch: int
    wanted: int


class SaveRecords(Rpc[int], frozen=True):
    """Asks a server for the sequence number up to which an origin's records are on its disk.

    The server first writes its pending changes. It responds with 0 if that fails.
    """

    METHOD = "catalog.save"
    CALLERS = AllowedCallers.ALL

    origin_id: NodeId
    epoch: int


class _Server(Struct):
    """How many of this agent's writes of external records one server has confirmed."""

    version: tuple[Origin, int] | None = None
    is_lagging: bool = False
    """Whether it failed to confirm in time. Writes do not wait for such a server."""
    is_polled: bool = False
    progress: asyncio.Event = field(default_factory=asyncio.Event)

    def has(self, version: tuple[Origin, int]) -> bool:
        return self.version is not None and self.version >= version


class WriteConfirmation:
    """Both sides of the confirmation RPC. Concurrent writes share one call to each server."""

    def __init__(
        self, catalog: Catalog, calls: RpcPool, servers: Callable[[], Iterable[tuple[str, Address]]]
    ) -> None:
        """`servers` returns the name and RPC address of each live server except this agent."""
        self._catalog, self._calls, self._alive = catalog, calls, servers
        self._servers: dict[str, _Server] = {}
        self._tasks = BackgroundTasks()

    @property
    def methods(self) -> RpcMethods:
        return {**ConfirmRecords.handled_by(self._handle), **SaveRecords.handled_by(self._save)}

    async def close(self) -> None:
        await self._tasks.cancel_all()

    async def wait(self) -> bool:
        """Wait up to `CONFIRM_S` until the live servers have this agent's external records.

        Servers that failed to confirm earlier are not waited for. A timeout is not an error. Return
        whether any server has confirmed all records.
        """
        wanted, alive = self._catalog.replica.written_external, dict(self._alive())
        if not wanted[1]:
            return bool(alive)
        servers = self._servers = {name: self._servers.get(name) or _Server() for name in alive}
        for name, server in servers.items():
            if not (server.is_polled or server.has(wanted)):
                server.is_polled = True
                self._tasks.spawn(self._poll(name, alive[name], wanted[0], server))
        try:
            async with asyncio.timeout(CONFIRM_S):
                for server in servers.values():
                    while not (server.is_lagging or server.has(wanted)):
                        await server.progress.wait()
        except TimeoutError:
            for server in servers.values():
                server.is_lagging |= not server.has(wanted)
        return any(server.has(wanted) for server in servers.values())

    async def save_on_server(self, origin: Origin, through: int) -> bool:
        """Return whether a server has saved the writes of `origin` up to sequence `through`."""
        for _, address in [*self._alive()]:
            with suppress(SvcmeshError):
                saved = await self._calls.call(address, SaveRecords(*origin), timeout_s=CONFIRM_S)
                if saved >= through:
                    return True
        return False

    async def _poll(self, name: str, address: Address, origin: Origin, server: _Server) -> None:
        """Query a server until it has every write of `origin`, fails, or stops making progress."""
        TOKEN.set(None)
        clock = asyncio.get_running_loop().time
        ends_at = clock() + CONFIRM_S
        resent_after = None
        try:
            with suppress(SvcmeshError):
                while clock() < ends_at:
                    wanted = self._through(origin)
                    if server.has((origin, wanted)):
                        return
                    self._overtake_broadcast(name, server, origin)
                    request = ConfirmRecords(*origin, wanted)
                    through = await self._calls.call(address, request, timeout_s=CONFIRM_S)
                    if not server.has((origin, through)):
                        ends_at = clock() + CONFIRM_S
                    server.version = origin, through
                    if through < wanted:
                        # If the previous copy did not arrive either, datagrams may be blocked.
                        by_stream, resent_after = through == resent_after, through
                        self._catalog.resend_external(
                            name, origin, after=max(0, through), by_stream=by_stream
                        )
                    else:
                        server.is_lagging = False
                    _notify(server)
            server.is_lagging = True
        finally:
            server.is_polled = False
            _notify(server)

    def _overtake_broadcast(self, name: str, server: _Server, origin: Origin) -> None:
        """Send unconfirmed records directly to `server`, if broadcasts use the tree.

        The tree batches changes, which would delay the confirmation. This sends one page, starting
        after the last sequence number that `server` confirmed for `origin` (this agent). If
        `server` has not confirmed one yet, nothing is sent.
        """
        is_batched = self._catalog.replica.broadcast_mode is BroadcastMode.TREE
        if is_batched and server.version is not None and server.version[0] == origin:
            self._catalog.resend_external(name, origin, after=max(0, server.version[1]))

    async def _handle(self, request: ConfirmRecords, _: float) -> int:
        origin = Origin(request.origin_id, request.epoch)
        with suppress(TimeoutError):
            async with asyncio.timeout(BROADCAST_S):
                while self._through(origin) < request.wanted:
                    await self._catalog.next_message()
        return self._through(origin)

    async def _save(self, request: SaveRecords, _: float) -> int:
        through = self._through(Origin(request.origin_id, request.epoch))
        try:
            await self._catalog.flush()
        except StorageError:
            return 0
        return through

    def _through(self, origin: Origin) -> int:
        log = self._catalog.replica.external.log(origin)
        return 0 if log is None else log.through


def _notify(server: _Server) -> None:
    server.progress.set()
    server.progress.clear()
