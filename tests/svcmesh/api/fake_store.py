"""A fake Raft state store: the real state machine, with scripted servers."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from functools import partial
from typing import IO, Any

from msgspec import convert

from svcmesh.acl.authorizer import Authorizer
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.lib.loop.callbacks import resolve_future
from svcmesh.lib.loop.events import is_set_within
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.lib.ranking import TopMatches
from svcmesh.mesh.records import pack_records
from svcmesh.mesh.table import MeshTable
from svcmesh.raft.types import ServerId
from svcmesh.store.forwarding.operator_messages import (
    ClusterHealth,
    RaftConfiguration,
    RaftPeer,
    ServerHealth,
)
from svcmesh.store.forwarding.search import SearchRequest, StoreFound, StoreMatch, search
from svcmesh.store.results import (
    ConsistencyMode,
    NoLeaderError,
    ReadResult,
    SavedSnapshot,
    StoreError,
)
from svcmesh.store.state import MESH, CommandAnswer, encode_command
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import AnyCommand, KvSet, MeshChange
from svcmesh.store.state.keys import KeySpace
from svcmesh.store.state.machine import StoreState
from svcmesh.store.state.mesh_component import MeshComponent
from svcmesh.store.state.reads import AnyQuery
from tests.svcmesh.store.state.logs import run_query


class FakeOperator:
    """Reports a Raft cluster of two servers, the second of which is unhealthy."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, ...]] = []
        self.failure: Exception | None = None

    async def configuration(self, mode: ConsistencyMode) -> RaftConfiguration:
        self._record("configuration", mode.value)
        return RaftConfiguration([convert(_server(id_), RaftPeer) for id_ in "ab"], index=7)

    async def health(self) -> ClusterHealth:
        self._record("health")
        servers = [convert(_server(id_), ServerHealth) for id_ in "ab"]
        return ClusterHealth(is_healthy=False, tolerance=0, leader="a", servers=servers)

    async def remove(self, kind: str, value: str) -> None:
        self._record("remove", kind, value)

    async def recover(self) -> str:
        raise StoreError("the group has a leader: nothing has to be recovered")

    async def transfer(self, to: str) -> bool:
        self._record("transfer", to)
        return to != "b"

    def _record(self, *call: str) -> None:
        self.calls.append(call)
        if self.failure is not None:
            raise self.failure


def _server(server_id: str) -> dict[str, Any]:
    is_leader = server_id == "a"
    return {
        "id": server_id, "name": f"n-{server_id}", "address": "127.0.0.9:8300",
        "presence": "alive", "version": "1", "is_leader": is_leader, "is_voter": is_leader,
        "last_contact_s": 0.0 if is_leader else 1.5, "last_term": 2, "last_index": 9,
        "is_healthy": is_leader, "stable_since": "2026-01-01T00:00:00Z",
    }  # fmt: skip


class FakeSnapshots:
    """Returns a two-chunk snapshot, and records the snapshots that it is given to restore."""

    def __init__(self) -> None:
        self.modes: list[ConsistencyMode] = []
        self.restored: list[bytes] = []
        self.failure: Exception | None = None

    async def save(self, mode: ConsistencyMode) -> SavedSnapshot:
        self.modes.append(mode)
        if self.failure is not None:
            raise self.failure

        async def pieces() -> AsyncGenerator[bytes]:
            yield b"one"
            yield b"two"

        return SavedSnapshot(7, True, 3, 6, pieces())

    async def restore(self, file: IO[bytes], _convert: object) -> None:
        if self.failure is not None:
            raise self.failure
        self.restored.append(file.read())


