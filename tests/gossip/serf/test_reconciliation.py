"""Members copy the joins, failures and removals that they have missed from each other."""

import pytest
from msgspec.structs import replace

from gossip.config import SerfConfig
from gossip.serf import removals
from gossip.serf.events import MemberEvent, MemberFailed, MemberStatus
from gossip.serf.member_digest import BUCKETS
from gossip.serf.reconciliation import HostAlive, HostFailed, HostRemoved, Interest
from tests.gossip.machines import ME, Bench, address, alive, dead, name, node, of_type

EVERYTHING = Interest(1000, 1e6)
ALIVE, FAILED, LEFT = MemberStatus.ALIVE, MemberStatus.FAILED, MemberStatus.LEFT


def after(steps, bench=None, *, number=1, incarnation=1, host="a"):
    """Return a member that has seen these steps of one host."""
    bench, who = bench or Bench(identity_tag="id"), name(number)
    for step in steps.split():
        if step == "join":
            bench.receive(alive(number, incarnation, tags={"id": host}))
        elif step in ("fail", "leave"):
            bench.receive(dead(who, incarnation, who if step == "leave" else "other"))
        else:
            bench.machine.force_leave(who, prune=step == "prune", now=bench.now)
    return bench


def reports(source, target, interest=EVERYTHING):
    own, peer = (one.machine.reconciler.digest.listing(range(BUCKETS)) for one in (source, target))
    return source.machine.reconciler.reports(own, peer, interest, now=source.now)


def apply(found, target):
    return target.machine.apply_reports(found, source=address(99), now=target.now)


def copy(source, target, interest=EVERYTHING):
    return apply(reports(source, target, interest), target)


def status(bench):
    member = bench.machine.member(name(1))
    return member and member.status


def failed(bench):
    return [member.name for member, _ in bench.machine.failed()]


@pytest.mark.parametrize(
    ("here", "peer", "expected"),
    [
        ("", "join", ALIVE),
        ("", "join fail", FAILED),
        ("", "join leave", None),
        ("join", "", ALIVE),
        ("join", "join fail", ALIVE),
        ("join", "join leave", LEFT),
        ("join", "join leave prune", LEFT),
        ("join fail", "", FAILED),
        ("join fail", "join", FAILED),
        ("join fail", "join leave", LEFT),
        ("join fail", "join fail force", LEFT),
        ("join fail", "join fail prune", None),
        ("join fail", "join fail force prune", None),
        ("join leave", "join", LEFT),
        ("join leave", "join fail", LEFT),
        ("join fail prune", "join fail", None),
        ("prune", "join fail", None),
    ],
)
def test_status_after_copying_from_a_peer(here, peer, expected):
    target = after(here)
    target.now += 10
    copy(after(peer), target)
    assert (status(target), target.machine.is_suspect(name(1))) == (expected, False)


def test_live_host_that_a_peer_has_pruned_can_still_refute():
    target = after("join")
    copy(after("join fail prune"), target)
    assert (status(target), target.machine.is_suspect(name(1))) == (ALIVE, True)


@pytest.mark.parametrize(("steps", "expected"), [("join", ALIVE), ("join fail", FAILED)])
@pytest.mark.parametrize("removal", ["join leave", "join fail prune"])
def test_removal_does_not_apply_to_a_later_run_of_the_host(removal, steps, expected):
    stale, current = after(removal), after(steps, incarnation=2)
    stale.now += 10
    copy(stale, current)
    copy(current, stale)
    assert status(stale) == status(current) == expected
    assert [*stale.machine.reconciler.removals] == []


def test_removal_applies_to_an_earlier_failure_with_a_higher_incarnation():
    target = after("join fail", incarnation=2)
    target.now += 10
    copy(after("join fail prune"), target)
    assert status(target) is None


def test_removal_is_passed_on_by_a_member_that_never_listed_the_host():
    new, stale = after(""), after("join fail")
    copy(after("join fail prune"), new, replace(EVERYTHING, wants_all_removals=True))
    assert copy(stale, new) == []
    copy(new, stale)
    assert status(stale) is None


@pytest.mark.parametrize("first", ["join", "join fail"])
def test_host_whose_name_was_taken_does_not_return_after_its_successor_is_pruned(first):
    witness = after("join fail prune", after(first), incarnation=2, host="b")
    assert copy(after("join fail"), witness) == []


def test_later_of_two_failed_hosts_keeps_their_name():
    earlier, later = after("join fail"), after("join fail", host="b")
    earlier.now += 10
    copy(earlier, later)
    copy(later, earlier)
    assert [one.machine.member(name(1)).tags["id"] for one in (earlier, later)] == ["b", "b"]


def test_any_sign_of_life_ends_a_copied_failure():
    target = after("")
    copy(after("join fail"), target)
    copy(after("join"), target)
    assert status(target) is ALIVE


def test_copied_failure_keeps_its_age_and_is_not_copied_again_after_it_expires():
    source = after("join fail")
    source.now += 90
    target = Bench(identity_tag="id", serf=SerfConfig(reconnect_timeout_s=100))
    after("join fail", target, number=2)
    [event] = of_type(MemberEvent, copy(source, target))
    assert (type(event), event.is_copied) == (MemberFailed, True)
    target.run_for(20)
    copy(source, target)
    copy(target, source)
    assert (failed(target), failed(source)) == ([name(2)], [name(1), name(2)])


