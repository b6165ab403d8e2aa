"""Failed members that are restored after a restart."""

from gossip.config import SerfConfig
from gossip.serf.events import Effect, Member, MemberReaped, MemberStatus
from gossip.serf.members import Members
from gossip.swim.history import History
from gossip.types import Address, Incarnation, LamportTime, MemberName
from gossip.wire.messages import LeaveIntent

SERF = SerfConfig()
N1, N2 = MemberName("n1"), MemberName("n2")


def failed(name: MemberName) -> Member:
    return Member(name, Address("127.0.0.1", 1), {}, MemberStatus.FAILED, Incarnation(1), b"")


def recalled(*names: MemberName) -> tuple[Members, list[Effect]]:
    effects: list[Effect] = []
    members = Members(SERF, members_max=9, history=History(), emit=effects.append)
    members.recall([(failed(name), 10.0 + at) for at, name in enumerate(names)])
    return members, effects


def test_they_are_failed_since_then_until_they_are_reaped() -> None:
    members, effects = recalled(N1, N2)
    assert members.failed() == [(failed(N1), 10.0), (failed(N2), 11.0)]
    assert effects == []
    members.reap(now=10.5 + SERF.reconnect_timeout_s)
    assert effects == [MemberReaped(failed(N1))]


def test_a_peer_that_does_not_know_one_has_seen_it_go() -> None:
    members, effects = recalled(N1, N2)
    members.confirm_recalled({N2: LamportTime(3)})
    assert effects == [MemberReaped(failed(N1))]
    # Only the first peer counts, since later ones may have joined after the failure.
    members.confirm_recalled({})
    assert [member.name for member, _ in members.failed()] == [N2]


def test_an_operator_can_have_one_listed_as_left() -> None:
    members, _ = recalled(N1)
    assert members.handle_leave_intent(LeaveIntent(LamportTime(1), N1), now=20.0)
    assert (members.failed_count, members.left_names) == (0, (N1,))
