"""The entries that the change history gets for sequences of catalog changes."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.history.change_entries import LOST_TAGS_MAX
from svcmesh.catalog.history.change_log import REPLICATION_S
from svcmesh.catalog.history.change_tracker import TAG_LETTERS_MAX
from svcmesh.catalog.history.departures import REMOVAL_S
from svcmesh.catalog.history.interruptions import Arrival
from svcmesh.catalog.replica.changes import (
    NodeBound,
    NodeHealthChanged,
    NodeUnbound,
    OwnNode,
)
from svcmesh.catalog.view.view import NO_NODE
from svcmesh.routing.definition import parse_policy
from tests.svcmesh.catalog.history.history import (
    DB,
    DOWN,
    FAILING,
    JOINED,
    LEFT,
    PASSING,
    PENDING,
    UP,
    WEB,
    History,
)
from tests.svcmesh.catalog.view.nodes import (
    A,
    check,
    delete,
    maintenance,
    node,
    put,
    sidecar,
)
from tests.svcmesh.queries.records import query_record

INTERRUPTED = Arrival(interrupted={"a"})


@pytest.mark.parametrize(
    ("before", "has_failed", "text"),
    [
        ([], False, ""),
        ([put(FAILING)], True, ""),
        ([put(FAILING), put(PASSING)], False, ""),
        ([put(check("warning", "web"))], False, ""),
        ([put(check("critical", "other"))], False, ""),
        ([put(FAILING), put(maintenance())], False, ""),
        ([put(FAILING), delete(FAILING), REMOVAL_S / 2], True, ""),
        ([put(FAILING), delete(FAILING), REMOVAL_S], False, ""),
        ([put(FAILING), delete(FAILING), put(FAILING), REMOVAL_S], True, ""),
        ([DOWN, UP], False, ""),
        ([DOWN, LEFT, JOINED], False, ""),
        ([LEFT], False, "when its node left"),
        ([DOWN, LEFT], True, "when its failed node was removed"),
        ([INTERRUPTED, LEFT], True, "when its failed node was removed"),
        ([INTERRUPTED], True, "while its agent was unreachable or had crashed"),
        ([put(FAILING), INTERRUPTED], True, ""),
    ],
)
def test_removal_without_a_stated_reason_is_judged_by_what_preceded_it(before, has_failed, text):
    entry = History(*before, delete(WEB)).last_of()
    assert (entry.has_failed, entry.text, entry.lost_tags) == (has_failed, text, ("blue",))


@pytest.mark.parametrize("hidden_s", [1, 60])
def test_records_that_arrive_after_their_node_has_gone_do_not_change_the_reason(hidden_s):
    history = History(DOWN, LEFT, delete(WEB))
    removal = history.last_of()
    history.run(1, put(WEB), hidden_s, delete(WEB))
    assert removal.has_failed
    assert history.last_of() == removal


@pytest.mark.parametrize(
    ("between", "text"),
    [
        ([60 - REPLICATION_S, delete(WEB)], "automatically, because check c was critical for 1m"),
        ([59 - REPLICATION_S, delete(WEB)], "while check c was critical"),
        ([delete(WEB), REPLICATION_S], "while check c was critical"),
        ([delete(WEB), REPLICATION_S + 1], ""),
        ([delete(WEB, failure="")], ""),
        ([delete(WEB, failure="stated")], "stated"),
        ([60, LEFT, delete(WEB)], "when its node left"),
        ([60, put(replace(WEB, tags=()))], "tags"),
    ],
)
def test_removed_critical_check_explains_only_a_recent_deregistration(between, text):
    assert History(put(FAILING), *between, delete(FAILING)).last_of().text == text


@pytest.mark.parametrize(
    ("before", "service_id", "crash", "stated"),
    [
        ([put(FAILING)], "web", "", "while check c was critical"),
        ([put(FAILING), delete(FAILING), REMOVAL_S], "web", "", ""),
        ([put(replace(FAILING, id="container:web", output=""))], "web", "", ""),
        (
            [put(replace(FAILING, id="container:web", output="unhealthy"))],
            "web",
            "",
            "while check container:web was critical",
        ),
        ([put(maintenance("web"))], "other", "killed", "after a crash: killed"),
        ([put(maintenance("web")), put(sidecar())], "proxy", "killed", ""),
    ],
)
def test_agent_states_a_failure_only_outside_maintenance(before, service_id, crash, stated):
    history = History(*before)
    removals = history.tracker.removals
    assert removals.own_failure(service_id, crash, now_utc=history.now_utc) == stated


@pytest.mark.parametrize(("result", "has_failed"), [(PENDING, False), (FAILING, True)])
@pytest.mark.parametrize(("name", "is_renamed"), [("WEB", False), ("api", True)])
def test_redefined_instance_leaves_its_former_names(name, is_renamed, result, has_failed):
    log = History(put(result), put(replace(WEB, name=name, tags=()))).log
    assert log.departure("web", "blue").has_failed is has_failed
    assert bool(log.departure("web", None)) is is_renamed
    assert not log.has_lost_tag("api", "blue")


def test_number_and_length_of_lost_tags_are_limited():
    longest = "x" * TAG_LETTERS_MAX
    tags = ("blue", longest + "x", longest, *map(str, range(LOST_TAGS_MAX)))
    assert History(put(replace(WEB, tags=tags)), put(WEB)).last_of().lost_tags == tags[2:-1]


def test_sidecar_leaves_the_mesh_name_only_if_its_instance_remains():
    history = History(put(proxy := sidecar(DestinationServiceID="web")))
    for steps, name in [
        ([], ""),
        ([delete(proxy)], "Web"),
        ([put(proxy), delete(WEB), delete(proxy)], ""),
    ]:
        history.run(*steps)
        assert history.last_of("proxy").stands_for == name


def test_check_of_a_sidecar_fails_as_planned_during_the_maintenance_of_its_instance():
    alias = check("critical", "proxy", output="maintenance")
    history = History(put(sidecar()), put(maintenance("web")), 10)
    for steps in [put(alias)], [delete(sidecar()), delete(alias)]:
        history.run(*steps)
        entry = history.log.last(("a", "c", "c"))
        assert (entry.served_id, entry.maintenance_utc) == ("web", 100)


@pytest.mark.parametrize(
    ("steps", "has_answered"),
    [
        ([put(WEB)], True),
        ([put(FAILING), put(WEB)], False),
        ([put(maintenance("web")), put(PASSING), put(WEB)], False),
        ([put(WEB), REPLICATION_S, put(FAILING), delete(WEB)], False),
        ([put(WEB), REPLICATION_S + 1, put(FAILING), delete(WEB)], True),
        ([put(WEB), put(PENDING), put(FAILING), LEFT, delete(WEB)], False),
        ([put(WEB), put(PENDING), put(PASSING), put(FAILING), delete(WEB)], True),
        ([put(WEB), 60, put(replace(WEB, port=1)), put(FAILING), delete(WEB)], True),
        ([put(PASSING), put(FAILING), put(WEB), delete(WEB)], True),
    ],
)
def test_instance_has_answered_unless_it_was_critical_from_the_start(steps, has_answered):
    assert History(delete(WEB), *steps).last_of().has_answered is has_answered


@pytest.mark.parametrize(
    ("steps", "reported"),
    [
        ([JOINED, put(replace(WEB, create_index=7)), put(node("a", id="new"))], []),
        ([put(PENDING), put(replace(PENDING, notes="new"))], ["health >critical"]),
        ([put(PENDING), put(PASSING)], []),
        ([delete(WEB), put(WEB), put(FAILING), put(PASSING)], ["deregistered", "registered"]),
        ([put(PASSING), put(replace(PASSING, interval="1s"))], ["redefined"]),
        ([put(check("passing")), put(check("passing", timeout="1s"))], ["node redefined"]),
        ([put(node("a", "10.0.0.2"))], ["node redefined"]),
        ([LEFT, LEFT, put(node("a", "10.0.0.2")), put(FAILING)], ["node left"]),
        ([put(node("db"), DB), delete(node("a"))], ["node joined"]),
        ([put(parse_policy("web", {}), NO_NODE)], ["routing policy"]),
        ([put(query_record(name), NO_NODE) for name in "ab"], ["prepared query"] * 3),
    ],
)
def test_only_real_changes_after_the_sync_are_reported(steps, reported):
    assert History(*steps).reported() == reported
    syncing = History()
    syncing.run(*steps, is_synced=False)
    assert syncing.reported() == []


@pytest.mark.parametrize(
    "comeback",
    [[NodeHealthChanged("b", True)], [NodeUnbound("b"), NodeBound("b", "b", is_alive=True)]],
)
def test_records_of_a_node_that_was_found_failed_are_not_new_until_it_is_back(comeback):
    b = OwnNode("b")
    history = History(NodeBound("b", "b", is_alive=False), put(WEB, b), put(FAILING, b))
    assert history.reported() == []
    history.run(*comeback, put(sidecar(), b), delete(WEB, b))
    assert history.reported()[-2:] == ["registered", "deregistered"]
    assert history.log.departure("web", None).has_failed


def test_failures_end_with_the_removal_of_their_node():
    assert History(put(FAILING), DOWN, LEFT, delete(FAILING)).log.not_passing() == []


@pytest.mark.parametrize(
    ("earlier", "synced", "added"),
    [
        ([DOWN], [DOWN], []),
        ([], [DOWN], ["node failed passing>critical"]),
        ([put(FAILING)], [put(PENDING), put(FAILING)], []),
        ([put(FAILING)], [put(PENDING), put(PASSING)], ["health critical>passing"]),
        ([], [put(PENDING), put(PASSING)], []),
    ],
)
def test_restarted_agent_reports_only_the_statuses_that_have_changed(earlier, synced, added):
    history = History(*earlier)
    before, history.log.began_utc = history.reported(), 1
    history.start()
    history.run(*synced, is_synced=False)
    assert history.reported() == before + added


def test_maintenance_that_a_sync_brings_may_be_as_old_as_the_gap():
    history = History()
    history.log.note_isolation(since_utc=40)
    history.run(put(maintenance()), is_synced=False)
    assert history.log.maintenance_since(A, [maintenance().id]) == 40


def test_new_registration_is_compared_with_the_previous_one():
    assert History(delete(WEB), put(replace(WEB, port=80))).last_of().edits == (("port", "", "80"),)


def test_only_external_records_name_their_writer():
    assert [one.writer for one in History(delete(WEB), put(WEB, DB)).log.latest()] == ["a", ""]


def test_history_has_neither_the_id_nor_the_token_of_a_prepared_query():
    query = query_record("", token="secret")
    [entry] = History(put(query, NO_NODE)).log.latest()
    assert entry.edits == (("prepared query 00000000", "", "service web, token"),)
    assert query.id not in repr(entry)
