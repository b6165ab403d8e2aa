"""The guarantees of `consistency.md`, on each path by which a server reads or writes."""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from io import BytesIO
from typing import Any

import pytest

from svcmesh.api.common.kv_cache import KvResponseCache
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.net.http.messages import Response
from svcmesh.net.rpc import OutcomeUnknownError, RpcError
from svcmesh.raft.messages import Heartbeat
from svcmesh.raft.types import LogIndex, Term
from svcmesh.store.results import ConsistencyMode, NoLeaderError, StoreError
from svcmesh.store.server import applying
from svcmesh.store.state import encode_command
from svcmesh.store.state.commands import KvSet
from svcmesh.store.state.entries import encode_forwarded
from svcmesh.store.state.operations import KvOperation
from svcmesh.store.state.reads import KvChanges, KvGet, KvList, ReadTransaction, SessionList
from tests.support import virtual
from tests.svcmesh.net.rpc.wire import handler_of
from tests.svcmesh.store.server.group import IDS
from tests.svcmesh.store.servers import Cluster, cluster, put, spin_until

CONSISTENT, STALE = ConsistencyMode.CONSISTENT, ConsistencyMode.STALE
Read = Callable[[Any], Awaitable[object]]

GET = KvOperation("get", "k", b"", 0, 0, "")
READS: dict[str, Read] = {
    "key": lambda store: store.service.query(KvGet("k")),
    "consistent": lambda store: store.service.query(KvGet("k"), mode=CONSISTENT),
    "blocking": lambda store: store.service.query(KvList(""), index=1, wait_s=60.0),
    "changes": lambda store: store.service.query(KvChanges("k", 1, True)),
    "transaction": lambda store: store.service.query(ReadTransaction([GET])),
    "session": lambda store: store.service.query(SessionList()),
    "acl": lambda store: store.access.read(),
    "mesh": lambda store: store.mesh.read(),
}
LEADER_READS: dict[str, Read] = {
    **READS,
    "renewal": lambda store: store.service.serve_renew("id", hops=0),
}
ALL_READS: dict[str, Read] = {
    **LEADER_READS,
    "snapshot": lambda store: handler_of(store.snapshots.methods, "snapshot.open")("default", 1.0),
}


async def value_of(store: Any, mode: ConsistencyMode = ConsistencyMode.DEFAULT) -> object:
    return (await store.service.query(KvGet("k"), mode=mode)).value[1]


async def write_while_leader_is_slow(servers: Cluster) -> asyncio.Task[None]:
    """Start a write, and return it once a follower has served it and the leader has not."""
    servers.slow.add(servers.leader.server.state)
    log = servers.leader.server.consensus.raft.log
    before = log.commit
    write = asyncio.create_task(put(servers.leader, b"new"))
    assert await spin_until(lambda: log.commit > before)
    assert await value_of(servers.follower) == b"new"
    return write


async def assert_waits_until_applied(servers: Cluster, read: Awaitable[object]) -> None:
    task = asyncio.ensure_future(read)
    assert not await spin_until(task.done)
    servers.slow.clear()
    await task


@pytest.mark.parametrize("read", LEADER_READS)
def test_leader_waits_for_entries_that_a_follower_has_served(read: str) -> None:
    async def main() -> None:
        async with cluster() as servers:
            write = await write_while_leader_is_slow(servers)
            await assert_waits_until_applied(servers, LEADER_READS[read](servers.leader))
            await write

    virtual.run(main())


def test_leader_serves_no_cached_response_while_it_has_entries_to_apply() -> None:
    async def main() -> None:
        async with cluster() as servers:
            service, response = servers.leader.service, Response(b"old")
            cache = KvResponseCache(service)
            cache.put(("k", False), "k", service.keys.row("k"), response)
            assert cache.recall(("k", False)) is response
            write = await write_while_leader_is_slow(servers)
            assert cache.recall(("k", False)) is None
            servers.slow.clear()
            await write
            assert service.is_fresh
            assert cache.recall(("k", False)) is None

    virtual.run(main())


@pytest.mark.parametrize("read", [*READS, "fast-path"])
def test_follower_waits_for_acknowledged_writes(read: str) -> None:
    async def main() -> None:
        async with cluster() as servers:
            servers.slow.add(servers.follower.server.state)
            await put(servers.leader, b"new")
            begin = READS.get(read, lambda store: store.service.fresh_soon())
            await assert_waits_until_applied(servers, begin(servers.follower))

    virtual.run(main())


def test_read_does_not_join_a_round_that_started_before_a_write() -> None:
    async def main() -> None:
        async with cluster() as servers:
            state = servers.follower.server.state
            servers.slow.add(state)
            await put(servers.leader, b"new")
            first = servers.follower.service.fresh_soon()
            assert not await spin_until(first.done)
            servers.isolate(servers.follower)
            await put(servers.leader, b"newer")
            second = servers.follower.service.fresh_soon()
            servers.slow.clear()
            await first
            with pytest.raises(NoLeaderError):
                await second

    virtual.run(main())


@pytest.mark.parametrize("read", ALL_READS)
def test_isolated_leader_serves_nothing_after_its_lease(read: str) -> None:
    async def main() -> None:
        async with cluster() as servers:
            servers.isolate(servers.leader)
            await asyncio.sleep(0.6)
            assert servers.leader.server.consensus.is_leader
            assert not servers.leader.service.is_fresh
            with pytest.raises((NoLeaderError, RpcError), match="No cluster leader"):
                await ALL_READS[read](servers.leader)

    virtual.run(main())


