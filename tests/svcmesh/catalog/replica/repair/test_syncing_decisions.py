"""The decisions of `SyncState`, without a network. `test_syncing.py` tests them in clusters."""

from math import inf
from random import Random

import pytest

from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.digest import BUCKETS
from svcmesh.catalog.replica.messages import AWAITED_MAX, SyncPhase
from svcmesh.catalog.replica.repair.sync_stages import Stage
from svcmesh.catalog.replica.repair.syncing import SyncState

CONFIG = ReplicaConfig(silent_s=10.0, start_settled_s=4.0, meeting_s=3.0, meeting_settled_s=1.0)
READY, STARTING, MEETING, PARTIAL = SyncPhase
NOW = 100.0
SYNCING_STAGES = [Stage.STARTING, Stage.CATCHING_UP, Stage.MEETING, Stage.RESYNCING]


class Agent(SyncState):
    """The sync of an agent that has the records of its alive peers, according to `epochs`."""

    def __init__(self, *, expects_peers=True, known="", servers="", is_server=False):
        self.alive, self.epochs = list("abc"), dict.fromkeys("abc", 1)
        super().__init__(
            CONFIG,
            peers=lambda: self.alive,
            epoch_of=self.epochs.get,
            expects_peers=expects_peers,
            known=known,
            servers=servers,
            is_server=is_server,
            now=0.0,
        )

    def agree(self, peers, phase=STARTING, *, now=NOW):
        for peer in peers:
            self.note_agreement(peer, phase, now=now)
        return self

    def time_out(self):
        self.handle_timer(now=self.deadline_at)
        return self

    def next_peers(self, now):
        rng = Random(1)
        return {self.next_peer(rng, now=now) for _ in range(30)}


def agent_in(stage, **arguments):
    """Return an agent that has entered `stage` at `NOW`. A partial one waits for peer a."""
    is_alone = stage in (Stage.STANDALONE, Stage.MEETING, Stage.CATCHING_UP)
    known = "a" if stage is Stage.CATCHING_UP else ""
    agent = Agent(**{"expects_peers": not is_alone, "known": known, **arguments})
    if stage is Stage.RESYNCING:
        agent.meet("a", now=0.0)
        agent.agree("a", READY, now=0.0).time_out()
    if stage is not Stage.STANDALONE:
        agent.meet("a", now=NOW)
    if stage is Stage.PARTIAL:
        agent.agree("a", PARTIAL).agree("bc")
    if stage is Stage.COMPLETE:
        agent.agree("a", READY)
    assert agent.stage is stage
    return agent


def partial_awaiting(peers):
    """Return an agent that serves a partial catalog because `peers` failed without replying."""
    agent = agent_in(Stage.STARTING)
    for peer in peers:
        agent.note_asked(peer)
    agent.alive = ["c"]
    assert agent.agree("c").is_partial
    return agent


@pytest.mark.parametrize(
    ("expects_peers", "known", "stage"),
    [
        (True, "", Stage.STARTING),
        (True, "a", Stage.STARTING),
        (False, "", Stage.STANDALONE),
        (False, "a", Stage.PARTIAL),
    ],
)
def test_agent_that_remembers_peers_but_contacts_none_is_partial(expects_peers, known, stage):
    agent = Agent(expects_peers=expects_peers, known=known)
    assert (agent.stage, agent.is_isolated) == (stage, stage is Stage.PARTIAL)
    assert agent.deadline_at == (CONFIG.silent_s if expects_peers else inf)


@pytest.mark.parametrize("stage", Stage)
def test_reported_phase_follows_the_stage_unless_records_are_withheld(stage):
    phases = {Stage.STARTING: STARTING, Stage.PARTIAL: PARTIAL}
    phases |= dict.fromkeys([Stage.STANDALONE, Stage.COMPLETE], READY)
    agent = agent_in(stage)
    agent.note_asked("b")
    assert agent.phase is phases.get(stage, MEETING)
    assert agent.is_syncing is (stage in SYNCING_STAGES)
    agent.withholds_records = True
    assert agent.phase is PARTIAL


def test_only_a_client_awaits_servers_and_it_reports_a_limited_number():
    servers = [f"s{n:02}" for n in range(AWAITED_MAX + 1)]
    assert Agent(servers=servers).awaited_servers == tuple(servers[:AWAITED_MAX])
    assert Agent(servers=servers, is_server=True).awaited_servers == ()


