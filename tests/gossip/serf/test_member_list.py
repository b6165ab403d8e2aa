"""The transitions of the member list, and the indexes and records that must follow them."""

import pytest

from gossip.config import SerfConfig
from gossip.serf.events import MemberReaped
from gossip.serf.intents import RecentIntents
from gossip.serf.members import Members, as_member
from gossip.serf.removals import Cause, Removal, Removals
from gossip.swim.extensions.history import History, Step
from gossip.types import MemberState
from gossip.wire.serf_values import encode_tags
from tests.gossip.machines import drop_reasons, join_intent, leave_intent, name, node, of_type

CONFIG = SerfConfig(reconnect_timeout_s=100, tombstone_timeout_s=50, recent_intent_timeout_s=20)


class Bench:
    """A list of at most three members. Each step takes a second, and is a new Lamport time."""

    def __init__(self, steps="", config=CONFIG):
        self.now, self.effects, self.history = 0, [], History()
        self.members = Members(
            config, members_max=3, identity_tag="id", history=self.history, emit=self.effects.append
        )
        self.run(steps)

    def run(self, steps, number=1, host="a"):
        for step in steps.split():
            self.now += 1000 if step == "expire" else 1
            self._apply(step, node(number)._replace(meta=encode_tags({"id": host})), self.now)
        return self

    def _apply(self, step, alive, now):
        members, dead = self.members, alive._replace(state=MemberState.DEAD)
        force = members.handle_leave_intent
        {
            "join": lambda: members.handle_joined(alive, now=now),
            "update": lambda: members.handle_updated(alive, now=now),
            "fail": lambda: members.handle_gone(dead, now=now),
            "leave": lambda: members.handle_gone(alive._replace(state=MemberState.LEFT), now=now),
            "refute": lambda: members.handle_join_intent(join_intent(alive.name, now), now=now),
            "force": lambda: force(leave_intent(alive.name, now), now=now),
            "prune": lambda: force(leave_intent(alive.name, now, prune=True), now=now),
            "end-prune": lambda: members.prune(alive.name, now=now),
            "remove": lambda: members.remove_failed(members.get(alive.name), prune=False, now=now),
            "copy": lambda: members.copy_failed(as_member(dead), failed_at=now),
            "restore": lambda: members.restore_failed([(as_member(dead), now)]),
            "confirm": lambda: members.confirm_restored(()),
            "adopt": lambda: members.adopt([as_member(alive)]),
            "expire": lambda: members.reap(now=now),
        }[step]()

    def statuses(self):
        return {record.member.name: record.member.status for record in self.members}

    def causes(self):
        return [removal.cause for removal, _ in self.members.removals]


@pytest.mark.parametrize(
    ("steps", "status", "causes", "is_redialed"),
    [
        ("join", "alive", [], False),
        ("adopt", "alive", [], False),
        ("join restore", "alive", [], False),
        ("join force", "leaving", [], False),
        ("join force refute", "alive", [], False),
        ("join force fail", "left", [Cause.FORCED], False),
        ("join prune end-prune end-prune", None, [Cause.PRUNED], False),
        ("join leave", "left", [Cause.LEFT], False),
        ("join leave fail force", "left", [Cause.LEFT], False),
        ("join leave join", "alive", [], False),
        ("join leave expire", None, [], False),
        ("join fail leave refute adopt", "failed", [], True),
        ("join fail remove", "left", [Cause.FORCED], False),
        ("join fail prune", None, [Cause.PRUNED], False),
        ("join fail expire", None, [Cause.EXPIRED], True),
        ("join fail expire force", None, [Cause.EXPIRED], False),
        ("force join", "leaving", [], False),
        ("force refute join", "alive", [], False),
        ("force expire join", "alive", [], False),
        ("copy", "failed", [], False),
        ("join leave copy", "failed", [], False),
        ("restore confirm", None, [], False),
        ("restore join fail confirm", "failed", [], True),
    ],
)
def test_indexes_removals_and_revision_follow_each_transition(steps, status, causes, is_redialed):
    bench = Bench()
    members = bench.members
    for step in steps.split():
        before, revision = bench.statuses(), members.revision
        assert bench.run(step).statuses() == before or members.revision > revision
    assert (bench.statuses().get("m1"), bench.causes()) == (status, causes)
    assert (members.failed_count, members.left_count) == (status == "failed", status == "left")
    assert bool(members.lost) == is_redialed


