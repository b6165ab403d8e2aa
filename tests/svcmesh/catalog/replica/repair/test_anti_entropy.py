"""Each step of the anti-entropy protocol, shown with one agent and scripted peers."""

from math import inf

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import HASH_MASK
from svcmesh.catalog.replica.messages import (
    FROM_THE_START,
    Buckets,
    Compare,
    ExternalPage,
    Pages,
    Same,
    Summaries,
    SyncPhase,
    Want,
    WantExternal,
    Wants,
)
from svcmesh.catalog.replica.paging import PAGE_BYTES, size_bytes
from svcmesh.catalog.replica.repair import anti_entropy
from svcmesh.catalog.replica.repair.anti_entropy import RETRY_AFTER_S
from svcmesh.catalog.replica.repair.peer_consistency import DISAGREEMENT_VALID_S
from svcmesh.catalog.replica.repair.requests import STREAMS_S, TIMEOUT_MIN_S
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.catalog.replica.repair.unknown_nodes import UNKNOWN_NODES_WAIT_S
from tests.svcmesh.catalog.replica.local_states import (
    ALL_BUCKETS,
    EPOCH,
    bucket,
    origin,
    page,
    summary,
    want,
)
from tests.svcmesh.catalog.replica.repair.agents import READY, STARTING, Agent

TIMEOUT_S = ReplicaConfig().reply_timeout_s
OTHER_HASH = 7
PURGED = summary("b", is_external=True, floor=1)
"""A summary that only a full transfer of external records can repair."""


def wants(*requests: Want) -> list[Wants]:
    return [Wants(requests)]


def with_failed_member(**options) -> Agent:
    agent = Agent(**options)
    agent.state.store(page("a", 0, 1), page("b", 0, 1))
    agent.state.fail("b")
    return agent


# Comparing


@pytest.mark.parametrize(("is_syncing", "phase"), [(False, READY), (True, STARTING)])
def test_syncing_agent_does_not_offer_to_compare_without_failed_members(is_syncing, phase):
    agent = with_failed_member(is_syncing=is_syncing)
    live = None if is_syncing else agent.state.live_fingerprint
    assert agent.start_round() == Compare(agent.state.digest.total, (), phase, (), live)


@pytest.mark.parametrize(
    ("is_syncing", "fingerprint", "ignored", "live", "reply", "is_match"),
    [
        (False, "total", None, None, "same", True),
        (False, "other", "total", None, "all buckets", False),
        (False, "other", None, None, "all buckets", False),
        (False, "live", None, None, "all buckets", False),
        (False, "other", "live", None, "all buckets", False),
        (False, "other", None, "live", "same live members", True),
        (False, "other", "live", "other", "live buckets", False),
        (False, "other", None, "other", "live buckets", False),
        (True, "total", None, None, "same", True),
        (True, "other", None, "live", "all buckets", False),
    ],
)
def test_hashes_in_a_comparison_determine_the_reply_and_whether_a_match_is_recorded(
    is_syncing, fingerprint, ignored, live, reply, is_match
):
    agent = with_failed_member(is_syncing=is_syncing)
    state, phase, agent.now = agent.state, agent.sync.phase, 1.0
    hashes = {"total": state.digest.total, "live": state.live_fingerprint, "other": OTHER_HASH}
    replies = {
        "same": Same(phase, (), hashes[fingerprint]),
        "same live members": Same(phase, (state.own.summary(NodeId("b")),), hashes[fingerprint]),
        "all buckets": Buckets(tuple(state.digest.buckets), phase, peer_count=1),
        "live buckets": Buckets(state.live_buckets, phase, is_live=True),
    }
    settled = (hashes[ignored],) if ignored else ()
    compare = Compare(hashes[fingerprint], settled, live_fingerprint=hashes.get(live))
    assert agent.receive(compare) == [replies[reply]]
    assert agent.agrees() is (True if reply.startswith("same") else None)
    assert agent.protocol.matched_at == (1.0 if is_match else -inf)


def test_complete_catalog_compares_failed_members_too_with_a_partial_one():
    agent = with_failed_member()
    compare = Compare(OTHER_HASH, (), SyncPhase.PARTIAL, (), agent.state.live_fingerprint)
    assert agent.receive(compare) == [Buckets(tuple(agent.state.digest.buckets), peer_count=1)]


def test_agreement_proves_a_match_only_as_of_the_start_of_the_round():
    agent = Agent()
    agent.now = 1.0
    agent.start_round()
    agent.now = 2.0
    agent.receive(Same())
    assert agent.protocol.matched_at == 1.0