# Timeouts


@pytest.mark.parametrize("stage", SYNCING_STAGES)
def test_new_data_and_new_peers_extend_the_wait_but_mere_contact_does_not(stage):
    agent, wait_s = (
        agent_in(stage),
        CONFIG.silent_s if stage is Stage.STARTING else CONFIG.meeting_s,
    )
    assert not agent.note_contact(now=NOW + 1)
    assert agent.deadline_at == NOW + wait_s
    agent.note_progress(now=NOW + 1)
    assert agent.deadline_at == NOW + 1 + wait_s
    agent.meet("b", now=NOW + 2)
    agent.alive = []
    agent.handle_timer(now=NOW + 1.9 + wait_s)
    assert not agent.is_ready
    assert agent.time_out().is_ready


@pytest.mark.parametrize("stage", SYNCING_STAGES)
def test_wait_after_an_agreement_is_shorter_and_new_data_extends_it_only_up_to_a_limit(stage):
    agent = agent_in(stage).agree("a", MEETING)
    wait_s = CONFIG.start_settled_s if stage is Stage.STARTING else CONFIG.meeting_settled_s
    assert agent.deadline_at == NOW + wait_s
    agent.agree("b", MEETING, now=NOW + 9.5).note_progress(now=NOW + 9.5)
    assert agent.deadline_at == NOW + CONFIG.silent_s


@pytest.mark.parametrize("stage", [Stage.STARTING, Stage.CATCHING_UP])
def test_timeout_ends_a_first_sync_only_when_no_peer_is_alive(stage):
    agent = agent_in(stage)
    for _ in range(2):
        deadline_at = agent.deadline_at
        assert agent.time_out().stage is stage
        assert deadline_at < agent.deadline_at < deadline_at + 1
    agent.alive = []
    agent.time_out()
    assert (agent.stage, agent.is_isolated, agent.deadline_at) == (Stage.PARTIAL, True, inf)


@pytest.mark.parametrize("has_heard", [False, True])
@pytest.mark.parametrize(
    ("stage", "after"), [(Stage.MEETING, Stage.STANDALONE), (Stage.RESYNCING, Stage.COMPLETE)]
)
def test_agent_whose_catalog_was_complete_stops_waiting_at_the_timeout(stage, after, has_heard):
    agent = agent_in(stage)
    if has_heard:
        agent.note_contact(now=NOW + 1)
    assert (agent.time_out().stage, agent.is_isolated) == (after, not has_heard)


@pytest.mark.parametrize("stage", [Stage.COMPLETE, Stage.PARTIAL])
def test_agent_is_isolated_after_each_silence_and_syncs_again_at_the_next_contact(stage):
    agent = agent_in(stage)
    for heard_at in (NOW + 5, NOW + 105):
        agent.note_contact(now=heard_at)
        assert not agent.time_out().is_isolated
        assert agent.deadline_at == heard_at + CONFIG.silent_s
        assert (agent.time_out().is_isolated, agent.is_ready) == (True, True)
        assert agent.note_contact(now=heard_at + 95)
        assert (agent.is_isolated, agent.is_ready) == (False, False)
        assert agent.deadline_at == heard_at + 95 + CONFIG.meeting_s
        agent.agree("a", READY)


# What peers report


@pytest.mark.parametrize("stage", Stage)
@pytest.mark.parametrize("phase", SyncPhase)
def test_phase_of_a_peer_changes_only_the_stage_of_an_agent_that_was_complete(stage, phase):
    changes = {
        (Stage.MEETING, READY): Stage.CATCHING_UP,
        (Stage.MEETING, PARTIAL): Stage.CATCHING_UP,
        (Stage.MEETING, STARTING): Stage.COMPLETE,
        (Stage.RESYNCING, STARTING): Stage.COMPLETE,
    }
    agent = agent_in(stage)
    agent.note_phase("b", phase)
    assert agent.stage is changes.get((stage, phase), stage)


