"""Only one of two servers with the same node ID keeps participating in Raft."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.net.rpc import RpcError, RpcPool
from svcmesh.raft.types import ServerId
from svcmesh.store.log.disk import MemoryDisk
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.duplicate_ids import DuplicateIdDetector
from svcmesh.store.server.transport import PeerTransport
from svcmesh.store.state import StoreState
from tests.patience import until

OWN = ServerId("own")
LATER = 2**62
EARLIER = 1


def run(scenario: Callable[[Consensus, DuplicateIdDetector], Awaitable[None]]) -> None:
    async def main() -> None:
        pool = RpcPool()
        transport = PeerTransport(OWN, pool, lambda _: None)
        consensus = Consensus(OWN, StoreState(), MemoryDisk(), transport)
        try:
            await scenario(consensus, DuplicateIdDetector(consensus, pool, BackgroundTasks()))
        finally:
            await consensus.close()
            await pool.close()

    asyncio.run(main())


def test_the_one_that_was_started_later_gives_way() -> None:
    async def scenario(consensus: Consensus, twins: DuplicateIdDetector) -> None:
        assert await twins.handle([OWN, True, False, LATER], 1.0) is True
        assert consensus.takes_part
        assert await twins.handle([OWN, True, False, EARLIER], 1.0) is False
        assert not consensus.takes_part
        assert twins.problem is not None
        assert "copy" in twins.problem

    run(scenario)


def test_a_server_whose_group_counts_with_it_stays_also_when_it_was_restarted() -> None:
    async def scenario(consensus: Consensus, twins: DuplicateIdDetector) -> None:
        await consensus.found()
        await until(lambda: consensus.leader is not None)
        assert await twins.handle([OWN, True, False, EARLIER], 1.0) is True
        # A server that has already yielded ranks lower.
        assert await twins.handle([OWN, False, False, EARLIER], 1.0) is True
        assert consensus.takes_part

    run(scenario)


def test_a_server_with_another_id_is_no_twin() -> None:
    async def scenario(consensus: Consensus, twins: DuplicateIdDetector) -> None:
        assert await twins.handle(["other", True, True, EARLIER], 1.0) is None
        with pytest.raises(RpcError):
            await twins.handle([OWN], 1.0)
        assert consensus.takes_part

    run(scenario)
