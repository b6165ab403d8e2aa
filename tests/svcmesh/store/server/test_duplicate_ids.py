"""Only one of two servers with the same node ID keeps participating in Raft."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.net.rpc import RpcError
from svcmesh.raft.types import ServerId
from svcmesh.store.log.disk import MemoryDisk
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.duplicate_ids import ClaimNodeId, DuplicateIdDetector
from svcmesh.store.server.transport import PeerTransport
from svcmesh.store.state.machine import StoreState
from tests.support.builders import new_consensus, new_rpc_pool
from tests.support.patience import until
from tests.svcmesh.net.rpc.wire import handler_of

OWN = ServerId("own")
LATER = 2**62
EARLIER = 1


def run(scenario: Callable[[Consensus, DuplicateIdDetector], Awaitable[None]]) -> None:
    async def main() -> None:
        pool = new_rpc_pool()
        transport = PeerTransport(OWN, pool, lambda _: None)
        consensus = new_consensus(OWN, StoreState(), MemoryDisk(), transport)
        try:
            await scenario(consensus, DuplicateIdDetector(consensus, pool, BackgroundTasks()))
        finally:
            await consensus.close()
            await pool.close()

    asyncio.run(main())


def claim(detector: DuplicateIdDetector, body: list[object]) -> Awaitable[object]:
    return handler_of(detector.methods, ClaimNodeId.METHOD)(body, 1.0)


def test_server_started_later_yields() -> None:
    async def scenario(consensus: Consensus, detector: DuplicateIdDetector) -> None:
        assert await claim(detector, [OWN, True, False, LATER]) is True
        assert consensus.is_active
        assert await claim(detector, [OWN, True, False, EARLIER]) is False
        assert not consensus.is_active
        assert detector.problem is not None
        assert "copy" in detector.problem

    run(scenario)


def test_server_with_a_leader_stays_even_if_started_later() -> None:
    async def scenario(consensus: Consensus, detector: DuplicateIdDetector) -> None:
        await consensus.bootstrap()
        await until(lambda: consensus.leader is not None)
        assert await claim(detector, [OWN, True, False, EARLIER]) is True
        # A server that has already yielded ranks lower.
        assert await claim(detector, [OWN, False, False, EARLIER]) is True
        assert consensus.is_active

    run(scenario)


def test_server_with_different_id_is_not_a_duplicate() -> None:
    async def scenario(consensus: Consensus, detector: DuplicateIdDetector) -> None:
        assert await claim(detector, ["other", True, True, EARLIER]) is None
        with pytest.raises(RpcError):
            await claim(detector, [OWN])
        assert consensus.is_active

    run(scenario)