@pytest.mark.parametrize("step", ["join", "update", "copy"])
def test_host_is_pruned_when_another_takes_its_name(step):
    bench = Bench("join" if step == "update" else "join fail").run(step, host="b")
    assert (bench.members.get("m1").member.tags, bench.causes()) == ({"id": "b"}, [Cause.PRUNED])


def test_swim_event_about_an_unknown_member_is_dropped():
    assert drop_reasons(Bench("update fail").effects) == ["serf-unknown-member"] * 2


@pytest.mark.parametrize(("steps", "ltime"), [("refute join", 1), ("join refute fail join", 2)])
def test_only_a_newer_intent_applies_after_a_join(steps, ltime):
    members = Bench(steps).members
    assert not members.handle_join_intent(join_intent("m1", ltime), now=9)
    assert not members.handle_leave_intent(leave_intent("m1", ltime), now=9)
    assert members.newer_ltimes({"m1": ltime, "m2": 0}) == [("m2", 0)]


@pytest.mark.parametrize(("steps", "step"), [("join", Step.LEAVING), ("join fail", Step.LEFT)])
def test_leave_intent_is_recorded_in_the_history(steps, step):
    assert [change.step for change in Bench(steps).run("force").history.of("m1")] == [step]


@pytest.mark.parametrize(("steps", "timeout_s"), [("join fail", 100), ("join fail force", 50)])
def test_member_is_listed_for_the_full_timeout_of_its_last_status(steps, timeout_s):
    bench = Bench(steps)
    for extra_s, count in (0, 1), (0.5, 0):
        bench.members.reap(now=bench.now + timeout_s + extra_s)
        assert len(bench.members) == count


@pytest.mark.parametrize(("first", "second"), [("fail", "leave"), ("leave", "fail")])
def test_full_list_gives_up_its_longest_gone_member_but_only_for_a_live_one(first, second):
    bench = Bench(f"join {first}").run(f"join {second}", 2).run("join", 3).run("copy", 9)
    assert [*bench.statuses()] == ["m1", "m2", "m3"]
    for number in (4, 5, 6):
        bench.run("join", number)
    assert [one.member.name for one in of_type(MemberReaped, bench.effects)] == ["m1", "m2"]


def test_changed_members_are_taken_once_and_include_restored_ones():
    bench = Bench("join")
    assert [*bench.members.take_changed()] == ["m1"]
    assert [*bench.run("restore", 2).members.take_changed()] == ["m2"]


def test_only_a_newer_intent_replaces_a_buffered_one_and_renews_it():
    intents = RecentIntents(size_max=2)
    for number in (1, 2):
        intents.record(join_intent(name(number), 5), now=0)
    stored = [intents.record(leave_intent("m1", ltime), now=9) for ltime in (4, 5, 6)]
    assert (stored, len(intents)) == ([False, False, True], 2)
    intents.forget_before(9)
    assert (len(intents), intents.leave_ltime("m1"), intents.join_ltime("m1")) == (1, 6, None)


def test_revision_of_the_removals_rises_with_each_change_and_only_then():
    removals, removal = Removals(), Removal(7, "m1", 1, Cause.LEFT)
    for at in (5, 6):
        removals.add(removal, at=at)
    removals.discard(8)
    removals.forget_before(5)
    assert ([*removals], removals.revision) == ([(removal, 5)], 1)
    removals.forget_before(6)
    assert ([*removals], removals.revision) == ([], 2)


@pytest.mark.parametrize(("failed_s", "left_s"), [(100, 50), (50, 100)])
def test_removal_is_remembered_for_the_longer_of_the_two_timeouts(failed_s, left_s):
    bench = Bench(
        "join leave", SerfConfig(reconnect_timeout_s=failed_s, tombstone_timeout_s=left_s)
    )
    for age_s, causes in (100, [Cause.LEFT]), (101, []):
        bench.members.reap(now=bench.now + age_s)
        assert bench.causes() == causes
