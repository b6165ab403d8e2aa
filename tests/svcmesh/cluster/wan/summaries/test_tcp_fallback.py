"""Service summaries converge over TCP where datagrams are lost."""

from collections.abc import Callable, Iterable
from random import Random

import pytest

from svcmesh.cluster.wan.summaries.machine import Peer, Send, Summaries
from tests.svcmesh.cluster.wan.summaries.servers import WALL_MS, Counts

PEERS = [Peer("a.dc1", "dc1", "a"), Peer("b.dc2", "dc2", "b")]
Drops = Callable[[Send], bool]


class Pair:
    """Two datacenters of one server each. Datagrams for which `drops` is true are lost."""

    def __init__(self, drops: Drops) -> None:
        self.now, self.drops, self.streams = 0.0, drops, 0
        self.servers: dict[str, Summaries] = {}
        for peer in PEERS:
            counts = Counts(**{f"service-{n}": 1 for n in range(20)})
            server = Summaries(peer, counts, is_ready=lambda: True, now=0.0, rng=Random(1))
            server.set_peers(PEERS, ["dc1", "dc2"], now=0.0)
            self.servers[peer.name] = server

    def run(self, duration_s: int) -> None:
        for _ in range(4 * duration_s):
            self.now += 0.25
            for server in self.servers.values():
                self._carry(server.handle_timer(now=self.now, wall_ms=WALL_MS), can_reply=False)

    def _carry(self, sends: Iterable[Send], *, can_reply: bool) -> None:
        for send in sends:
            by_stream = send.by_stream or (can_reply and send.is_reply)
            self.streams += by_stream
            if by_stream or not self.drops(send):
                replies = self.servers[send.to].handle_message_untrusted(
                    send.payload, now=self.now, by_stream=by_stream
                )
                self._carry(replies, can_reply=by_stream)


@pytest.mark.parametrize(
    "drops",
    [lambda _: True, lambda send: send.to == "a.dc1", lambda send: len(send.payload) > 200],
    ids=["all", "one direction", "large"],
)
def test_summaries_converge_although_datagrams_are_lost(drops: Drops) -> None:
    pair = Pair(drops)
    pair.run(20)
    assert len(list(pair.servers["a.dc1"].entries("dc2"))) == 20
    assert len(list(pair.servers["b.dc2"].entries("dc1"))) == 20


def test_healthy_network_uses_no_connections() -> None:
    pair = Pair(lambda _: True)
    pair.run(20)
    pair.drops = lambda _: False
    pair.run(3)
    pair.streams = 0
    pair.run(60)
    assert pair.streams == 0
