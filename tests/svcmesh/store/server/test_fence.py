"""The conditions that begin and end the fence after a recovery."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from svcmesh.cluster.common.tags import StoreTag
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.net.rpc import RpcRefusedError
from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.raft.types import Membership
from svcmesh.store.log.disk import MemoryDisk
from svcmesh.store.server.fence import RecoveryFence
from svcmesh.store.server.status import RaftStatus
from svcmesh.store.server.transport import PeerTransport
from svcmesh.store.state.machine import StoreState
from tests.support.builders import new_consensus, new_peer_discovery
from tests.support.patience import until
from tests.svcmesh.store.server.group import QUICK

ALIVE, FAILED, LEFT = ServerLiveness

OLD = ClusterMeta("old", 1, ("oldest",))
OWN = ClusterMeta("own", 1, ("oldest", "old"))
SUCCESSOR = OWN.succeeded_by("successor", version=1)
RIVAL = OLD.succeeded_by("rival", version=1)
UNRELATED = ClusterMeta("unrelated", 1)


def known(node_id, cluster, presence=ALIVE):
    tag = StoreTag(1, cluster.cluster_id, cluster.predecessors)
    return KnownServer(node_id, f"node-{node_id}", (node_id, 8300), 0, presence, store=tag)


class Server:
    """The leader `a` of the cluster `OWN`. It also acts as the RPC pool that reaches the others."""

    def __init__(self):
        transport = PeerTransport("a", self, lambda _: None)
        self.consensus = new_consensus("a", StoreState(), MemoryDisk(), transport, config=QUICK)
        self._discovery = new_peer_discovery(self.consensus, self, list)
        self.fence = RecoveryFence(self.consensus, self, self._discovery)
        self._reply = None

    async def set_non_voters(self, *node_ids):
        raft = self.consensus.raft
        await until(lambda: self.consensus.is_leader and raft.log.commit == raft.log.last_index)
        assert self.consensus.change_members(Membership.of({"a"}, set(node_ids))) is None
        await self._discovery.save_addresses([known(one, OWN) for one in ("a", *node_ids)])

    async def is_fenced_after(self, *servers, reply):
        """Show `servers` in gossip. `reply` is the node ID and cluster in their status, or None."""
        self._reply = reply
        await self.fence.update(servers)
        return self.consensus.is_fenced

    async def call(self, *_, **__):
        if self._reply is None:
            raise RpcRefusedError("the certificate is not a server's")
        node_id, cluster = self._reply
        return RaftStatus(
            id=node_id,
            has_state=True,
            term=1,
            leader=node_id,
            last_index=1,
            last_term=1,
            applied=1,
            cluster_meta=cluster.encode(),
            has_peers_file=False,
            peers=[],
        )


@asynccontextmanager
async def server_with_member_b():
    server = Server()
    try:
        await server.consensus.bootstrap(OWN)
        await server.set_non_voters("b")
        yield server
    finally:
        await server.consensus.close()


@pytest.mark.parametrize(
    ("node_id", "cluster", "is_b_removed", "is_fenced"),
    [
        ("b", SUCCESSOR, False, True),
        ("b", SUCCESSOR, True, False),
        ("copy", SUCCESSOR, False, False),
        ("a", SUCCESSOR, False, False),
        ("b", RIVAL, True, True),
        ("b", RIVAL, False, False),
        ("copy", RIVAL, True, False),
        ("b", OWN, True, False),
        ("b", OLD, True, False),
        ("b", UNRELATED, True, False),
    ],
)
def test_only_the_recovery_of_a_member_fences(node_id, cluster, is_b_removed, is_fenced):
    async def main():
        async with server_with_member_b() as server:
            if is_b_removed:
                await server.set_non_voters()
            return await server.is_fenced_after(known(node_id, cluster), reply=(node_id, cluster))

    assert asyncio.run(main()) is is_fenced


def test_former_member_is_forgotten_once_the_cluster_has_had_another():
    async def main():
        async with server_with_member_b() as server:
            for non_voters in (), ("c",), ():
                await server.set_non_voters(*non_voters)
            return await server.is_fenced_after(known("b", RIVAL), reply=("b", RIVAL))

    assert not asyncio.run(main())


@pytest.mark.parametrize(
    ("presence", "reply"),
    [(ALIVE, None), (ALIVE, ("copy", SUCCESSOR)), (ALIVE, ("b", OWN)), (FAILED, ("b", SUCCESSOR))],
)
def test_tag_fences_only_if_a_live_server_confirms_it(presence, reply):
    async def main():
        async with server_with_member_b() as server:
            return await server.is_fenced_after(known("b", SUCCESSOR, presence), reply=reply)

    assert not asyncio.run(main())


@pytest.mark.parametrize(
    "ending",
    [
        [known("b", SUCCESSOR, LEFT)],
        [known("b", ClusterMeta())],
        [known("b", SUCCESSOR, FAILED), known("b", OWN)],
    ],
    ids=["left", "emptied", "the original of a copy runs"],
)
def test_fence_outlasts_a_failure_and_leaves_the_server_able_to_lead(ending):
    async def main():
        async with server_with_member_b() as server:
            assert await server.is_fenced_after(known("b", SUCCESSOR), reply=("b", SUCCESSOR))
            assert not server.consensus.is_leader
            assert await server.is_fenced_after(known("b", SUCCESSOR, FAILED), reply=None)
            assert server.fence.recovered_names == ["node-b"]

            assert not await server.is_fenced_after(*ending, reply=None)
            await until(lambda: server.consensus.is_leader)

    asyncio.run(main())
