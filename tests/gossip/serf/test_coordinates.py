"""Listing the members whose coordinates changed, without scanning all of them."""

from random import Random

from gossip.serf.coordinates import Coordinates
from gossip.serf.vivaldi import Vivaldi
from gossip.types import MemberName
from gossip.wire.serf_values import encode_coordinate


def test_updates_list_only_members_that_acked_since_the_cursor() -> None:
    coordinates = Coordinates(rng=Random(1), emit=lambda _: None)

    def answers(*names: str) -> None:
        for name in names:
            where = encode_coordinate(Vivaldi(rng=Random(2)).coordinate)
            coordinates.handle_ack(MemberName(name), where, 0.001)

    answers("a", "b", "c")
    seen, moved = coordinates.updates_since(0)
    assert sorted(moved) == ["a", "b", "c"]
    assert coordinates.updates_since(seen) == (seen, [])
    answers("a", "d")
    assert sorted(coordinates.updates_since(seen)[1]) == ["a", "d"]
    cursor_before_restart = 1000
    assert sorted(coordinates.updates_since(cursor_before_restart)[1]) == ["a", "b", "c", "d"]