def test_equal_hashes_prove_no_match_while_records_are_withheld():
    agent = Agent()
    agent.sync.withholds_records = True
    agent.receive(Compare(agent.start_round().fingerprint))
    agent.receive(Same())
    assert agent.protocol.matched_at == -inf


@pytest.mark.parametrize(
    ("is_syncing", "phase", "expected"),
    [(True, READY, "a"), (True, STARTING, None), (False, READY, None)],
)
def test_syncing_agent_next_asks_the_first_ready_peer_that_contacted_it(
    is_syncing, phase, expected
):
    agent = Agent(is_syncing=is_syncing)
    for peer in "ab":
        agent.receive(Compare(OTHER_HASH, phase=phase), peer)
    assert agent.protocol.to_confirm == expected
    agent.start_round()
    assert agent.protocol.to_confirm is None


def test_new_agent_awaits_and_passes_on_the_servers_that_a_peer_awaits():
    agent = Agent(is_syncing=True)
    agent.receive(Compare(OTHER_HASH, phase=SyncPhase.PARTIAL, awaited_servers=("server",)))
    assert agent.start_round().awaited_servers == ("server",)


@pytest.mark.parametrize(
    ("contact", "expected"),
    [
        (lambda agent: agent.start_round("b"), Sync.PARTIAL),
        (lambda agent: agent.receive(Compare(OTHER_HASH), "b"), Sync.PARTIAL),
        (lambda agent: agent.find_difference(peer="b"), Sync.PARTIAL),
        (lambda agent: agent.find_difference(phase=STARTING, peer="b"), Sync.COMPLETE),
    ],
    ids=["no reply", "request of a ready peer", "reply of a ready peer", "reply of a new peer"],
)
def test_catalog_is_partial_if_a_peer_that_may_have_all_records_fails(contact, expected):
    agent = Agent(is_syncing=True, peers="ab")
    contact(agent)
    agent.peers.remove("b")
    agent.start_round()
    agent.receive(Same(STARTING))
    assert agent.sync.stage.sync is expected


@pytest.mark.parametrize("reply", [Same(), Buckets((0,) * len(ALL_BUCKETS))], ids=type)
@pytest.mark.parametrize("is_syncing", [False, True])
@pytest.mark.parametrize("case", ["in time", "late", "superseded", "forgotten", "not requested"])
def test_reply_counts_only_in_the_current_round_except_that_a_sync_waits_for_all(
    reply, is_syncing, case
):
    agent = Agent(is_syncing=is_syncing)
    if case != "not requested":
        agent.start_round()
    agent.now = TIMEOUT_S if case == "late" else TIMEOUT_S - 0.01
    if case == "superseded":
        agent.start_round("b")
    if case == "forgotten":
        agent.protocol.forget_peer("a")
    assert agent.receive(reply) == []
    counts = case == "in time" or (is_syncing and case in ("late", "superseded"))
    assert agent.agrees() is (True if counts else None)
    assert agent.sync.is_ready is (counts or not is_syncing)


@pytest.mark.parametrize("first", [Same(), Buckets((OTHER_HASH,) * len(ALL_BUCKETS))], ids=type)
def test_second_reply_to_a_comparison_is_ignored(first):
    agent = Agent()
    agent.start_round()
    agent.receive(first)
    assert agent.receive(agent.buckets()) == []


def test_agreement_with_the_catalog_of_the_previous_process_does_not_end_the_first_sync():
    agent = Agent(is_syncing=True)
    fingerprint = agent.start_round().fingerprint
    agent.receive(Same(fingerprint=OTHER_HASH))
    assert not agent.sync.is_ready
    agent.receive(Same(fingerprint=fingerprint))
    assert agent.sync.is_ready


def test_agreement_on_live_members_still_fetches_the_last_writes_of_failed_ones():
    agent = with_failed_member()
    agent.start_round()
    assert agent.receive(Same(READY, (summary("b"),))) == wants(want("b", 1))


@pytest.mark.parametrize("is_live", [False, True])
def test_bucket_hashes_are_compared_with_or_without_failed_members_as_the_peer_says(is_live):
    agent = with_failed_member()
    agent.start_round()
    sent = agent.receive(Buckets(agent.state.live_buckets, is_live=is_live))
    failed = Summaries((bucket("b"),), (agent.state.own.summary(NodeId("b")),), is_answer=False)
    assert sent == ([] if is_live else [failed])
    assert agent.agrees() is is_live


