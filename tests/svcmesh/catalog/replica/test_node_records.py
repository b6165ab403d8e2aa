"""One agent's copy of a node's records, while that node writes, purges and restarts."""

from random import Random

import pytest

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.changes import CatalogDropped, NodeRestarted
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import FROM_THE_START, Want
from svcmesh.catalog.replica.node_records import BUILDING_S
from tests.svcmesh.catalog.replica.replicas import scenario
from tests.svcmesh.catalog.replica.writers import NODE, Copy, Writer, page

SEEDS = 30
OTHERS = [NodeId(f"other{n}") for n in range(3)]


# Changes in the middle of a transfer

CHANGES = {
    "write": lambda writer: writer.write("z"),
    "update of a sent record": lambda writer: writer.write("b"),
    "update of an unsent record": lambda writer: writer.write("e"),
    "delete": lambda writer: writer.write("b", is_deleted=True),
    "purge": lambda writer: writer.delete_and_purge("b"),
    "restart": lambda writer: writer.restart("cz"),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("has_purged", [False, True])
def test_transfer_ends_with_the_writers_records_if_they_change_between_pages(change, has_purged):
    for pages_before in range(6):
        for earlier_copy in ("none", "same run", "earlier run"):
            writer, copy = Writer("ab"), Copy()
            if earlier_copy != "none":
                copy.catch_up(writer)
            if earlier_copy == "earlier run":
                writer.restart("ab")
            for name in "cde":
                writer.write(name)
            if has_purged:
                writer.delete_and_purge("a")
            for _ in range(pages_before):
                copy.apply(*copy.request(writer))
            CHANGES[change](writer)
            copy.catch_up(writer)
            assert copy.apply(writer.write("y")) == [True]
            assert (copy.version, copy.visible) == (writer.version, writer.visible)


@pytest.mark.parametrize(("deleted", "is_postponed"), [("bcd", True), ("bcde", False)])
def test_transfer_postpones_a_purge_up_to_a_bound(deleted, is_postponed):
    writer, copy = Writer("abcdefgh", tombstones_max=2), Copy()
    writer.delete_and_purge("a")
    for name in deleted:
        copy.apply(*copy.request(writer))
        writer.write(name, is_deleted=True)
        writer.store.forget_deletes(before=lambda _: 1.0)
    assert (writer.log.tombstones > 0) is is_postponed
    copy.catch_up(writer)


def test_transfer_of_one_page_postpones_no_purge():
    writer = Writer("ab")
    writer.write("a", is_deleted=True)
    writer.store.pages(Want(False, writer.log.origin, 0, 0), 10_000)
    writer.store.forget_deletes(before=lambda _: 1.0)
    assert writer.log.tombstones == 0


def test_records_that_were_updated_after_a_purge_stay_visible_during_a_full_transfer():
    writer, copy = Writer("abcd"), Copy()
    copy.catch_up(writer)
    writer.delete_and_purge("a")
    for name in "bcd":
        writer.write(name)
    while any(copy.apply(*copy.request(writer))):
        assert copy.visible in ("a1 b2 c3 d4", "b6 c7 d8")
    assert copy.visible == "b6 c7 d8"


def test_copies_with_equal_versions_have_equal_records_despite_late_pages_and_purges():
    for seed in range(SEEDS):
        with scenario(seed):
            rng, writer, copies, in_flight = Random(seed), Writer("abc"), [Copy(), Copy()], []
            for _ in range(40):
                copy, name, chance = rng.choice(copies), rng.choice("abcdef"), rng.random()
                if chance < 0.02:
                    writer.restart(rng.sample("abcdef", 3))
                elif chance < 0.1:
                    rng.choice([writer, copy]).store.forget_deletes(before=lambda _: 1.0)
                elif chance < 0.3:
                    in_flight.append((copy, [writer.write(name, is_deleted=rng.random() < 0.5)]))
                elif chance < 0.7:
                    in_flight.append((copy, copy.request(rng.choice([writer, writer, *copies]))))
                if in_flight and rng.random() < 0.5:
                    receiver, pages = in_flight.pop(rng.choice([0, -1, -1]))
                    receiver.apply(*pages)
                    assert receiver.version != writer.version or receiver.visible == writer.visible
            for copy in copies:
                copy.catch_up(writer)


def test_record_that_arrived_out_of_order_is_removed_if_its_tombstone_was_purged():
    writer = Writer("a")
    copy = Copy(writer.write("b"))
    writer.delete_and_purge("b")
    copy.catch_up(writer)
    assert copy.visible == "a1"


@pytest.mark.parametrize("earlier", [[], [page(0, 1, "x1", epoch=0)]])
@pytest.mark.parametrize("late", [page(1, 2, "b2"), page(2, 3, "b3"), page(0, 3, "a1 b3")])
def test_late_page_does_not_add_a_purged_record_to_a_full_transfer(earlier, late):
    copy = Copy(*earlier, page(0, 1, "a1", floor=4, full=True), late)
    copy.apply(page(4, 5, "c5"), page(1, 4, floor=4, full=True))
    assert (copy.version, copy.visible) == ((1, 5), "a1 c5")


# Requests and replies

CURRENT = [page(0, 3, "a1 b3", epoch=2)]
FIRST_FULL = [page(0, 3, "a3", epoch=2, floor=6, full=True)]
RESTARTING = [*CURRENT, page(0, 2, "a2", epoch=4, base=9)]


@pytest.mark.parametrize(
    ("stored", "peer", "expected"),
    [
        ([], {"through": 0}, None),
        ([], {"through": 1}, (0, None)),
        ([], {"through": 0, "loose": 7}, (0, None)),
        (CURRENT, {"epoch": 1, "through": 9}, None),
        (CURRENT, {"epoch": 3, "through": 1}, (0, None)),
        (CURRENT, {"epoch": 2, "through": 4}, (3, None)),
        (CURRENT, {"epoch": 2, "through": 2, "loose": 7, "hash": 2**64}, None),
        (CURRENT, {"epoch": 2, "through": 3, "loose": 7}, (3, None)),
        (CURRENT, {"epoch": 2, "through": 3, "loose": 7, "loose_after": 5}, (5, None)),
        (CURRENT, {"epoch": 2, "through": 3, "hash": 0}, None),
        (CURRENT, {"epoch": 2, "through": 3, "hash": 2**64}, (0, FROM_THE_START)),
        ([*CURRENT, page(5, 6, "b6", epoch=2)], {"epoch": 2, "through": 3, "hash": 2**64}, None),
        (FIRST_FULL, {"epoch": 2, "through": 9}, (3, 6)),
        ([page(0, 6, "a3", floor=6, full=True)], {"through": 9}, (6, None)),
        ([page(0, 1, "a1", floor=6)], {"through": 9}, (0, None)),
        (RESTARTING, {"epoch": 4, "through": 9}, (2, None)),
        (RESTARTING, {"epoch": 4, "through": 2}, None),
        (RESTARTING, {"epoch": 5, "through": 1}, (0, None)),
        (RESTARTING, {"epoch": 2, "through": 9}, None),
        (RESTARTING, {"epoch": 2, "through": 9, "now": BUILDING_S}, (3, None)),
        ([*CURRENT, page(0, 2, epoch=4, floor=6, full=True)], {"epoch": 4, "through": 9}, (2, 6)),
        ([*CURRENT, page(0, 2, epoch=2, full=True)], {"epoch": 2, "through": 9}, (2, 0)),
    ],
)
def test_request_asks_only_for_what_the_peer_has_and_the_copy_lacks(stored, peer, expected):
    assert Copy(*stored).want(**peer) == expected


def test_identical_copy_is_not_requested():
    copy = Copy(*CURRENT)
    assert copy.store.want(copy.store.summary(NODE), loose_after=0, now=0.0) is None


@pytest.mark.parametrize(
    ("after", "full_floor", "expected"),
    [
        (3, None, [(3, 5, False)]),
        (2, None, [(0, 5, True)]),
        (5, None, [(6, 7, False), (8, 9, False)]),
        (7, None, [(8, 9, False)]),
        (2, 3, [(2, 5, True)]),
        (5, 3, [(5, 5, True)]),
        (4, 1, [(0, 5, True)]),
        (0, FROM_THE_START, [(0, 5, True)]),
    ],
)
def test_reply_starts_over_if_the_requester_may_have_missed_a_purged_tombstone(
    after, full_floor, expected
):
    copy = Copy(page(0, 5, "a1 b5", floor=3, full=True), page(6, 7, "a7"), page(8, 9, "b9"))
    pages = copy.store.pages(Want(False, Origin(NODE, 1), after, full_floor), 10_000)
    assert [(one.after, one.through, one.is_full) for one in pages] == expected


@pytest.mark.parametrize("origin", [Origin(NODE, 1), Origin(NODE, 3), Origin(OTHERS[0], 2)])
def test_request_for_another_run_or_an_unknown_node_gets_no_records(origin):
    assert Copy(*CURRENT).store.pages(Want(False, origin, 0, None), 10_000) == []


# Applying pages


@pytest.mark.parametrize(
    ("received", "is_new", "visible"),
    [
        (page(0, 2, "a1 b2"), False, "a1 e9"),
        (page(8, 9, "e9"), False, "a1 e9"),
        (page(6, 9, "e9"), True, "a1 e9"),
        (page(0, 9, "x9", epoch=0), False, "a1 e9"),
        (page(3, 4), True, "a1 e9"),
        (page(0, 4, "a1 b2 c4"), True, "a1 c4 e9"),
        (page(5, 6, "c6"), True, "a1 e9"),
        (page(5, 6, "e6"), True, "a1 e9"),
        (page(10, 13, "a11 -e12 h13"), True, "a11"),
    ],
)
def test_page_changes_only_records_that_it_has_in_a_newer_version(received, is_new, visible):
    copy = Copy(page(0, 3, "a1 e2 -b3"), page(8, 9, "e9"))
    copy.store.forget_deletes(before=lambda _: 1.0)
    assert (copy.apply(received), copy.visible) == ([is_new], visible)


@pytest.mark.parametrize(
    "stored", [[], [page(0, 1, "a1")], [page(0, 0, "a2", epoch=0)], [page(0, 0)]]
)
def test_middle_of_a_full_transfer_is_ignored_without_its_start(stored):
    copy = Copy(*stored)
    version, visible = copy.version, copy.visible
    assert copy.apply(page(2, 9, "b9", floor=5, full=True)) == [False]
    assert (copy.version, copy.visible) == (version, visible)
    assert copy.want(9)[1] is None


def test_new_instances_after_a_gap_appear_when_it_closes():
    copy = Copy(page(0, 1, "a1"))
    assert (copy.apply(page(2, 5, "b3 c4 d5")), copy.visible) == ([True], "a1")
    assert (copy.apply(page(1, 2)), copy.visible) == ([True], "a1 b3 c4 d5")


def test_full_transfer_completes_although_its_first_page_arrives_twice():
    first = page(0, 1, "a1", floor=5, full=True)
    copy = Copy(first, first, page(1, 2, "b2", floor=5, full=True))
    assert copy.want(9) == (2, 5)


def test_full_transfer_ignores_a_page_that_does_not_continue_it():
    copy = Copy(page(0, 1, "a1"), page(0, 2, "b2", floor=5, full=True))
    assert copy.apply(page(3, 6, "x6", floor=5, full=True)) == [False]
    copy.apply(page(2, 5, "c3", floor=5, full=True))
    assert copy.visible == "b2 c3"


def test_first_copy_is_visible_while_its_full_transfer_continues():
    for stored in ([], [page(0, 0)]):
        copy = Copy(*stored, page(0, 1, "a1", floor=5, full=True))
        copy.apply(page(1, 2, "b2", floor=5, full=True))
        assert (copy.visible, copy.want(9)) == ("a1 b2", (2, 5))


def test_refetched_records_replace_the_visible_ones_only_when_they_are_as_recent():
    copy = Copy(page(0, 4, "a1 b2 c4"), page(7, 8, "-c8"), page(8, 9, "a9"))
    copy.apply(page(0, 3, "a1 c3", floor=2, full=True))
    assert (copy.version, copy.visible) == ((1, 4), "a9 b2")
    copy.apply(page(3, 4, "c4", floor=2, full=True))
    assert (copy.version, copy.visible) == ((1, 4), "a9")
    assert not copy.count(NodeRestarted)


def test_broadcast_is_visible_during_a_refetch_and_afterward():
    copy = Copy(page(0, 2, "a1 b2"), page(0, 2, "b2", floor=5, full=True))
    copy.apply(page(6, 8, "b7 c8", floor=5))
    assert copy.visible == "a1 b7"
    copy.apply(page(2, 6, floor=5, full=True))
    assert copy.visible == "b7 c8"


def test_records_of_a_later_run_appear_together_and_replace_all_earlier_ones():
    copy = Copy(page(0, 7, "a6 b7"), page(8, 9, "b9"))
    copy.apply(page(1, 2, "d2", epoch=2, base=3), page(0, 1, "a1", epoch=2, base=3))
    assert (copy.visible, copy.count(NodeRestarted)) == ("a6 b9", 0)
    copy.apply(page(2, 3, "e3", epoch=2, base=3))
    assert (copy.visible, copy.count(NodeRestarted)) == ("a1 d2 e3", 1)


@pytest.mark.parametrize("stored", [[], [page(0, 0, epoch=0)], [page(0, 0)]])
def test_first_records_of_a_node_are_hidden_until_its_initial_set_is_complete(stored):
    copy = Copy(*stored, page(0, 3, "a1 b2 c3", base=4), page(4, 5, "e5"))
    assert (copy.version, copy.visible) == ((1, 3), "")
    copy.apply(page(3, 4, "d4"))
    assert copy.visible == "a1 b2 c3 d4 e5"


def test_visible_records_stay_visible_if_a_page_announces_a_larger_initial_set():
    copy = Copy(page(0, 1, "a1"), page(1, 2, "b2", base=5), page(2, 3, "c3"))
    assert copy.visible == "a1 b2 c3"


def test_duplicate_page_can_announce_a_larger_initial_set():
    copy = Copy(page(0, 1, "a1", base=2), page(0, 1, "a1", base=3), page(1, 2, "b2"))
    assert copy.visible == ""


@pytest.mark.parametrize("is_stalled", [False, True])
def test_transfer_of_a_later_run_is_replaced_only_if_it_has_stalled(is_stalled):
    copy = Copy(*RESTARTING)
    copy.apply(page(0, 2 if is_stalled else 3, "a2", epoch=4, base=9), now=BUILDING_S - 1)
    copy.apply(page(0, 1, "z1", epoch=3), now=BUILDING_S)
    assert copy.visible == ("z1" if is_stalled else "a1 b3")


def test_transfer_of_a_later_run_has_priority_from_its_first_page_even_without_records():
    copy = Copy(*CURRENT)
    copy.apply(page(0, 0, epoch=4, base=9), page(0, 1, "z1", epoch=3), now=100.0)
    assert copy.visible == "a1 b3"


# Limits


@pytest.mark.parametrize("text", ["a1 b2 c3 d4", "a1 b2 c3 -x4 d5"])
def test_record_over_the_limit_is_rejected_but_updates_and_deletes_are_not(text):
    copy = Copy(page(0, 5, text), records_per_origin_max=3)
    assert (copy.visible, copy.version, copy.count(CatalogDropped)) == ("a1 b2 c3", (1, 0), 1)
    copy.apply(page(5, 8, "a6 -b7 e8"))
    assert copy.visible == "a6 c3"


def test_page_is_not_applied_beyond_its_first_rejected_record():
    copy = Copy(page(0, 1, "a1"), page(1, 3, "b2 -a3"), records_per_origin_max=1)
    assert (copy.visible, copy.version) == ("a1", (1, 1))


def test_tombstones_are_limited_on_arrival_and_reduced_further_by_a_purge():
    copy = Copy(page(0, 2, "-a1 -b2"), page(2, 5, "-c3 -d4 -e5"), tombstones_max=2)
    assert (copy.store.log(NODE).tombstones, copy.version) == (4, (1, 2))
    copy.store.forget_deletes(before=lambda _: -1.0)
    assert copy.store.log(NODE).tombstones == 2


def test_tombstone_is_retained_from_the_time_of_its_receipt():
    copy = Copy()
    copy.apply(page(0, 1, "-a1"), now=50.0)
    for before, floor in ((49.0, 0), (51.0, 1)):
        copy.store.forget_deletes(before=lambda _, at=before: at)
        assert copy.store.summary(NODE).floor == floor


def test_out_of_order_tombstones_are_limited_but_those_of_known_records_are_not():
    copy = Copy(page(0, 1, "a1"), page(2, 6, "-x3 -y4 -z5 -a6"), tombstones_max=1)
    assert (copy.visible, copy.store.log(NODE).tombstones) == ("", 3)


@pytest.mark.parametrize("release", ["bind", "drop", "expire"])
def test_slot_of_an_unknown_node_is_released_exactly_once(release):
    first, second, third = (page(0, 1, "a1", node=node) for node in OTHERS)
    copy = Copy(first, unbound_max=1)
    assert copy.apply(second, page(0, 1, "a1")) == [False, True]
    assert copy.count(CatalogDropped) == 1
    for node in (NODE, OTHERS[0], OTHERS[0]):
        if release == "expire":
            copy.store.drop_unbound(before=1.0)
        else:
            getattr(copy.store, release)(node)
    assert copy.apply(second, third) == [True, False]


def test_only_nodes_that_have_long_been_unknown_expire():
    old, joined, recent = OTHERS
    copy = Copy(*(page(0, 1, "a1", node=node) for node in (NODE, old, joined)))
    copy.apply(page(0, 1, "a1", node=recent), now=5.0)
    copy.store.bind(joined)
    copy.store.bind(NodeId("without records"))
    copy.store.drop_unbound(before=5.0)
    assert [node for node in (NODE, *OTHERS) if copy.store.summary(node)] == [NODE, joined, recent]


@pytest.mark.parametrize(
    "change",
    [
        lambda writer: writer.write("b"),
        lambda writer: writer.apply(page(1, 2, "b2")),
        lambda writer: writer.store.adopt(Log(Origin(NODE, 2))),
        lambda writer: writer.store.bind(NODE),
        lambda writer: writer.store.drop(NODE),
    ],
)
def test_every_change_of_a_node_updates_its_anti_entropy_hash(change):
    writer = Writer("a")
    writer.touched.clear()
    change(writer)
    assert writer.touched == {NODE}