@pytest.mark.parametrize("stage", SYNCING_STAGES)
@pytest.mark.parametrize("phase", [None, *SyncPhase])
def test_first_sync_is_partial_without_a_peer_that_was_ready_or_never_replied(stage, phase):
    agent = agent_in(stage)
    agent.note_asked("b")
    if phase is not None:
        agent.note_phase("b", phase)
    agent.note_asked("b")
    agent.alive = ["a"]
    is_awaited = (phase is None and stage.lacks_records) or (
        phase is READY and not stage.has_synced
    )
    assert agent.agree("a").stage is (Stage.PARTIAL if is_awaited else Stage.COMPLETE)


@pytest.mark.parametrize("phase", [READY, PARTIAL])
def test_unfinished_resync_does_not_make_the_agent_report_a_partial_catalog_later(phase):
    agent = agent_in(Stage.RESYNCING)
    agent.note_phase("b", phase)
    agent.agree("a", PARTIAL).time_out().note_contact(now=NOW + 20)
    assert (agent.stage, agent.phase) == (Stage.RESYNCING, MEETING)


def test_agent_that_served_alone_does_not_await_a_peer_that_never_replied():
    agent = agent_in(Stage.MEETING)
    agent.note_asked("b")
    agent.alive = ["a"]
    assert agent.agree("a").phase is READY


@pytest.mark.parametrize("stage", Stage)
def test_agreement_with_a_ready_peer_completes_any_sync(stage):
    agent = agent_in(stage).agree("b", READY)
    assert agent.stage is (stage if stage is Stage.STANDALONE else Stage.COMPLETE)


@pytest.mark.parametrize("stage", SYNCING_STAGES)
def test_agreement_with_a_partial_peer_makes_only_a_first_sync_partial(stage):
    agent = agent_in(stage).agree("a", PARTIAL).agree("bc")
    assert agent.stage is (Stage.COMPLETE if stage.has_synced else Stage.PARTIAL)


@pytest.mark.parametrize(
    ("arguments", "follows"),
    [
        ({"known": "a"}, True),
        ({"known": "a", "servers": "a"}, False),
        ({"known": "a", "is_server": True}, False),
        ({"is_server": True}, True),
    ],
)
def test_agent_that_remembers_its_servers_does_not_follow_a_partial_peer(arguments, follows):
    assert agent_in(Stage.STARTING, **arguments).agree("abc", PARTIAL).is_partial is follows
    alone = Agent(**arguments)
    alone.expect_no_peers()
    alone.meet("a", now=NOW)
    alone.note_phase("a", PARTIAL)
    assert alone.stage is (Stage.CATCHING_UP if follows else Stage.MEETING)


@pytest.mark.parametrize(("known", "is_ready"), [("a", True), ("az", False)])
def test_agreement_with_all_peers_ends_the_sync_unless_a_known_one_is_missing(known, is_ready):
    agent = agent_in(Stage.STARTING, known=known)
    assert not agent.agree("ab").is_ready
    assert agent.agree("c").is_ready is is_ready


@pytest.mark.parametrize("reason", [None, "asked", "ready", "ready again", "server", "no records"])
def test_overdue_sync_waits_only_for_peers_that_may_have_further_records(reason):
    agent = agent_in(Stage.STARTING, servers="b" if reason == "server" else "")
    agent.note_asked("a")
    agent.agree("ab" if reason == "ready again" else "a")
    if reason == "asked":
        agent.note_asked("b")
        agent.note_phase("b", STARTING)
    elif reason in ("ready", "ready again"):
        agent.note_phase("b", READY)
    elif reason == "no records":
        del agent.epochs["b"]
    assert agent.next_peers(NOW) == {"b", "c"}
    assert agent.next_peers(agent.deadline_at) == {"a", reason and "b"}
    assert agent.time_out().stage is (Stage.STARTING if reason else Stage.COMPLETE)


def test_sync_may_use_any_peer_until_the_first_agreement():
    assert agent_in(Stage.STARTING).next_peers(NOW) == {None}


@pytest.mark.parametrize("phase", [None, *SyncPhase])
def test_sync_is_complete_when_all_buckets_have_come_from_ready_peers(phase):
    agent = agent_in(Stage.STARTING)
    agent.note_buckets("a", [0], phase, now=NOW)
    agent.note_buckets("b", range(1, BUCKETS), READY, now=NOW)
    assert agent.is_ready is (phase is READY)


def test_buckets_do_not_accumulate_while_the_agent_is_ready():
    agent = agent_in(Stage.PARTIAL)
    agent.note_buckets("b", range(BUCKETS), READY, now=NOW)
    assert agent.is_partial
    assert not agent.has_bucket(0)


