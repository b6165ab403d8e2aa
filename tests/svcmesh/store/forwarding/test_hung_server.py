"""Requests through a client agent or a follower while a server hangs, in virtual time."""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import ErrorCode, OutcomeUnknownError, RpcError, RpcPool
from svcmesh.store.forwarding.client import StoreClient
from svcmesh.store.forwarding.forwarder import Forwarder
from svcmesh.store.forwarding.messages import ApplyWrites, RunQuery
from svcmesh.store.results import ConsistencyMode
from svcmesh.store.server.status import GetRaftStatus
from svcmesh.store.state.commands import KvSet
from svcmesh.store.state.entries import decode_forwarded_untrusted
from svcmesh.store.state.reads import KvGet, KvKeys, KvList, SessionGet
from tests.support import virtual
from tests.support.builders import new_forwarder, raft_status
from tests.support.sampling import sampled
from tests.svcmesh.net.rpc.simulated_pool import SimulatedPool, outcome_of
from tests.svcmesh.store.forwarding.known_servers import SERVERS


class Cluster:
    """Fake servers, initially led by s0, and the store client of a client agent."""

    def __init__(self, seed: int = 1, size: int = 3) -> None:
        self.loop = asyncio.get_running_loop()
        self.leader: str | None = "s0"
        self.applied: list[str] = []
        self.pool = SimulatedPool(self._handle)
        pool = cast("RpcPool", self.pool)
        self.client = StoreClient(
            new_forwarder(pool, lambda: SERVERS[:size], None, Random(seed)), None
        )

    def write(self, key: str = "k") -> Awaitable[object]:
        return self.client.write(KvSet(key, b"", 0))

    def read(self, _: str = "") -> Awaitable[object]:
        return self.client.query(KvGet("k"))

    def hang(self, name: str, *, for_s: float = 1000.0) -> None:
        self.pool.hung.add(name)
        self.loop.call_later(for_s, self.pool.hung.discard, name)

    def hang_leader(self) -> None:
        """Stop s0. The followers notice after 1 s, and elect s1 after 1.5 s."""
        self.hang("s0")
        self.loop.call_later(1.0, setattr, self, "leader", None)
        self.loop.call_later(1.5, setattr, self, "leader", "s1")

    async def load(self, request: Callable[[str], Awaitable[object]]) -> tuple[list[str], float]:
        """Start ten requests a second for 8 s.

        Return the keys of those that failed, and when the last failed or slow request ended.
        """
        began_at, failed, disturbed_s = self.loop.time(), list[str](), 0.0

        async def send(number: int) -> None:
            nonlocal disturbed_s
            await asyncio.sleep(number / 10)
            sent_at, outcome = self.loop.time(), await outcome_of(request(str(number)))
            if isinstance(outcome, SvcmeshError):
                assert isinstance(outcome, OutcomeUnknownError)
                failed.append(str(number))
            if str(number) in failed or self.loop.time() - sent_at > 1.0:
                disturbed_s = self.loop.time() - began_at

        await asyncio.gather(*map(send, range(80)))
        return failed, disturbed_s

    async def _handle(self, host: str, method: str, body: Any) -> object:
        if method == GetRaftStatus.METHOD:
            return raft_status(self.leader)
        while self.leader in self.pool.hung:  # noqa: ASYNC110 -- virtual time
            await asyncio.sleep(0.03)
        if self.leader is None:
            raise RpcError(ErrorCode.NO_LEADER, "No cluster leader")
        if method == RunQuery.METHOD:
            await asyncio.sleep(body[4])
            return [1, host, True, 0]
        self.applied += [decode_forwarded_untrusted(packed).key for packed in body[0]]
        return [["ok", True]] * len(body[0])


