"""Conditions under which a server bootstraps a Raft cluster."""

import asyncio
from collections.abc import Sequence

import pytest

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.net.rpc import RpcPool
from svcmesh.raft.types import ServerId
from svcmesh.store.log.disk import MemoryDisk
from svcmesh.store.server.cluster import NO_PART, RaftCluster
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.transport import PeerTransport
from svcmesh.store.state import StoreState
from tests.patience import until

OWN = ServerId("own")


def known(server: str, *, expects: int) -> KnownServer:
    return KnownServer(server, server, ("127.0.0.9", 1), expects, ServerLiveness.ALIVE)


async def leads_after_a_look(expects: int, servers: Sequence[KnownServer]) -> bool:
    store, pool = StoreState(), RpcPool()
    transport = PeerTransport(OWN, pool, lambda _: None)
    consensus = Consensus(OWN, store, MemoryDisk(), transport)
    try:
        await RaftCluster(consensus, store, pool, lambda: servers, expects=expects).look()
        if not consensus.has_state:
            return False
        # The server must persist its own vote first.
        await until(lambda: consensus.is_leader)
        return True
    finally:
        await consensus.close()
        await pool.close()


def test_a_server_in_dev_leads_at_once_though_its_tags_do_not_say_that_it_founds() -> None:
    assert asyncio.run(leads_after_a_look(1, [known("own", expects=0)]))


@pytest.mark.parametrize(
    ("expects", "servers"),
    [
        (0, [known("own", expects=0)]),
        (3, [known("own", expects=3)]),
        # Another server sorts first and bootstraps.
        (2, [known("own", expects=2), known("a", expects=2)]),
        # An unreachable server may already have Raft state.
        (2, [known("own", expects=2), known("z", expects=2)]),
    ],
)
def test_who_is_not_to_found_a_group_waits(expects: int, servers: list[KnownServer]) -> None:
    assert not asyncio.run(leads_after_a_look(expects, servers))


def test_a_server_that_takes_no_part_does_not_speak_of_a_lost_majority() -> None:
    """The advice for lost quorum is `raft recover`, which would split a healthy cluster."""

    async def main() -> list[str]:
        store, pool = StoreState(), RpcPool()
        consensus = Consensus(OWN, store, MemoryDisk(), PeerTransport(OWN, pool, lambda _: None))
        group = RaftCluster(consensus, store, pool, list, expects=3)
        await consensus.close()
        await pool.close()
        return group.problems

    assert asyncio.run(main()) == [NO_PART]