def test_consistent_read_does_not_rely_on_the_lease() -> None:
    async def main() -> None:
        async with cluster() as servers:
            leader = servers.leader
            servers.isolate(leader)
            assert await value_of(leader) == b"old"
            reads = (value_of(leader, CONSISTENT), leader.service.wait_until_current(CONSISTENT))
            for outcome in await asyncio.gather(*reads, return_exceptions=True):
                assert isinstance(outcome, NoLeaderError)

    virtual.run(main())


def test_stale_read_needs_no_leader_and_reports_its_age() -> None:
    async def main() -> None:
        async with cluster() as servers:
            servers.isolate(servers.follower)
            await put(servers.leader, b"new")
            await asyncio.sleep(5)
            found = await servers.follower.service.query(KvGet("k"), mode=STALE)
            assert (found.value[1], found.has_leader) == (b"old", False)
            assert 4900 <= found.last_contact_ms <= 5200
            with pytest.raises(NoLeaderError):
                await value_of(servers.follower)

    virtual.run(main())


@pytest.mark.parametrize("ending", ["change", "timeout"])
@pytest.mark.parametrize("kind", ["key", "acl"])
def test_blocking_query_confirms_the_leader_again_before_it_returns(kind: str, ending: str) -> None:
    async def main() -> None:
        async with cluster() as servers:
            store, has_changed = servers.follower, False
            state = store.server.state
            read = asyncio.create_task(
                store.service.serve_query(
                    KvGet("k"), mode=CONSISTENT, index=state.index, wait_s=5.0
                )
                if kind == "key"
                else store.access.wait(lambda _: has_changed, wait_s=5.0)
            )
            await asyncio.sleep(1)
            servers.isolate(store)
            if ending == "change":
                # Like an entry that arrived just before the partition.
                has_changed = True
                state.apply(99, encode_command(KvSet("k", b"new", 0), wall_ms=1))
            with pytest.raises(NoLeaderError):
                await read

    virtual.run(main())


def test_stale_read_catches_up_with_the_index_that_the_client_has_seen() -> None:
    async def main() -> None:
        async with cluster() as servers:
            servers.slow.add(servers.follower.server.state)
            await put(servers.leader, b"new")
            seen = servers.leader.server.state.index
            read = servers.follower.service.query(KvGet("k"), mode=STALE, index=seen)
            await assert_waits_until_applied(servers, read)

    virtual.run(main())


def test_server_that_loses_its_leader_before_catching_up_is_not_loaded() -> None:
    async def main() -> None:
        servers = Cluster()
        consensus = servers.follower.server.consensus
        consensus.handle_message(IDS[0], Heartbeat(Term(1), LogIndex(0), 1))
        await asyncio.sleep(0.01)
        consensus.handle_message(IDS[2], Heartbeat(Term(2), LogIndex(0), 1))
        await asyncio.sleep(0.01)
        assert not servers.follower.server.is_loaded
        await servers.close()

    virtual.run(main())


def test_partially_applied_transaction_is_not_readable(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with cluster() as servers:
            store, is_held = servers.follower, True
            begin = store.server.state.begin

            def half_applied(index: int, command: bytes) -> Generator[None, None, object]:
                result = begin(index, command)
                while is_held:
                    yield
                return result

            monkeypatch.setattr(applying, "APPLY_S_MAX", -1.0)
            monkeypatch.setattr(store.server.state, "begin", half_applied)
            await put(servers.leader, b"new")
            await put(servers.leader, b"newer")
            assert await spin_until(lambda: not store.server.consensus.is_readable)
            keys, read = store.service.keys, asyncio.create_task(value_of(store, STALE))
            was_served = await spin_until(read.done)
            is_held = False
            await read
            assert (keys, was_served) == (None, False)

    virtual.run(main())


def test_snapshot_is_not_saved_or_restored_while_the_catalog_is_syncing() -> None:
    async def main() -> None:
        async with cluster() as servers:
            servers.catalogs[0].readiness.change(Sync.SYNCING)
            snapshots = servers.leader.snapshots
            with pytest.raises(StoreError, match="still syncing"):
                await snapshots.save(ConsistencyMode.DEFAULT)
            with pytest.raises(StoreError, match="still syncing"):
                await snapshots.restore(BytesIO(), None)

    virtual.run(main())


def test_write_without_a_quorum_has_an_unknown_outcome_and_is_not_retried() -> None:
    async def main() -> None:
        async with cluster() as servers:
            servers.isolate(servers.leader)
            with pytest.raises(OutcomeUnknownError, match="may have happened or may still happen"):
                await put(servers.leader, b"new")
            with pytest.raises(NoLeaderError):
                await put(servers.leader, b"newer")
            servers.network.cut.clear()
            await asyncio.sleep(5)
            assert [await value_of(store) for store in servers.stores] == [b"old"] * 3

    virtual.run(main())


def test_server_does_not_forward_writes_that_waited_while_it_was_paused() -> None:
    async def main() -> None:
        async with cluster() as servers:
            loop: Any = asyncio.get_running_loop()
            body = [[encode_forwarded(KvSet("k", b"late", 0))], 1]
            follower = servers.follower

            async def is_forwarded() -> bool:
                before = follower.forwarder.counters["rpc"]
                with pytest.raises(RpcError, match="No cluster leader"):
                    await handler_of(follower.methods, "store.writes")(body, 10.0)
                return bool(follower.forwarder.counters["rpc"] > before)

            assert await is_forwarded()
            loop.skip(3.0)
            assert not await is_forwarded()
            await asyncio.sleep(0.5)
            assert not await is_forwarded()
            await asyncio.sleep(5)
            follower = next(store for store in servers.stores if not store.access.is_leader)
            assert await is_forwarded()

    virtual.run(main())
