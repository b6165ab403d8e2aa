"""Mutation tests: the simulation must detect the removal of each Raft safeguard.

Random simulations detect the first two within 300 seeds. Each of the others has its own scenario.
"""

from random import Random

import pytest

from svcmesh.raft.cluster_meta import ClusterHeader
from svcmesh.raft.config import RaftConfig
from svcmesh.raft.effects import Committed, Effect, Role, Save
from svcmesh.raft.leader import ConfirmedRead, LeaderState
from svcmesh.raft.machine import Raft
from svcmesh.raft.messages import AppendReply, VoteReply, VoteRequest
from svcmesh.raft.types import (
    EntryKind,
    HardState,
    LogEntry,
    LogIndex,
    Membership,
    ReadId,
    ServerId,
    SnapshotMeta,
    Term,
)
from tests.svcmesh.raft.checkers import SafetyChecker
from tests.svcmesh.raft.cluster import SimCluster
from tests.svcmesh.raft.lifecycles import (
    away_while_it_is_named,
    first_server_founds_again,
    newcomer_stops_halfway,
    voter_without_its_disk,
)
from tests.svcmesh.raft.servers import SimServer
from tests.svcmesh.raft.storm import storm

SEEDS = range(300)


def found_in_storms(*, first_seed: int = 0) -> bool:
    """Return True if any seed produces a safety violation.

    To save time, pass a seed that is known to produce one as `first_seed`.
    """
    for seed in (*SEEDS[first_seed:], *SEEDS[:first_seed]):
        for size in (3, 5):
            try:
                storm(seed, size=size)
            except AssertionError:
                return True
    return False


def test_skipping_fsync_violates_safety(monkeypatch: pytest.MonkeyPatch) -> None:
    begin = SimServer._begin_save

    def begin_unsynced(self: SimServer, save: Save) -> None:
        # Acknowledge immediately. The write reaches the disk later or never.
        begin(self, save)
        self._act(self.machine.handle_saved(save.token, now=self.now))

    monkeypatch.setattr(SimServer, "_begin_save", begin_unsynced)
    assert found_in_storms(first_seed=14)


def test_forgetting_the_vote_violates_safety(monkeypatch: pytest.MonkeyPatch) -> None:
    handle = Raft._handle_vote_request

    def forgetful(self: Raft, sender: ServerId, ask: VoteRequest, *, now: float) -> None:
        self._voted_for = None
        handle(self, sender, ask, now=now)

    monkeypatch.setattr(Raft, "_handle_vote_request", forgetful)
    assert found_in_storms()


def test_without_pre_vote_rejoining_server_deposes_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stand = Raft._stand

    def at_once(self: Raft, *, is_pre: bool, now: float, is_transfer: bool = False) -> None:
        stand(self, is_pre=False, now=now, is_transfer=is_transfer)

    monkeypatch.setattr(Raft, "_stand", at_once)
    cluster = SimCluster(2, 3, observer=SafetyChecker())
    cluster.run_until(lambda: bool(cluster.leaders), within_s=5.0)
    term = cluster.leader().machine.term
    alone = next(s for s in cluster.running if s not in cluster.leaders)
    cluster.split({alone.id})
    cluster.run(30.0)
    cluster.heal()
    cluster.run(5.0)
    assert cluster.leader().machine.term > term


def test_read_without_heartbeat_round_is_stale(monkeypatch: pytest.MonkeyPatch) -> None:
    def at_once(
        self: LeaderState, requester: ServerId, id_: ReadId, *, by_lease: bool, now: float
    ) -> list[ConfirmedRead]:
        return [(requester, id_, self._log.commit)]

    monkeypatch.setattr(LeaderState, "read", at_once)
    assert is_stale_after_a_pause()
    assert is_stale_in_minority(by_lease=False)


def test_read_with_heartbeat_round_is_not_stale() -> None:
    assert not is_stale_after_a_pause()
    assert not is_stale_in_minority(by_lease=False)


