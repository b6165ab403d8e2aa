"""Memberships: their quorum, and the limits on their stored form."""

import msgpack
import pytest

from svcmesh.errors import DecodeError
from svcmesh.raft.types import SERVERS_MAX, Membership

IDS = [f"s{number:02}" for number in range(SERVERS_MAX + 1)]


def test_quorum_is_the_smallest_majority_of_the_voters():
    quorums = [Membership.of(set(IDS[:count]), set(IDS[:9])).quorum for count in range(1, 6)]
    assert quorums == [1, 2, 2, 3, 3]


def test_largest_membership_can_be_stored():
    members = Membership.of(set(IDS[:3]), set(IDS[3:SERVERS_MAX]))
    assert Membership.decode_untrusted(members.encode()) == members


@pytest.mark.parametrize("fields", [[[], ["a"]], [IDS[:3], IDS[3:]], [[""], []], [["a"]]])
def test_membership_without_voters_or_with_too_many_servers_is_rejected(fields):
    with pytest.raises(DecodeError):
        Membership.decode_untrusted(msgpack.packb(fields))