def test_buckets_of_the_two_agents_come_first_and_other_buckets_rotate():
    agent = Agent()
    differing = [bucket(node) for node in ("me", "a", "b", "c", "d")]
    orders = [agent.find_difference(differing)[0].buckets for _ in range(20)]
    assert {frozenset(order[:2]) for order in orders} == {frozenset(differing[:2])}
    assert {order[2] for order in orders} == set(differing[2:])


def test_sync_compares_the_buckets_that_it_has_completed_last():
    agent = Agent(is_syncing=True)
    agent.find_difference()
    agent.receive_summaries(buckets=[bucket("a")])
    assert agent.find_difference()[0].buckets[-1] == bucket("a")


@pytest.mark.parametrize(
    ("page_bytes", "count"), [(1, 1), (2 * PAGE_BYTES - 1, 2), (2 * PAGE_BYTES, 3)]
)
def test_summaries_cover_whole_buckets_until_the_byte_budget_is_exceeded(page_bytes, count):
    agent = Agent(page_bytes=page_bytes)
    agent.state.store(*(page(node, 0, 1) for node in "abcd"))
    buckets = tuple(map(bucket, "abcd"))
    summaries = tuple(map(agent.state.own.summary, "abcd"))
    assert agent.receive(Summaries(buckets, (), is_answer=False)) == [
        Summaries(buckets[:count], summaries[:count], is_answer=True)
    ]


def test_announcements_and_replies_are_not_answered_with_summaries():
    agent = Agent()
    assert agent.receive_announcement(summary("a", 0)) == []
    assert agent.agrees() is None
    assert agent.receive_summaries() == []


@pytest.mark.parametrize(
    ("remote", "agrees"),
    [
        ([], True),
        ([summary("b", 9)], True),
        ([summary("unknown")], True),
        ([summary("c")], False),
        ([summary("b", is_external=True)], False),
    ],
)
def test_records_of_failed_and_unknown_members_are_not_reported_as_differences(remote, agrees):
    agent = with_failed_member()
    agent.receive_summaries(agent.state.own.summary(NodeId("a")), *remote)
    assert agent.agrees() is agrees


def test_summary_of_another_run_of_the_local_node_is_an_epoch_conflict():
    agent = Agent()
    assert agent.receive_announcement(summary("me", epoch=EPOCH + 1)) == []
    assert agent.state.claimed_epoch == EPOCH + 1


@pytest.mark.parametrize(
    ("differing", "compared", "agrees"),
    [
        pytest.param("c", "c", True, id="its bucket is equal"),
        pytest.param("bc", "bc", True, id="neither side lists it"),
        pytest.param("bc", "c", False, id="its bucket was not compared"),
    ],
)
def test_difference_is_forgotten_although_the_hashes_still_differ(differing, compared, agrees):
    agent = Agent()
    agent.find_difference()
    agent.receive_summaries(summary("b"), buckets=[bucket("b")])
    assert agent.agrees() is False
    agent.find_difference(list(map(bucket, differing)))
    agent.receive_summaries(buckets=map(bucket, compared))
    assert agent.agrees() is agrees


@pytest.mark.parametrize(
    ("is_syncing", "buckets", "after_confirmation"),
    [
        (False, ALL_BUCKETS, None),
        (False, ALL_BUCKETS[1:], None),
        (True, ALL_BUCKETS, None),
        (True, ALL_BUCKETS[1:], "a"),
    ],
)
def test_lagging_peer_is_queried_only_once_more_unless_the_sync_needs_its_agreement(
    is_syncing, buckets, after_confirmation
):
    agent = Agent(is_syncing=is_syncing, peers="ab")
    for expected in ("a", after_confirmation):
        agent.find_difference(phase=STARTING)
        agent.receive_summaries(buckets=buckets)
        assert agent.protocol.to_confirm == expected


# Completing a sync


@pytest.mark.parametrize("phase", [READY, STARTING])
@pytest.mark.parametrize("is_missing_records", [False, True])
@pytest.mark.parametrize("covers_all", [False, True])
def test_round_completes_the_sync_only_if_it_covers_all_differing_buckets(
    phase, is_missing_records, covers_all
):
    agent = Agent(is_syncing=True)
    differing = [bucket("a"), bucket("b")]
    agent.find_difference(differing, phase)
    summaries = [summary("a")] if is_missing_records else []
    agent.receive_summaries(*summaries, buckets=differing if covers_all else differing[:1])
    if is_missing_records:
        assert not agent.sync.is_ready
        agent.receive_pages(page("a", 0, 2))
    assert agent.sync.is_ready is covers_all


