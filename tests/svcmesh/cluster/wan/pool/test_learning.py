"""A server that starts learns the known datacenters from the other local servers."""

import asyncio

import pytest

from gossip.types import Address, MemberName, Peer
from svcmesh.cluster.wan.pool.learning import DatacenterLearner, ListWanPeers, WanPeers
from svcmesh.errors import DecodeError
from svcmesh.net.rpc import RpcRefusedError
from tests.gossip.machines import Bench, address, dead, name
from tests.support.virtual import in_virtual_time

KNOWS = WanPeers([("b.dc2", "10.2.0.1", 8302)], is_complete=True, has_seen_others=True)
IS_NEW = WanPeers([], is_complete=False)


class NewServer:
    """Each other server is a response, or None if it is down."""

    def __init__(self, *others: WanPeers | None) -> None:
        self.others = [*others]
        self.peers: set[Peer] = set()
        self.learner = DatacenterLearner(
            self,
            others=lambda: [("host", port) for port in range(len(self.others))],
            add_peers=self.peers.update,
            add_claims=lambda _: None,
        )
        self.task = asyncio.create_task(self.learner.run())

    async def call(self, to: tuple[str, int], request: object, *, timeout_s: float) -> object:
        other = self.others[to[1]]
        if other is None:
            raise RpcRefusedError("refused")
        return other


@in_virtual_time
@pytest.mark.parametrize(
    ("others", "has_learned"),
    [((KNOWS, None), True), ((IS_NEW, IS_NEW), True), ((IS_NEW, None), False), ((), False)],
)
async def test_one_complete_list_or_a_response_from_every_server_is_needed(
    others: tuple[WanPeers | None, ...], has_learned: bool
) -> None:
    server = NewServer(*others)
    await asyncio.sleep(10)
    assert server.learner.has_learned is has_learned
    server.others.append(KNOWS)
    server.learner.note_lan_change()
    await server.task
    assert server.learner.has_seen_others is bool(server.peers)
    peer = Peer(MemberName("b.dc2"), Address("10.2.0.1", 8302))
    assert server.peers == (set() if others == (IS_NEW, IS_NEW) else {peer})


def test_peer_without_an_ip_address_is_rejected() -> None:
    with pytest.raises(DecodeError):
        ListWanPeers.response_untrusted([[["b.dc2", "host.example", 8302]], True])


def test_learned_peer_is_remembered_unless_gossip_knows_that_it_left() -> None:
    bench = Bench(members=1)
    bench.receive(dead(name(1), 1, "m1"))
    peers = [Peer(name(number), address(number)) for number in (1, 2)]
    bench.machine.add_known_peers(peers, now=bench.now)
    assert bench.machine.peers() == peers[1:]
