"""A name conflict is reported for as long as both agents exist."""

from gossip.swim.effects import NameConflict
from gossip.types import Address, MemberName
from gossip.wire.messages import Alive
from svcmesh.cluster.lan.conflicts import SILENT_S, NameClaims

HERE, THERE = Address("10.0.0.1", 8301), Address("10.0.0.2", 8301)


def test_conflict_ends_when_not_repeated_or_when_the_member_moved() -> None:
    claims = NameClaims()
    claimant = Alive(1, MemberName("n1"), THERE.packed, THERE.port, b"", b"")
    claims.note(NameConflict(MemberName("n1"), HERE, claimant), now=0.0, now_utc=5.0)
    (claim,) = claims.current(now=1.0, place_of=lambda _: HERE)
    assert (claim.holder, claim.claimant, claim.since_utc) == (HERE, THERE, 5.0)
    assert not claims.current(now=SILENT_S, place_of=lambda _: HERE)
    assert not claims.current(now=1.0, place_of=lambda _: THERE)