@pytest.mark.parametrize(
    ("summaries", "is_ready"), [([], True), ([summary("a")], False), ([summary("x")], False)]
)
def test_sync_completes_once_each_bucket_has_lacked_nothing_in_some_round(summaries, is_ready):
    agent = Agent(is_syncing=True)
    covered = [bucket("a"), bucket("x")]
    agent.find_difference([*covered, bucket("b")])
    agent.receive_summaries(*summaries, buckets=covered)
    agent.find_difference(covered)
    assert agent.sync.is_ready is is_ready


def test_summaries_that_the_peer_sends_in_its_own_round_do_not_complete_the_sync():
    agent = Agent(is_syncing=True)
    agent.find_difference()
    agent.receive(Summaries(ALL_BUCKETS, (), is_answer=False))
    assert not agent.sync.is_ready


def test_summaries_from_an_earlier_round_neither_complete_nor_end_the_current_round():
    agent = Agent(is_syncing=True)
    agent.find_difference()
    agent.start_round()
    agent.receive_summaries()
    assert not agent.sync.is_ready
    agent.receive(Same())
    assert agent.sync.is_ready


@pytest.mark.parametrize(
    ("later", "node", "is_ready"),
    [(UNKNOWN_NODES_WAIT_S / 2, "x", False), (UNKNOWN_NODES_WAIT_S, "x", True), (1.0, "y", False)],
)
def test_sync_waits_a_limited_time_for_each_node_that_gossip_has_not_reported(
    later, node, is_ready
):
    agent = Agent(is_syncing=True)
    agent.find_difference(phase=STARTING)
    agent.receive_summaries(summary("x"))
    agent.now = later
    agent.find_difference(phase=STARTING)
    agent.receive_summaries(summary(node))
    assert agent.sync.is_ready is is_ready


def test_pull_that_omits_nodes_of_a_partly_merged_member_list_does_not_complete_the_sync():
    agent = Agent(is_syncing=True)
    agent.sync.expects_members = lambda: True
    agent.find_difference()
    agent.receive_summaries(summary("x"))
    agent.now = UNKNOWN_NODES_WAIT_S
    agent.find_difference()
    assert agent.receive_summaries(summary("a"), summary("x")) == wants(want("a"))
    agent.sync.expects_members = lambda: False
    agent.receive_pages(page("a", 0, 2))
    assert not agent.sync.is_ready


def test_pull_that_reaches_its_size_limit_does_not_complete_the_sync(monkeypatch):
    monkeypatch.setattr(anti_entropy, "PULL_MAX", 2)
    agent = Agent(is_syncing=True)
    agent.find_difference()
    assert agent.receive_summaries(*map(summary, "abc")) == wants(want("a"), want("b"))
    agent.receive_announcement(summary("a", 3))
    assert agent.receive_pages(page("a", 0, 2), page("b", 0, 2)) == wants(want("a", 2))
    agent.receive_pages(page("a", 2, 3))
    assert not agent.sync.is_ready


def test_write_that_is_announced_during_the_last_pull_is_fetched_before_the_sync_completes():
    agent = Agent(is_syncing=True)
    agent.find_difference()
    agent.receive_summaries(summary("a"))
    agent.receive_announcement(summary("b"))
    agent.receive_pages(page("a", 0, 2))
    assert not agent.sync.is_ready
    agent.receive_pages(page("b", 0, 2))
    assert agent.sync.is_ready


@pytest.mark.parametrize(
    ("message", "is_progress"),
    [
        (Pages((page("a", 0, 2),), is_answer=True), True),
        (Pages((page("a", 0, 1),), is_answer=True), False),
        (ExternalPage((), origin("b"), 0), True),
    ],
    ids=["new records", "known records", "part of a full transfer"],
)
def test_only_new_data_extends_the_wait_for_the_sync(message, is_progress):
    agent = with_failed_member(is_syncing=True)
    agent.receive_announcement(PURGED)
    deadline_at, agent.now = agent.sync.deadline_at, 1.0
    agent.receive(message)
    assert agent.sync.deadline_at == deadline_at + (1.0 if is_progress else 0.0)


# Pulling