# Partial catalogs


def test_partial_catalog_is_complete_when_the_last_awaited_peer_is_removed():
    agent = partial_awaiting("ab")
    agent.note_asked("c")
    agent.note_phase("c", READY)
    agent.forget("a")
    assert agent.is_partial
    agent.forget("b")
    assert agent.stage is Stage.COMPLETE


@pytest.mark.parametrize("phase", [STARTING, PARTIAL])
def test_awaited_peer_that_returns_without_a_complete_catalog_is_no_longer_awaited(phase):
    assert partial_awaiting("a").agree("a", phase).stage is Stage.COMPLETE


@pytest.mark.parametrize(
    ("epoch", "phase", "is_partial"), [(1, PARTIAL, True), (2, PARTIAL, False), (1, MEETING, False)]
)
def test_agent_follows_a_partial_peer_only_during_the_same_run(epoch, phase, is_partial):
    agent = agent_in(Stage.PARTIAL)
    agent.epochs["a"] = epoch
    assert agent.agree("a", phase).is_partial is is_partial


@pytest.mark.parametrize("has_resumed", [False, True])
def test_agent_that_was_partial_does_not_follow_a_peer_that_became_partial_later(has_resumed):
    agent = agent_in(Stage.PARTIAL)
    if has_resumed:
        agent.time_out().note_contact(now=NOW + 20)
    agent.agree("b", PARTIAL).forget("a")
    assert agent.phase is (MEETING if has_resumed else READY)
    assert agent.agree("ac").stage is Stage.COMPLETE


def test_agent_that_started_isolated_does_not_follow_a_partial_peer_while_it_serves():
    agent = Agent(expects_peers=False, known="a").agree("a", PARTIAL)
    agent.meet("a", now=NOW)
    assert agent.agree("b", MEETING).time_out().stage is Stage.COMPLETE


def test_agent_that_learns_of_the_servers_stops_waiting_for_a_partial_peer():
    agent = agent_in(Stage.STARTING)
    agent.note_asked("a")
    agent.agree("a", PARTIAL).note_awaited_servers("c")
    assert agent.agree("bc").stage is Stage.COMPLETE


@pytest.mark.parametrize("forget", [SyncState.forget, SyncState.forget_server])
def test_removal_of_a_peer_does_not_complete_an_isolated_syncing_or_standalone_agent(forget):
    servers = "a" if forget is SyncState.forget_server else ""
    syncing, isolated = (agent_in(Stage.STARTING, servers=servers) for _ in range(2))
    for agent in (syncing, isolated):
        agent.note_asked("b" if servers else "a")
        agent.note_phase("b", STARTING)
    isolated.alive = []
    for agent in (syncing, isolated.time_out(), agent_in(Stage.STANDALONE)):
        stage = agent.stage
        forget(agent, "a")
        assert agent.stage is stage


def test_agent_adopts_only_the_first_list_of_servers_and_only_before_it_has_synced():
    agent, synced = agent_in(Stage.STARTING), agent_in(Stage.RESYNCING)
    for names in ("", "b", "c"):
        agent.note_awaited_servers(names)
        synced.note_awaited_servers(names)
    assert (agent.awaited_servers, synced.awaited_servers) == (("b",), ())


@pytest.mark.parametrize("stage", Stage)
def test_leadership_completes_only_a_partial_catalog(stage):
    agent = agent_in(stage)
    agent.note_leadership()
    assert agent.stage is (Stage.COMPLETE if stage is Stage.PARTIAL else stage)


@pytest.mark.parametrize("awaited", ["server", "source", "partial peer"])
@pytest.mark.parametrize("end", ["complete", "alone"])
def test_later_sync_does_not_await_the_peers_of_an_earlier_one(awaited, end):
    agent = agent_in(Stage.STARTING, servers="z" if awaited == "server" else "")
    if awaited == "source":
        agent.note_asked("z")
    elif awaited == "partial peer":
        agent.agree("z", PARTIAL)
    if end == "complete":
        agent.agree("a", READY)
    else:
        agent.expect_no_peers(any_more=True)
    agent.start_over(now=NOW)
    assert agent.agree("abc").stage is Stage.COMPLETE


# Interruptions


def shut_out_and_let_in(agent, *, now):
    agent.shut_out()
    agent.let_in(now=now)