@pytest.mark.parametrize("seed", sampled(range(3), quick=1))
def test_writes_go_directly_to_the_leader_and_follow_a_transfer(seed: int) -> None:
    async def main() -> None:
        cluster = Cluster(seed)
        await cluster.load(cluster.write)
        assert set(cluster.pool.hosts_called(ApplyWrites.METHOD)) == {"s0"}
        assert len(cluster.pool.hosts_called(GetRaftStatus.METHOD)) <= 9
        cluster.leader = "s2"
        await cluster.load(cluster.write)
        assert set(cluster.pool.hosts_called(ApplyWrites.METHOD)[-65:]) == {"s2"}

    virtual.run(main())


def test_plain_reads_go_to_the_leader_and_follow_a_transfer() -> None:
    async def main() -> None:
        cluster = Cluster()
        await cluster.load(cluster.read)
        assert set(cluster.pool.hosts_called(RunQuery.METHOD)[1:]) == {"s0"}
        assert len(cluster.pool.hosts_called(GetRaftStatus.METHOD)) <= 2
        cluster.leader = "s2"
        assert await cluster.load(cluster.read) == ([], 0.0)
        assert set(cluster.pool.hosts_called(RunQuery.METHOD)[-50:]) == {"s2"}

    virtual.run(main())


@pytest.mark.parametrize(
    ("query", "options", "server_count"),
    [
        (KvGet("k"), {"mode": ConsistencyMode.CONSISTENT}, 1),
        (SessionGet("id"), {}, 1),
        (KvGet("k"), {"mode": ConsistencyMode.STALE}, 3),
        (KvGet("k"), {"index": 1, "wait_s": 0.1}, 3),
        (KvList(""), {}, 3),
        (KvKeys("", ""), {}, 3),
    ],
)
def test_only_plain_reads_of_one_record_prefer_the_leader(query, options, server_count) -> None:
    async def main() -> None:
        cluster = Cluster()
        await cluster.write()
        await cluster.load(lambda _: cluster.client.query(query, **options))
        assert len(set(cluster.pool.hosts_called(RunQuery.METHOD))) == server_count

    virtual.run(main())


def test_reads_are_spread_while_the_client_cannot_reach_the_leader() -> None:
    async def main() -> None:
        cluster = Cluster()
        await cluster.write()
        cluster.pool.refusing.add("s0")
        assert await cluster.load(cluster.read) == ([], 0.0)
        assert {"s1", "s2"} <= set(cluster.pool.hosts_called(RunQuery.METHOD)[-20:])
        assert len(cluster.pool.hosts_called(GetRaftStatus.METHOD)) <= 30
        cluster.pool.refusing.clear()
        await cluster.load(cluster.read)
        assert set(cluster.pool.hosts_called(RunQuery.METHOD)[-65:]) == {"s0"}

    virtual.run(main())


def test_reads_find_the_successor_of_a_stopped_leader_within_a_second() -> None:
    async def main() -> None:
        cluster = Cluster()
        await cluster.write()
        cluster.pool.refusing.add("s0")
        cluster.leader = "s1"
        await cluster.load(cluster.read)
        assert set(cluster.pool.hosts_called(RunQuery.METHOD)[-65:]) == {"s1"}

    virtual.run(main())


def test_idle_agent_with_a_blocking_query_sends_nothing_else() -> None:
    async def main() -> None:
        cluster = Cluster()
        await cluster.write()
        cluster.pool.sent.clear()
        await cluster.client.query(KvGet("k"), index=1, wait_s=300.0)
        assert [method for _, method in cluster.pool.sent] == [RunQuery.METHOD]

    virtual.run(main())


@pytest.mark.parametrize("seed", sampled(range(5), quick=1))
def test_hung_follower_fails_and_delays_no_request(seed: int) -> None:
    async def main() -> None:
        cluster = Cluster(seed)
        cluster.hang("s1")
        results = await asyncio.gather(cluster.load(cluster.write), cluster.load(cluster.read))
        assert list(results) == [([], 0.0), ([], 0.0)]
        assert len(cluster.applied) == 80

    virtual.run(main())