def test_pull_requests_a_limited_number_of_writers_at_a_time(monkeypatch):
    monkeypatch.setattr(anti_entropy, "WANTS_MAX", 2)
    agent = Agent()
    assert agent.receive_announcement(*map(summary, "abc")) == wants(want("a"), want("b"))
    assert agent.receive_pages(page("a", 0, 2), page("b", 0, 1)) == wants(want("b", 1), want("c"))


def test_finished_writer_makes_room_for_another_in_a_full_pull(monkeypatch):
    monkeypatch.setattr(anti_entropy, "PULL_MAX", 2)
    agent = Agent()
    agent.receive_announcement(summary("a"), summary("b"))
    agent.receive_pages(page("a", 0, 2))
    agent.receive_announcement(summary("c"), summary("d"))
    assert agent.receive_pages(page("b", 0, 2)) == wants(want("c"))


def test_pull_continues_with_the_latest_summaries_that_arrived_while_it_waited():
    agent = Agent()
    agent.receive_announcement(summary("a"), summary("b"))
    assert agent.receive_announcement(summary("a", 3), summary("b", 0), summary("c")) == []
    assert agent.receive_pages(page("a", 0, 2)) == wants(want("a", 2), want("c"))


@pytest.mark.parametrize("peer", ["a", "b"])
@pytest.mark.parametrize(
    ("is_syncing", "event", "is_repeated"),
    [
        (False, "none", False),
        (False, "overdue", True),
        (False, "empty reply", True),
        (False, "peer failed", True),
        (True, "overdue", False),
        (True, "given up", True),
    ],
)
def test_records_are_not_requested_again_from_any_peer_while_their_reply_is_expected(
    peer, is_syncing, event, is_repeated
):
    agent = Agent(is_syncing=is_syncing)
    agent.receive_announcement(summary("c"))
    agent.now = RETRY_AFTER_S if event == "overdue" else RETRY_AFTER_S / 2
    if event == "empty reply":
        assert agent.receive_pages() == []
    if event == "peer failed":
        agent.protocol.forget_peer("a")
    if event == "given up":
        agent.give_up_requests()
    sent = agent.receive_announcement(summary("c"), peer=peer)
    assert sent == (wants(want("c")) if is_repeated else [])
    assert agent.protocol.to_confirm is None


def test_pull_that_leaves_a_writer_to_another_peer_does_not_complete_the_sync():
    agent = Agent(is_syncing=True)
    agent.receive_announcement(summary("b"), peer="b")
    agent.find_difference()
    sent = agent.receive_summaries(summary("b"), summary("b", is_external=True))
    assert sent == wants(want("b", is_external=True))
    agent.receive_pages(page("b", 0, 2, is_external=True))
    assert not agent.sync.is_ready


def test_out_of_order_records_are_fetched_from_after_the_highest_one_received():
    agent = Agent()
    agent.receive_announcement(summary("b", 0, loose=OTHER_HASH))
    assert agent.receive_pages(page("b", 2, 3)) == wants(want("b", 3))
    assert agent.receive_pages(page("b", 4, 5)) == wants(want("b", 5))
    assert agent.receive_pages(page("b", 2, 3)) == []


def test_different_content_at_the_same_version_is_fetched_in_full_once_per_pull():
    agent = Agent()
    agent.receive_announcement(summary("b", hash=HASH_MASK))
    assert agent.receive_pages(page("b", 0, 2)) == wants(want("b", full_floor=FROM_THE_START))
    first, second = (replace(page("b", n, n + 1), is_full=True) for n in range(2))
    assert agent.receive_pages(first) == wants(want("b", 1, full_floor=0))
    assert agent.receive_pages(second) == []


@pytest.mark.parametrize(
    ("peer", "message", "is_duplicate"),
    [
        ("a", Pages((page("b", 0, 1), page("c", 0, 1)), is_answer=True), True),
        ("a", Pages((page("b", 0, 1), page("c", 0, 1)), is_answer=False), False),
        ("a", Pages((page("c", 1, 2),), is_answer=True), False),
        ("a", Pages((), is_answer=True), False),
        ("b", Pages((page("c", 0, 1),), is_answer=True), False),
    ],
)
def test_only_a_repetition_of_the_peers_last_reply_is_a_duplicate(peer, message, is_duplicate):
    agent = Agent()
    agent.receive_announcement(summary("b"), summary("c"))
    agent.receive_pages(page("b", 0, 1), page("c", 0, 1))
    assert agent.protocol.is_duplicate(peer, message) is is_duplicate


