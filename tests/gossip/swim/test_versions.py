"""Version compatibility checks for push/pull merges (gossip protocol, section 7)."""

from itertools import product

import pytest

from gossip.swim.versions import are_compatible, is_wellformed, merge_obstacle, own_vsn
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


@pytest.mark.parametrize("at", [0, 3], ids=["protocol", "delegate"])
def test_members_are_compatible_only_if_they_support_each_others_version(at: int) -> None:
    def vsn(*triple: int) -> bytes:
        return SERF[:at] + bytes(triple) + SERF[at + 3 :]

    own = vsn(2, 4, 3)
    for low, high, current in product(range(1, 6), repeat=3):
        remote, is_mutual = vsn(low, high, current), low <= 3 <= high and 2 <= current <= 4
        assert are_compatible(own, remote) is is_mutual
        obstacle = merge_obstacle([node(1, vsn=own)], [node(2, vsn=remote)])
        assert (obstacle is None) is (is_mutual and low <= current <= high)


def test_member_may_support_a_single_version() -> None:
    assert is_wellformed(bytes((2, 2, 2, 2, 5, 5)))


def test_range_of_a_member_without_a_delegate_version_still_applies() -> None:
    assert merge_obstacle([], [node(1, vsn=SERF[:5])]) is not None


@pytest.mark.parametrize(
    ("vsn", "text"),
    [
        (bytes((1, 5, 6, 2, 5, 5)), "'m2' speaks protocol 6"),
        (bytes((1, 5, 1, 2, 5, 6)), "'m2' speaks delegate 6"),
        (bytes((1, 5, 5, 2, 5, 6)), "'m2' speaks delegate 6"),
    ],
)
def test_rejection_names_the_member_and_its_unsupported_version(vsn: bytes, text: str) -> None:
    assert text in merge_obstacle([node(1, vsn=SERF)], [node(2, 1, DEAD, vsn)])
