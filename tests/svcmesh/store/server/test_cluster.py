"""Conditions under which a server bootstraps a Raft cluster."""

import asyncio
from collections.abc import Sequence

import pytest

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.raft.types import ServerId
from svcmesh.store.log.disk import MemoryDisk
from svcmesh.store.server.cluster import SUSPENDED
from svcmesh.store.server.transport import PeerTransport
from svcmesh.store.state.machine import StoreState
from tests.support.builders import new_consensus, new_raft_cluster, new_rpc_pool
from tests.support.patience import until

OWN = ServerId("own")


def known(server: str, *, expects: int) -> KnownServer:
    return KnownServer(server, server, ("127.0.0.9", 1), expects, ServerLiveness.ALIVE)


async def is_leader_after_reconcile(expects: int, servers: Sequence[KnownServer]) -> bool:
    store, pool = StoreState(), new_rpc_pool()
    transport = PeerTransport(OWN, pool, lambda _: None)
    consensus = new_consensus(OWN, store, MemoryDisk(), transport)
    try:
        await new_raft_cluster(consensus, store, pool, lambda: servers, expects=expects).reconcile()
        if not consensus.has_state:
            return False
        # The server must persist its own vote first.
        await until(lambda: consensus.is_leader)
        return True
    finally:
        await consensus.close()
        await pool.close()


def test_dev_server_bootstraps_without_bootstrap_expect_tag() -> None:
    assert asyncio.run(is_leader_after_reconcile(1, [known("own", expects=0)]))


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
def test_server_waits_if_bootstrap_conditions_are_not_met(
    expects: int, servers: list[KnownServer]
) -> None:
    assert not asyncio.run(is_leader_after_reconcile(expects, servers))


def test_suspended_server_does_not_report_lost_quorum() -> None:
    """The advice for lost quorum is `raft recover`, which would split a healthy cluster."""

    async def main() -> list[str]:
        store, pool = StoreState(), new_rpc_pool()
        consensus = new_consensus(
            OWN, store, MemoryDisk(), PeerTransport(OWN, pool, lambda _: None)
        )
        cluster = new_raft_cluster(consensus, store, pool, list, expects=3)
        await consensus.close()
        await pool.close()
        return cluster.problems

    assert asyncio.run(main()) == [SUSPENDED]