def test_follower_read_is_stale_if_lease_never_expires(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(LeaderState, "lease_ends_at", lambda _, now: now + 1.0)
    assert is_stale_in_minority(by_lease=True)


def test_follower_read_is_not_stale_with_expiring_lease() -> None:
    assert not is_stale_in_minority(by_lease=True)


def is_stale_in_minority(*, by_lease: bool) -> bool:
    """Return True if a follower partitioned together with its leader reads a stale value."""
    cluster = SimCluster(8, 5, observer=SafetyChecker())
    cluster.run_until(lambda: bool(cluster.leaders), within_s=5.0)
    cluster.run(0.5)
    old = cluster.leader()
    follower = next(s for s in cluster.running if s is not old)
    cluster.split({old.id, follower.id})
    # Disable check-quorum, so that the old leader does not step down.
    old_quorum = LeaderState.has_lost_quorum
    LeaderState.has_lost_quorum = lambda _, __: False
    try:
        cluster.run_until(lambda: cluster.leader() is not old, within_s=5.0)
        cluster.run(0.5)
        assert cluster.leader().propose(("put", "k", 1), lambda _: None)
        cluster.run(0.5)
        assert cluster.leader().state == {"k": 1}
        answers: list[int] = []

        def answer(is_ok: bool) -> None:
            if is_ok:
                answers.append(follower.state.get("k", 0))

        assert follower.read(answer, by_lease=by_lease)
        cluster.run(1.0)
        return answers == [0]
    finally:
        LeaderState.has_lost_quorum = old_quorum


def is_stale_after_a_pause() -> bool:
    """Return True if a leader that was paused and replaced serves a stale read."""
    cluster = SimCluster(7, 3, observer=SafetyChecker())
    cluster.run_until(lambda: bool(cluster.leaders), within_s=5.0)
    cluster.run(0.5)
    old = cluster.leader()
    old.is_paused = True
    cluster.run_until(lambda: cluster.leader() is not old, within_s=5.0)
    cluster.run(0.5)
    assert cluster.leader().propose(("put", "k", 1), lambda _: None)
    cluster.run(0.5)
    assert cluster.leader().state == {"k": 1}
    old.is_paused = False
    answers: list[int] = []

    def answer(is_ok: bool) -> None:
        if is_ok:
            answers.append(old.state.get("k", 0))

    old.read(answer, by_lease=False)
    cluster.run(2.0)
    return answers == [0]


def test_counting_replicas_of_earlier_terms_commits_too_early(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def counts_all(self: LeaderState, saved_index: LogIndex) -> LogIndex:
        index = LogIndex(self._majority(lambda p: p.match, own=saved_index))
        return max(index, self._log.commit)

    monkeypatch.setattr(LeaderState, "committable", counts_all)
    assert commits_of_figure_8() == [2]


def test_earlier_term_entry_commits_only_with_a_current_term_entry() -> None:
    assert commits_of_figure_8() == [3]


def commits_of_figure_8() -> list[int]:
    """Return the leader's first commit index in the scenario of the thesis's figure 3.7.

    The leader of term 4 has an entry from term 2 at index 2. A quorum replicates that entry, but a
    server whose log ends in term 3 could still be elected and overwrite it. Then a quorum
    replicates the leader's own entry 3.
    """
    one, two, three = (ServerId(f"s{n}") for n in (1, 2, 3))
    members = Membership.of({one, two, three, ServerId("s4"), ServerId("s5")})
    log = [LogEntry(LogIndex(n), Term(n), EntryKind.COMMAND, b"") for n in (1, 2)]
    raft = Raft(
        RaftConfig(),
        one,
        hard_state=HardState(Term(3)),
        snapshot=SnapshotMeta(LogIndex(0), Term(0), members),
        entries=log,
        now=0.0,
        rng=Random(1),
    )
    effects = raft.handle_timer(now=10.0)
    for is_pre in (True, False):
        for voter in (two, three):
            reply = VoteReply(Term(4), True, is_pre)
            effects += raft.handle_message(voter, reply, now=10.0)
        effects += saved(raft, effects)
    assert raft.role is Role.LEADER
    commits: list[int] = []
    for index in (2, 3):
        for follower in (two, three):
            accepted = AppendReply(Term(4), True, LogIndex(index))
            effects = raft.handle_message(follower, accepted, now=10.1)
            commits += [effect.through for effect in effects if isinstance(effect, Committed)]
    return commits[:1]


def saved(raft: Raft, effects: list[Effect]) -> list[Effect]:
    """Complete all saves in `effects` and return the resulting effects."""
    tokens = [effect.token for effect in effects if isinstance(effect, Save)]
    return raft.handle_saved(max(tokens), now=10.0) if tokens else []


def test_without_cluster_id_check_server_follows_foreign_leader(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("svcmesh.raft.machine.accepts_header", lambda _own, _heading: True)
    with pytest.raises(AssertionError, match=r"s0 of s0\.2 obeys one of s0\.1"):
        first_server_founds_again(1)


def test_voting_with_an_empty_disk_loses_acknowledged_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hears = Raft._accepts_header

    def hears_without_being_invited(
        self: Raft, sender: ServerId, heading: ClusterHeader | None
    ) -> bool:
        if self.log.is_blank and heading is not None:
            self._invitation = heading
            return True
        return hears(self, sender, heading)

    monkeypatch.setattr(Raft, "_accepts_header", hears_without_being_invited)
    with pytest.raises(AssertionError, match="without the committed entry"):
        voter_without_its_disk(1)


def test_raising_version_before_all_have_cluster_id_strands_a_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(LeaderState, "have_all", lambda *_: True)
    with pytest.raises(AssertionError, match="not within the time"):
        away_while_it_is_named(1)


def test_replicating_entries_before_cluster_id_strands_a_new_server(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(LeaderState, "_is_nameless", lambda *_: False)
    with pytest.raises(AssertionError, match="not within the time"):
        newcomer_stops_halfway(1)