@pytest.mark.parametrize("is_in_round", [False, True])
def test_finished_pull_is_confirmed_at_once_in_a_round_and_otherwise_in_the_next(is_in_round):
    agent = Agent()
    if is_in_round:
        agent.find_difference()
    agent.receive_summaries(summary("b"))
    sent = agent.receive_pages(page("b", 0, 2))
    total = agent.state.digest.total
    assert sent == ([Compare(total, live_fingerprint=total)] if is_in_round else [])
    assert agent.protocol.to_confirm == (None if is_in_round else "a")


def test_pull_that_changed_nothing_does_not_start_another_round():
    agent = with_failed_member()
    agent.find_difference()
    assert agent.receive_summaries(summary("a", 1, hash=HASH_MASK))
    assert agent.receive_pages() == []


def test_purged_external_tombstones_start_one_full_transfer_at_a_time():
    agent = Agent()
    assert agent.receive_announcement(summary("b", floor=1)) == wants(want("b"))
    current = summary("c", 0, is_external=True)
    assert agent.receive_announcement(PURGED, current) == [WantExternal(None, 0)]
    assert agent.receive_announcement(PURGED, peer="b") == []


@pytest.mark.parametrize("count", [0, 2])
def test_full_transfer_continues_to_its_end_and_is_confirmed_if_it_changed_the_catalog(count):
    agent, peer = Agent(), Agent(page_bytes=1)
    if count:
        peer.state.store(page("b", 0, count, is_external=True))
    requests, replies = agent.receive_announcement(PURGED), 0
    while requests:
        (reply,) = peer.receive(*requests)
        requests, replies = agent.receive(reply), replies + 1
    assert replies == max(1, count)
    assert agent.state.digest.total == peer.state.digest.total
    assert agent.protocol.to_confirm == ("a" if count else None)


# Forgetting


def test_failed_peer_is_no_longer_queried_or_reported():
    agent = Agent()
    agent.find_difference()
    agent.receive_summaries(summary("b"))
    agent.protocol.forget_peer("a")
    assert (agent.requests.deadline_at, agent.agrees()) == (inf, None)
    assert agent.receive_pages(page("b", 0, 1)) == []


@pytest.mark.parametrize(
    ("now", "is_given_up", "continues"),
    [(TIMEOUT_S - 0.01, True, True), (TIMEOUT_S, False, True), (TIMEOUT_S, True, False)],
)
def test_round_and_pull_expire_only_after_their_deadline_and_their_last_request(
    now, is_given_up, continues
):
    agent = Agent(is_syncing=True)
    agent.start_round()
    agent.receive_announcement(summary("b"))
    if is_given_up:
        agent.give_up_requests()
    agent.now = now
    agent.protocol.expire(now=now)
    assert agent.receive_pages(page("b", 0, 1)) == (wants(want("b", 1)) if continues else [])
    agent.receive(Same())
    assert agent.sync.is_ready is continues


def test_old_disagreement_and_timeout_of_a_peer_expire():
    agent = Agent()
    agent.find_difference()
    agent.give_up_requests()
    agent.now += DISAGREEMENT_VALID_S + STREAMS_S
    agent.protocol.expire(now=agent.now)
    assert agent.agrees() is None
    agent.start_round()
    assert agent.requests.deadline_at == agent.now + TIMEOUT_MIN_S


# Serving


@pytest.mark.parametrize(("extra_bytes", "count"), [(0, 2), (1, 3)])
def test_reply_has_pages_until_the_byte_budget_is_used_up(extra_bytes, count):
    pages = tuple(page(node, 0, 1) for node in "abcd")
    agent = Agent(page_bytes=2 * size_bytes(pages[0]) + extra_bytes)
    agent.state.store(*pages)
    assert agent.receive(Wants(tuple(map(want, "abcd")))) == [Pages(pages[:count], is_answer=True)]


def test_reply_covers_a_limited_number_of_writers_and_is_sent_even_without_records():
    agent = with_failed_member()
    request = Wants((want("c"),) * anti_entropy.WANTS_MAX + (want("a"),))
    assert agent.receive(request) == [Pages((), is_answer=True)]


def test_full_transfer_stops_while_the_external_records_are_withheld():
    agent = Agent(page_bytes=1)
    agent.state.store(page("b", 0, 2, is_external=True))
    (first,) = agent.receive(WantExternal(None, 0))
    request = WantExternal(first.next_cursor, first.next_after)
    agent.sync.withholds_records = True
    assert agent.receive(request) == []
    agent.sync.withholds_records = False
    assert agent.receive(request) == [ExternalPage((page("b", 1, 2, is_external=True),), None, 0)]
