"""The visible records of a node while some of its pages are missing."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import CheckRecord
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry
from svcmesh.catalog.replica.messages import Want
from svcmesh.catalog.replica.sending.broadcast import pages_for_tree
from svcmesh.catalog.replica.waiting_pages import PAGES_MAX, WaitingPages, may_overtake
from tests.svcmesh.catalog.replica.convergence_checker import converge
from tests.svcmesh.catalog.replica.replicas import Cluster
from tests.svcmesh.catalog.replica.rows import node_record, service
from tests.svcmesh.catalog.replica.transfer_checker import TransferChecker
from tests.svcmesh.catalog.replica.writers import NODE, Copy, Writer, page

WEB = service("web")


def check(status, service_id="web", output=""):
    return CheckRecord(f"of {service_id}", "", status, output, service_id=service_id)


@pytest.mark.parametrize(
    ("old", "new", "is_shown_at_once"),
    [
        (WEB, None, True),
        (WEB, replace(WEB, tags=()), True),
        (None, WEB, False),
        (WEB, replace(WEB, create_index=7), False),
        (WEB, replace(WEB, name="other"), False),
        (None, check("critical"), True),
        (check("passing"), check("warning"), True),
        (check("warning"), check("critical"), True),
        (check("critical"), check("critical", output="again"), True),
        (check("critical"), check("warning"), False),
        (check("warning"), check("passing"), False),
        (check("critical"), None, False),
        (check("critical"), replace(check("critical"), service_id="other"), False),
        (None, node_record("n"), True),
    ],
)
def test_only_changes_that_make_no_instance_healthier_overtake_a_gap(old, new, is_shown_at_once):
    key = body_key(old or new)
    before, after = (Entry(key, 1, body and encode_body(body), body) for body in (old, new))
    assert may_overtake(after, before) is is_shown_at_once


@pytest.mark.parametrize("event", ["join", "restart", "outage"])
def test_critical_instances_never_pass_while_they_are_fetched(event):
    cluster = Cluster(1, config=ReplicaConfig(page_bytes=512))
    checker, names = TransferChecker(cluster), [f"web{n}" for n in range(20)]
    host, reader = cluster.start_many(2)

    def register():
        for name in names:
            cluster.put(host, check("critical", name), service(name))
        checker.note_writes(host)

    if event == "restart":
        register()
    if event != "join":
        converge(cluster, limit_s=5)
    cluster.partition([host], [reader])
    if event == "restart":
        host = cluster.restart(host)
    register()
    cluster.run(1)
    cluster.put(host, *(check("critical", name, "refused") for name in names))
    cluster.run(1)
    cluster.heal()
    converge(cluster, limit_s=5)


def test_first_sync_ends_with_all_instances_of_a_host_that_writes_faster_than_it_is_fetched():
    cluster = Cluster(1, config=ReplicaConfig(page_bytes=256, flush_delay_s=60))
    host, names = cluster.start("host"), "abcdefghij"
    cluster.run(1)
    reader = cluster.start("reader")
    while not reader.is_ready:
        assert cluster.clock.now < 2
        cluster.put(host, *(service(name, int(1000 * cluster.clock.now)) for name in names))
        cluster.run(0.001)
    assert len(reader.shown.services("host")) == len(names)


def rewritten(names):
    writer = Writer(names)
    for name in names:
        writer.write(name)
    return writer


@pytest.mark.parametrize(("idle_scans", "visible"), [(1, "a4 b5 c6"), (2, "")])
def test_transfer_is_served_from_its_snapshot_until_that_is_idle(idle_scans, visible):
    writer, copy = rewritten("abc"), Copy()
    for _ in range(3):
        copy.apply(*copy.request(writer))
        for name in "abc":
            writer.write(name)
        for _ in range(idle_scans):
            writer.store.forget_deletes(before=lambda _: -1.0)
    assert copy.visible == visible
    copy.catch_up(writer)


def test_copy_with_a_gap_serves_the_state_before_the_gap():
    source, copy = Copy(page(0, 2, "a1 b2"), page(4, 5, "a5"), page(5, 6, "a6")), Copy()

    def served():
        (whole,) = source.store.pages(Want(False, page(0, 0).origin, 0, None), 10_000)
        return [entry.seq for entry in whole.entries]

    assert served() == [1, 2]
    source.apply(page(2, 3, "a3"))
    assert served() == [2, 3]
    copy.catch_up(source)
    source.apply(page(3, 4, "b4"))
    assert served() == [4, 6]


def test_peers_version_is_reached_although_received_pages_need_a_later_one():
    leader = Copy(page(0, 4, "a1 b3 c4"))
    copy = Copy(page(0, 1, "a1"), replace(page(1, 6, "c4 d6"), head=9))
    assert (copy.visible, copy.want(9)) == ("a1", (6, None))
    copy.catch_up(leader)


def test_withdrawal_that_arrived_before_the_first_page_applies_with_that_page():
    assert Copy(page(3, 4, "-a4"), page(0, 2, "a1 b2")).visible == "b2"


@pytest.mark.parametrize("deletion", [page(1, 3, "-a2 b3"), page(0, 3, "b3", floor=2, full=True)])
def test_deletion_waits_if_the_instances_next_registration_has_overtaken_it(deletion):
    copy = Copy(page(0, 1, "a1"), page(4, 5, "a5"), deletion)
    assert (copy.version, copy.visible) == ((1, 1), "a5")
    copy.apply(page(3, 5, "a5", floor=deletion.floor, full=deletion.is_full))
    assert copy.visible == "a5 b3"


def test_parts_of_a_fetched_page_wait_for_its_head():
    fetched = replace(page(0, 4, "a2 b4"), head=9)
    parts = list(pages_for_tree(fetched, ReplicaConfig(datagram_bytes_max=200)))
    assert (len(parts), Copy(*parts).visible) == (2, "")


@pytest.mark.parametrize("step", [1, 2])
def test_waiting_pages_are_limited_and_adjacent_ones_are_not_lost(step):
    last = 4 * PAGES_MAX
    copy = Copy(*(page(seq - 1, seq, f"a{seq}") for seq in range(2, last + 1, step)))
    assert len(copy.store.log(NODE).waiting.pages) <= PAGES_MAX
    copy.apply(page(0, 1, "b1"))
    assert copy.version == (1, last if step == 1 else 2)


@pytest.mark.parametrize("gap", [0, 1])
def test_waiting_entries_are_limited(gap):
    waiting = WaitingPages()
    for number, name in enumerate("abcdefgh"):
        seq = 2 + number * (1 + gap)
        waiting = waiting.with_page(page(seq - 1, seq, f"{name}{seq}"), entries_max=3)
        assert 0 < sum(len(one.entries) for one in waiting.pages) <= 3


def test_applied_pages_are_released_and_those_behind_a_second_gap_survive_a_merge():
    last = 2 * PAGES_MAX
    copy = Copy(*(page(seq - 1, seq, f"a{seq}") for seq in (2, *range(4, last + 1))))
    copy.apply(page(0, 1, "b1"), page(2, 3, "c3"))
    assert (copy.version, copy.store.log(NODE).waiting.pages) == ((1, last), ())


def test_waiting_page_does_not_bring_back_an_entry_that_was_purged():
    copy = Copy(page(0, 2, "a1 -b2"))
    copy.store.forget_deletes(before=lambda _: 1.0)
    copy.apply(replace(page(0, 4, "a1 -b2 c4"), head=9))
    assert [entry.seq for entry in copy.store.log(NODE).entries()] == [1]
