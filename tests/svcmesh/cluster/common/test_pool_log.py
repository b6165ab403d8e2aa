import logging
from typing import cast
from unittest.mock import Mock

from gossip.serf.events import PeerFound
from gossip.swim.effects import ReachChanged, StallNoticed
from gossip.types import Address, MemberName, Peer
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.common.pool_log import PoolLog


def test_stalls_are_logged_at_most_every_ten_seconds(caplog) -> None:
    log = PoolLog(logging.getLogger("agent"), role="member", own_name="n1")
    pool = cast(GossipPool, Mock(**{"gossip.stats": lambda: {"health_score": 1}}))
    for now in (5.0, 6.0, 14.9, 15.0):
        log.note(StallNoticed(0.5), pool, now=now)
    expected = (
        "this process did not run for 0.50 s: no member is suspected because of the stall "
        "(health score 1)"
    )
    assert caplog.messages == [expected] * 2


def test_quick_reconnect_at_startup_is_not_logged(caplog) -> None:
    caplog.set_level(logging.INFO)
    log = PoolLog(logging.getLogger("agent"), role="member", own_name="n1")
    # The pool cannot be queried while it starts.
    pool = cast(GossipPool, None)
    peer = Peer(MemberName("n2"), Address("10.0.0.2", 8301))
    for lost_s in (0.2, 31.0):
        log.note(PeerFound(peer, lost_s), pool, now=0.0)
    assert caplog.messages == ["reconnected to member: n2 10.0.0.2:8301 after 31 s"]


def test_being_cut_off_is_logged_when_it_begins_and_when_it_ends(caplog) -> None:
    caplog.set_level(logging.INFO)
    log = PoolLog(logging.getLogger("agent"), role="member", own_name="a")
    for silent, reached in [("cde", "ab"), ("cd", "ab"), ("", "")] * 2:
        log.note(ReachChanged(frozenset(silent), frozenset(reached)), None, now=0.0)
    assert [record.levelname for record in caplog.records] == ["WARNING", "INFO"] * 2
    assert caplog.messages[0].endswith("reached=1 silent=3")