class FakeStoreParts:
    """The real state machine, without a Raft log or other servers."""

    def __init__(self) -> None:
        self.state = StoreState()
        self.service = self.access = self.search = self
        self.is_leader = self.is_server = True
        """Whether this agent is the leader, and so handles ACL requests itself."""
        self.operator = FakeOperator()
        self.snapshots = FakeSnapshots()
        self.is_server = False
        self.server = None
        self.servers: list[KnownServer] = []
        self.leader: ServerId | None = None
        self.failure: Exception | None = None
        self.renewed: list[str] = []
        self.modes: list[ConsistencyMode] = []
        self.is_direct = True
        """Whether the fast paths, which need no task per request, are available."""
        self.membership_problems: list[str] = []
        """The problems that the store reports about servers in different Raft clusters."""
        self.held: list[Callable[[], None]] | None = None
        """If not None, fast-path callbacks are queued here for the test to run."""

    async def read(self, *, index: int = 0, wait_s: float = 0.0) -> AclComponent:
        if self.failure is not None:
            raise self.failure
        return self.state.part(AclComponent)

    def known_servers(self) -> list[KnownServer]:
        return self.servers

    def lacks_consul_servers(self) -> bool:
        return False

    async def problems(self) -> Sequence[str]:
        return self.membership_problems

    async def unreachable_servers(self) -> dict[str, str]:
        return {}

    async def diagnose_no_leader(self) -> None:
        return None

    @property
    def leader_id(self) -> ServerId | None:
        return self.leader if self.is_server else None

    def lead(self, host: str) -> None:
        """Make this agent the only server and the leader, at address `host`."""
        self.is_server, self.leader = True, ServerId("a")
        self.servers = [KnownServer("a", "n1", (host, 8300), 1, ServerLiveness.ALIVE)]

    async def find_peers(self) -> list[str]:
        return ["{}:{}".format(*server.address) for server in self.servers]

    async def find_leader(self) -> ServerId | None:
        return self.leader

    def stats(self) -> dict[str, object]:
        return {"state": "Leader"} if self.is_server else {}

    def gauges(self) -> dict[str, float]:
        return {"server.isLeader": 1} if self.is_server else {}

    async def write(self, command: AnyCommand) -> Any:  # the command's result
        if self.failure is not None:
            raise self.failure
        index = self.state.index + 1
        verdict, value = self.state.apply(index, encode_command(command, wall_ms=index))
        if verdict == "error":
            raise StoreError(value)
        return value

    async def write_key(self, key: str, value: bytes) -> None:
        """Write a key directly, as another client would."""
        await self.write(KvSet(key, value, 0))

    async def query(
        self,
        query: AnyQuery,
        *,
        mode: ConsistencyMode = ConsistencyMode.DEFAULT,
        index: int = 0,
        wait_s: float = 0.0,
    ) -> ReadResult:
        if self.failure is not None:
            raise self.failure
        self.modes.append(mode)
        found = run_query(self.state, query)
        if index and max(1, found.index) == index:
            changed = asyncio.Event()
            watch = self.state.watch(query.topics(), changed.set)
            try:
                await is_set_within(changed, wait_s)
            finally:
                self.state.cancel_watch(watch)
            found = run_query(self.state, query)
        return ReadResult(max(1, found.index), found.value)

    async def wait_until_current(self, mode: ConsistencyMode) -> None:
        if self.failure is not None:
            raise self.failure
        self.modes.append(mode)

    def fresh_soon(self) -> asyncio.Future[None] | None:
        if not self.is_direct:
            return None
        fresh: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._soon(lambda: resolve_future(fresh, self.failure and NoLeaderError()))
        return fresh

    @property
    def is_fresh(self) -> bool:
        return self.is_direct and self.failure is None and self.held is None

    @property
    def keys(self) -> KeySpace | None:
        return self.state.keys

    def begin_set(
        self, key: str, value: bytes, done: Callable[[CommandAnswer | Exception], None]
    ) -> bool:
        if not self.is_direct:
            return False

        def apply() -> None:
            if self.failure is not None:
                done(self.failure)
                return
            index = self.state.index + 1
            command = encode_command(KvSet(key, value, 0), wall_ms=index)
            done(self.state.apply(index, command))

        self._soon(apply)
        return True

    def _soon(self, call: Callable[[], None]) -> None:
        if self.held is None:
            asyncio.get_running_loop().call_soon(call)
        else:
            self.held.append(call)

    async def find(self, request: SearchRequest, authorizer: Authorizer) -> StoreFound:
        if self.failure is not None:
            raise self.failure
        best: TopMatches[StoreMatch] = TopMatches(request.limit)
        await run_sliced(search(self.state, request, authorizer, best))
        return StoreFound([match for _, _, match in best.ranked()], best.totals)

    async def renew(self, session_id: str) -> list[Any] | None:
        session = self.state.sessions.get(session_id)
        self.renewed.append(session_id)
        return None if session is None else session.pack()


class FakeMeshStore:
    """Service mesh records backed by the fake store."""

    age_s, is_leader = 0.0, True

    def __init__(self, store: FakeStoreParts) -> None:
        self._store = store

    @property
    def table(self) -> MeshTable:
        return self._store.state.part(MeshComponent).table

    async def use(self, service: str = "", token: str = "") -> MeshTable:
        return self.table

    async def read(self, *, index: int = 0, wait_s: float = 0.0) -> MeshTable:
        if self._store.failure is not None:
            raise self._store.failure
        return self.table

    def watch(self, on_change: Callable[[], None]) -> Any:
        state = self._store.state
        return partial(state.cancel_watch, state.watch((MESH,), on_change))

    async def change(self, written: Any = (), gone: Any = (), seen: Any = ()) -> bool:
        expected = [[*key, index] for key, index in seen]
        body = [pack_records([*written]), [*gone], expected]
        return bool(await self._store.write(MeshChange(*body)))