@pytest.mark.parametrize("seed", sampled(range(5), quick=1))
def test_hung_leader_fails_only_the_writes_that_were_sent_to_it(seed: int) -> None:
    async def main() -> None:
        cluster = Cluster(seed)
        await cluster.write("before")
        cluster.hang_leader()
        (writes, writes_s), (reads, reads_s) = await asyncio.gather(
            cluster.load(cluster.write), cluster.load(cluster.read)
        )
        assert reads == []
        assert 1 <= len(writes) <= 6
        assert max(writes_s, reads_s) < 2.5
        assert sorted([*cluster.applied, *writes]) == sorted(["before", *map(str, range(80))])
        # The failed writes are applied late, so a retry would have applied them twice.
        cluster.pool.hung.clear()
        await asyncio.sleep(1.0)
        assert len(cluster.applied) == len(set(cluster.applied)) == 81

    virtual.run(main())


def test_first_write_after_a_pause_is_not_lost_to_a_hung_leader() -> None:
    async def main() -> None:
        cluster = Cluster()
        await cluster.write("before")
        await asyncio.sleep(5.0)
        cluster.hang_leader()
        await cluster.write("after")
        assert cluster.applied == ["before", "after"]

    virtual.run(main())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "stalled"), [(1, ["s0"]), (3, ["s0"]), (3, ["s1", "s2"]), (3, ["s0", "s1", "s2"])]
)
def test_stalled_servers_fail_no_request_if_the_leader_stays(size: int, stalled: list[str]) -> None:
    async def main() -> None:
        cluster = Cluster(size=size)
        await cluster.write("before")
        for name in stalled:
            cluster.hang(name, for_s=6.0)
        results = await asyncio.gather(cluster.load(cluster.write), cluster.load(cluster.read))
        assert [failed for failed, _ in results] == [[], []]
        assert len(cluster.applied) == 81

    virtual.run(main())


def test_writes_go_through_a_follower_if_only_this_agent_cannot_reach_the_leader() -> None:
    async def main() -> None:
        cluster = Cluster()
        cluster.pool.refusing.add("s0")
        assert await cluster.load(cluster.write) == ([], 0.0)

    virtual.run(main())


def follower_of_s0(cluster: Cluster, *, last_contact_ms: int) -> tuple[Forwarder, Any]:
    """Return the forwarder and the fake Raft node of server s2."""
    raft: Any = SimpleNamespace(
        id="s2", leader="s0", is_active=True, last_contact_ms=last_contact_ms
    )
    return new_forwarder(cast("RpcPool", cluster.pool), lambda: SERVERS, raft, Random(1)), raft


@pytest.mark.parametrize("next_leader", ["s0", "s1"])
def test_follower_holds_writes_until_it_hears_from_a_leader(next_leader: str) -> None:
    async def main() -> None:
        cluster = Cluster()
        forwarder, raft = follower_of_s0(cluster, last_contact_ms=400)
        assert not forwarder.begin_writes([], lambda _: None)
        write = asyncio.create_task(
            forwarder.call(ApplyWrites([], hops=0), timeout_s=10, is_write=True)
        )
        await asyncio.sleep(1.0)
        raft.leader, raft.last_contact_ms = next_leader, 0
        await write
        assert cluster.pool.sent == [(next_leader, ApplyWrites.METHOD)]

    virtual.run(main())


def test_server_that_receives_no_heartbeats_at_all_still_forwards() -> None:
    async def main() -> None:
        cluster = Cluster()
        forwarder, _ = follower_of_s0(cluster, last_contact_ms=60_000)
        async with asyncio.timeout(1.0):
            await forwarder.call(ApplyWrites([], hops=0), timeout_s=10, is_write=True)
        assert cluster.pool.sent == [("s0", ApplyWrites.METHOD)]

    virtual.run(main())
