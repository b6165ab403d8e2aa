"""Rules for bootstrapping a Raft cluster and for adding and removing servers."""

import pytest

from svcmesh.cluster.lan.servers import ServerLiveness
from svcmesh.raft.cluster_meta import NO_CLUSTER_META, ClusterId, ClusterMeta
from svcmesh.raft.types import SERVERS_MAX, LogIndex, Membership, ServerId
from svcmesh.store.server.membership_rules import (
    AutopilotSettings,
    Candidate,
    lag_of,
    next_cluster_meta,
    next_members,
    should_bootstrap,
)

A, B, C, D, E = (ServerId(name) for name in "abcde")
ALIVE, FAILED, LEFT = ServerLiveness.ALIVE, ServerLiveness.FAILED, ServerLiveness.LEFT


def after(
    voters: set[ServerId],
    presence: dict[ServerId, ServerLiveness],
    *,
    learners: set[ServerId] | None = None,
    stable_s: float = 60.0,
    lag: int | None = 0,
    settings: AutopilotSettings | None = None,
    is_forming: bool = False,
    outsiders: set[ServerId] | None = None,
    blank: set[ServerId] | None = None,
    voteless: set[ServerId] | None = None,
) -> Membership | None:
    """Return the next membership, with `a` as the leader."""
    return next_members(
        Membership.of(voters, learners),
        A,
        presence,
        dict.fromkeys(presence, stable_s),
        dict.fromkeys(presence, lag),
        settings or AutopilotSettings(),
        is_forming=is_forming,
        outsiders=outsiders or (),
        blank=blank or (),
        voteless=voteless or (),
    )


@pytest.mark.parametrize(
    ("own", "expects", "others", "founds"),
    [
        (A, 1, [], True),
        (A, 0, [], False),
        (B, 3, [Candidate("n2", A, 3)], False),
        (B, 3, [Candidate("n2", A, 3), Candidate("n3", C, 3)], True),
        (B, 3, [Candidate("n0", C, 3), Candidate("n3", A, 3)], False),
        (B, 3, [Candidate("n1", A, 3), Candidate("n3", C, 3)], False),
        (B, 3, [Candidate("n2", A, 3), Candidate("n3", C, 0)], False),
    ],
)
def test_first_server_by_name_bootstraps_once_enough_are_alive(
    own: ServerId, expects: int, others: list[Candidate], founds: bool
) -> None:
    assert should_bootstrap(own, expects, [Candidate("n1", own, expects), *others]) is founds


def test_new_server_is_added_as_learner() -> None:
    assert after({A}, {A: ALIVE, B: ALIVE, C: FAILED}) == Membership.of({A}, {B})


def test_learner_is_promoted_when_stable_and_caught_up() -> None:
    both = {A: ALIVE, B: ALIVE}
    promoted = Membership.of({A, B})
    assert after({A}, both, learners={B}) == promoted
    assert after({A}, both, learners={B}, stable_s=9.9) is None
    assert after({A}, both, learners={B}, stable_s=0.0, is_forming=True) == promoted
    assert after({A}, both, learners={B}, lag=251) is None
    assert after({A}, both, learners={B}, lag=None, is_forming=True) is None


def test_voter_without_state_is_demoted_and_outsider_is_excluded() -> None:
    alive = {A: ALIVE, B: ALIVE, C: ALIVE}
    assert after({A, B, C}, alive, blank={B}) == Membership.of({A, C}, {B})
    assert after({A, B}, alive, outsiders={C}) is None
    assert after({A}, alive, learners={B}, outsiders={B, C}) == Membership.of({A})


def test_departing_voters_are_demoted_and_stay_learners() -> None:
    alive = {A: ALIVE, B: ALIVE, C: ALIVE}
    assert after({A, B, C}, alive, voteless={B, C}) == Membership.of({A, C}, {B})
    assert after({A, C}, alive, learners={B}, voteless={B, C}) == Membership.of({A}, {B, C})
    assert after({A}, alive, learners={B, C}, voteless={B, C}) is None


G, H = ClusterId("g"), ClusterId("h")


def test_cluster_id_and_version_advance_when_all_servers_support_them() -> None:
    assert next_cluster_meta(NO_CLUSTER_META, [1, 0, 1], G) is None
    named = next_cluster_meta(NO_CLUSTER_META, [1, 1, 1], G)
    assert named == ClusterMeta(G, 0)
    assert next_cluster_meta(named, [1, 1], H) == ClusterMeta(G, 1)
    assert next_cluster_meta(ClusterMeta(G, 1), [3, 2], H) == ClusterMeta(G, 2)
    # The cluster version never decreases.
    assert next_cluster_meta(ClusterMeta(G, 2), [3, 1], H) is None


def test_left_and_unknown_servers_are_removed() -> None:
    assert after({A, B, C}, {A: ALIVE, B: LEFT, C: ALIVE}) == Membership.of({A, C})
    assert after({A, B}, {A: ALIVE}) == Membership.of({A})
    assert after({A}, {A: LEFT}) is None


def test_failed_voter_is_removed_only_if_few_have_failed() -> None:
    five = {A: ALIVE, B: FAILED, C: ALIVE, D: ALIVE, E: ALIVE}
    assert after({A, B, C, D, E}, five) == Membership.of({A, C, D, E})
    assert after({A, B, C, D, E}, {**five, C: FAILED}) is None
    assert after({A, B, C}, {A: ALIVE, B: FAILED, C: ALIVE}) is None


def test_autopilot_settings_can_prevent_removal_of_failed_voter() -> None:
    five = {A: ALIVE, B: FAILED, C: ALIVE, D: ALIVE, E: ALIVE}
    for settings in (
        AutopilotSettings(cleanup_dead_servers=False),
        AutopilotSettings(min_quorum=5),
    ):
        assert after({A, B, C, D, E}, five, settings=settings) is None


def test_failed_learner_is_removed_even_if_failed_voter_must_stay() -> None:
    found = after({A, B, C}, {A: ALIVE, B: FAILED, C: ALIVE, D: FAILED}, learners={D})
    assert found == Membership.of({A, B, C})


def test_lag() -> None:
    assert lag_of(None, LogIndex(5)) is None
    assert (lag_of(LogIndex(3), LogIndex(5)), lag_of(LogIndex(6), LogIndex(5))) == (2, 0)


def test_no_server_is_added_beyond_the_size_that_raft_can_decode() -> None:
    voters = {A, *(ServerId(f"s{number}") for number in range(SERVERS_MAX - 2))}
    presence = dict.fromkeys({*voters, B, C}, ALIVE)
    full = after(voters, presence)
    assert full is not None
    assert Membership.decode_untrusted(full.encode()).learners == (B,)
    assert after(voters, presence, learners={B}, lag=None) is None
