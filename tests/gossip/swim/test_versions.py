"""Version compatibility checks for push/pull merges (gossip protocol, section 7)."""

import pytest

from gossip.swim.versions import merge_obstacle, own_vsn
from tests.gossip.machines import node

SERF = bytes((1, 5, 2, 2, 5, 5))
CONSUL = bytes((1, 5, 2, 2, 5, 4))
ALIVE, SUSPECT, DEAD = 0, 1, 2


def test_own_vsn_matches_serf_and_consul() -> None:
    assert own_vsn(5) == SERF
    assert own_vsn(4) == CONSUL


@pytest.mark.parametrize(
    ("vsn", "state", "refused"),
    [
        (SERF, ALIVE, False),
        (CONSUL, ALIVE, False),
        (b"", ALIVE, True),
        (b"", DEAD, True),
        (b"", SUSPECT, True),
        (bytes((3, 5, 3, 2, 5, 5)), ALIVE, True),  # its pmin is above what we speak
        (bytes((1, 1, 1, 2, 5, 5)), ALIVE, True),  # its pmax is below what we speak
        (bytes((1, 1, 1, 2, 5, 5)), DEAD, False),  # a dead member's range is ignored
        (bytes((1, 5, 6, 2, 5, 5)), DEAD, True),  # but its current version must be supported
        (bytes((1, 5, 2, 2, 4, 4)), ALIVE, True),  # its dmax is below our dcur
        (bytes((1, 5, 2, 2, 5, 6)), DEAD, True),
    ],
)
def test_merge_requires_mutually_supported_versions(vsn: bytes, state: int, refused: bool) -> None:
    obstacle = merge_obstacle([node(1, vsn=SERF)], [node(2, vsn=CONSUL), node(3, 1, state, vsn)])
    assert (obstacle is not None) == refused