@pytest.mark.parametrize(
    ("interest", "numbers"),
    [(Interest(2, 99), [2, 3]), (Interest(9, 15), [3]), (Interest(0, 0, name(1).upper()), [1])],
)
def test_only_the_latest_failures_and_the_named_one_are_copied(interest, numbers):
    source, target = after(""), after("")
    for number in (1, 2, 3):
        after("join fail", source, number=number).now += 10
    copy(source, target, interest)
    assert failed(target) == [*map(name, numbers)]


def test_one_difference_among_many_members_costs_one_bucket_and_one_report():
    source, target = Bench(members=300), Bench(members=300)
    ours, theirs = (one.machine.reconciler.digest for one in (source, target))
    assert ours.total == theirs.total
    after("join fail", source, number=301)
    assert 0 < len(ours.listing(ours.differing(theirs.hashes))) < 15
    assert len(reports(source, target)) == 1
    copy(source, target)
    assert ours.total == theirs.total
    after("join", source, number=301, incarnation=2)
    assert ours.total != theirs.total
    after("leave", source, number=301, incarnation=2)
    assert ours.hashes == Bench(members=300).machine.reconciler.digest.hashes


@pytest.mark.parametrize(
    ("own", "peer", "expected"),
    [("join", "", [HostAlive]), ("join fail", "join fail", []), ("join leave", "", [])],
)
def test_only_what_the_peer_needs_is_reported(own, peer, expected):
    assert [*map(type, reports(after(own), after(peer)))] == expected


def test_copied_removal_keeps_its_time_and_cause_and_replaces_an_older_one():
    target, source = after("join fail"), after("join leave")
    source.now += 10
    copy(source, target)
    [(removal, at)] = kept = target.machine.reconciler.removals
    assert (removal.cause, at) == (removals.Cause.LEFT, target.now - 10)
    revision = kept.revision
    copy(after("join leave", incarnation=5), target, replace(EVERYTHING, wants_all_removals=True))
    assert ([one.incarnation for one, _ in kept], kept.revision > revision) == ([5], True)


def test_repeated_report_does_not_change_the_time_of_a_failure():
    target = after("")
    found = reports(after("join fail"), target)
    apply(found, target)
    target.now += 10
    assert apply(found, target) == []


def test_removals_are_limited_in_number_and_age(monkeypatch):
    monkeypatch.setattr(removals, "REMOVALS_MAX", 2)
    bench = Bench(serf=SerfConfig(reconnect_timeout_s=50, tombstone_timeout_s=10))
    for number in (1, 2, 3):
        after("join leave", bench, number=number)
    bench.run_for(49)
    assert [one.name for one, _ in bench.machine.reconciler.removals] == [name(2), name(3)]
    bench.run_for(20)
    assert [*bench.machine.reconciler.removals] == []


@pytest.mark.parametrize(
    "fields",
    [
        *({"name": one} for one in ("", "n" * 256, ME)),
        *({"addr": b"1"}, {"port": 2**16}, {"meta": bytes(513)}),
        *({"incarnation": 2**32}, {"state": 9}, {"vsn": b""}),
    ],
)
def test_invalid_report_is_ignored(fields):
    invalid = node(1)._replace(**fields)
    assert apply([HostAlive(invalid), HostFailed(invalid, 1)], Bench()) == []


@pytest.mark.parametrize(
    ("field", "valid", "invalid"),
    [
        ("name", "n" * 255, "n" * 256),
        ("port", 1, 0),
        ("meta", bytes(512), bytes(513)),
        ("incarnation", 0, -1),
        ("incarnation", 2**32 - 1, 2**32),
    ],
    ids=["name", "port", "meta", "first incarnation", "last incarnation"],
)
def test_report_is_accepted_up_to_the_limit_of_each_field(field, valid, invalid):
    for value, count in (valid, 1), (invalid, 0):
        assert len(apply([HostFailed(node(1)._replace(**{field: value}), 1)], Bench())) == count


def test_failed_member_whose_tags_cannot_be_encoded_again_is_not_reported():
    source = Bench()
    source.receive(alive(1, meta=b"r" * 512))
    assert reports(after("fail", source), Bench()) == []


def test_reported_removal_of_the_local_member_is_ignored():
    target, removal = (
        Bench(),
        removals.Removal(removals.host_key(ME, ""), ME, 1, removals.Cause.LEFT),
    )
    assert (apply([HostRemoved(removal, 0)], target), target.machine.incarnation) == ([], 1)


def test_each_report_sees_the_result_of_the_earlier_ones():
    effects = apply([HostAlive(node(1)), HostFailed(node(1), 1)], Bench())
    assert of_type(MemberFailed, effects) == []


def test_failed_member_with_capitals_is_found_by_its_lowercase_name():
    source = Bench()
    apply([HostFailed(node(1)._replace(name="Web"), 1)], source)
    assert len(reports(source, Bench(), Interest(0, 0, "web"))) == 1