def lose_contact_and_regain_it(agent, *, now):
    alive, agent.alive = agent.alive, []
    agent.time_out().note_contact(now=now)
    agent.alive = alive


@pytest.mark.parametrize(
    "interrupt", [SyncState.start_over, shut_out_and_let_in, lose_contact_and_regain_it]
)
def test_comparisons_from_before_an_interruption_do_not_count(interrupt):
    agent = agent_in(Stage.CATCHING_UP).agree("a")
    agent.note_buckets("b", [0], READY, now=NOW)
    agent.note_asked("c")
    agent.note_phase("c", STARTING)
    assert agent.has_bucket(0)
    interrupt(agent, now=NOW + 50)
    assert not agent.has_bucket(0)
    assert agent.deadline_at == NOW + 50 + CONFIG.meeting_s
    assert agent.agree("b", now=NOW + 50).time_out().stage is Stage.COMPLETE


@pytest.mark.parametrize("stage", Stage)
def test_agent_that_starts_over_needs_a_first_sync_again(stage):
    agent = agent_in(stage)
    if stage is Stage.COMPLETE:
        assert agent.time_out().is_isolated
    agent.start_over(now=NOW + 20)
    assert (agent.stage, agent.is_isolated) == (Stage.CATCHING_UP, False)


@pytest.mark.parametrize("stage", Stage)
def test_agent_without_its_name_is_not_ready_whatever_happens_until_it_has_the_name_again(stage):
    events = [
        lambda agent: None,
        lambda agent: agent.handle_timer(now=NOW + 1000),
        lambda agent: agent.agree("a", READY),
        lambda agent: agent.agree("abc", PARTIAL),
        lambda agent: agent.expect_no_peers(any_more=True),
    ]
    for event in events:
        agent = agent_in(stage)
        agent.shut_out()
        event(agent)
        assert (agent.is_ready, agent.is_syncing, agent.deadline_at) == (False, False, inf)
        agent.let_in(now=NOW)
        assert agent.is_syncing
        assert agent.agree("a", READY).is_ready


@pytest.mark.parametrize("any_more", [False, True])
def test_agent_in_contact_with_a_peer_is_standalone_only_if_peers_are_no_longer_expected(any_more):
    agent = agent_in(Stage.STARTING)
    agent.expect_no_peers(any_more=any_more)
    assert (agent.is_ready, agent.deadline_at == inf) == (any_more, any_more)
    assert agent.note_contact(now=NOW) is any_more


def test_agent_that_starts_as_an_established_member_is_complete_and_in_contact():
    agent = Agent()
    agent.adopt()
    assert not agent.note_contact(now=1.0)
    assert agent.stage is Stage.COMPLETE


@pytest.mark.parametrize("stage", SYNCING_STAGES)
@pytest.mark.parametrize("phase", [READY, STARTING])
def test_only_a_first_sync_waits_while_a_member_list_is_being_merged(stage, phase):
    agent = agent_in(stage)
    agent.expects_members = lambda: True
    agent.note_phase("a", phase)
    assert agent.agree("abc", phase).time_out().is_ready is (stage is Stage.RESYNCING)
    agent.expects_members = lambda: False
    assert agent.agree("abc", phase).is_ready


def test_overdue_sync_postpones_its_timer_while_a_member_list_is_being_merged():
    agent = agent_in(Stage.STARTING)
    agent.expects_members = lambda: True
    due_at = agent.deadline_at
    agent.handle_timer(now=due_at)
    assert agent.deadline_at > due_at


@pytest.mark.parametrize("stage", SYNCING_STAGES)
@pytest.mark.parametrize("was_compared", [False, True])
def test_failed_peer_is_awaited_only_if_the_first_sync_lacks_its_records(stage, was_compared):
    agent = agent_in(stage).agree("a" if was_compared else "")
    agent.note_failed("a")
    agent.alive.remove("a")
    agent.agree("bc")
    is_awaited = stage.lacks_records and not was_compared
    assert agent.stage is (Stage.PARTIAL if is_awaited else Stage.COMPLETE)


def test_partial_agent_does_not_wait_for_a_peer_that_fails_later():
    agent = partial_awaiting("a")
    agent.note_failed("c")
    agent.forget("a")
    assert agent.stage is Stage.COMPLETE
