"""Failed members that are restored after a restart."""

from gossip.config import SerfConfig
from gossip.serf.events import Effect, Member, MemberReaped, MemberStatus
from gossip.serf.members import Members
from gossip.swim.extensions.history import History
from gossip.types import Address, Incarnation, LamportTime, MemberName
from gossip.wire.messages import LeaveIntent

SERF = SerfConfig()
N1, N2 = MemberName("n1"), MemberName("n2")


def failed(name: MemberName) -> Member:
    return Member(name, Address("127.0.0.1", 1), {}, MemberStatus.FAILED, Incarnation(1), b"")


def restored(*names: MemberName) -> tuple[Members, list[Effect]]:
    effects: list[Effect] = []
    members = Members(SERF, members_max=9, identity_tag="", history=History(), emit=effects.append)
    members.restore_failed([(failed(name), 10.0 + at) for at, name in enumerate(names)])
    return members, effects


def test_restored_members_keep_their_failure_times_until_reaped() -> None:
    members, effects = restored(N1, N2)
    assert members.failed() == [(failed(N1), 10.0), (failed(N2), 11.0)]
    assert effects == []
    members.reap(now=10.5 + SERF.reconnect_timeout_s)
    assert effects == [MemberReaped(failed(N1))]


def test_restored_member_unknown_to_the_first_peer_is_reaped() -> None:
    members, effects = restored(N1, N2)
    members.confirm_restored({N2: LamportTime(3)})
    assert effects == [MemberReaped(failed(N1))]
    # Only the first peer counts, since later ones may have joined after the failure.
    members.confirm_restored({})
    assert [member.name for member, _ in members.failed()] == [N2]


def test_force_leave_marks_a_restored_member_left() -> None:
    members, _ = restored(N1)
    assert members.handle_leave_intent(LeaveIntent(LamportTime(1), N1), now=20.0)
    assert (members.failed_count, members.left_names) == (0, (N1,))
