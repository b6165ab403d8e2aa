"""Log lines for Raft leader and membership changes."""

import pytest

from svcmesh.raft.effects import Role, RoleChanged
from svcmesh.raft.types import Membership, ServerId, Term
from svcmesh.store.server.cluster_log import ClusterLogger

ONE, TWO, THREE = (ServerId(f"id-{n}") for n in range(1, 4))
NAMES = {ONE: "n1", TWO: "n2"}


def name_of(server: ServerId) -> str:
    return NAMES.get(server, server)


def role(role: Role, term: int, leader: ServerId | None) -> RoleChanged:
    return RoleChanged(role, Term(term), leader)


def test_each_leader_change_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", logger="raft")
    log = ClusterLogger(ONE, Membership((ONE, TWO)), name_of)
    for change in (
        role(Role.FOLLOWER, 0, None),
        role(Role.PRE_CANDIDATE, 1, None),
        role(Role.FOLLOWER, 2, TWO),
        role(Role.PRE_CANDIDATE, 2, None),
        role(Role.CANDIDATE, 3, None),
        role(Role.LEADER, 3, ONE),
        role(Role.FOLLOWER, 4, None),
        role(Role.FOLLOWER, 4, THREE),
    ):
        log.log_role_change(change)
    assert caplog.messages == [
        "n2 is now the leader: term=2",
        "no cluster leader, KV and lock requests must wait: term=2",
        "this server is now the leader: term=3",
        "no cluster leader, KV and lock requests must wait: term=4",
        "id-3 is now the leader: term=4",
    ]


def test_membership_changes_are_logged_by_server_name(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("INFO", logger="raft")
    log = ClusterLogger(ONE, Membership((ONE,)), name_of)
    for members in (
        Membership((ONE,), (TWO,)),
        Membership((ONE, TWO)),
        Membership((ONE, TWO)),
        Membership((TWO,), (THREE,)),
    ):
        log.log_membership(members)
    assert caplog.messages == [
        "n2 is a non-voter until it catches up: voters=n1",
        "n2 is now a voter: voters=n1,n2",
        "id-3 is a non-voter until it catches up; n1 was removed from the Raft cluster: voters=n2",
    ]
