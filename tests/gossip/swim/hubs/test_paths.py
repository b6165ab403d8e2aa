"""Tests of paths decide whether the local member is a dependent."""

from unittest.mock import Mock

import pytest

from gossip.swim.effects import OpenTcpPing
from gossip.swim.hubs.paths import FIRST_PINGS, PINGS, PathTester
from gossip.swim.hubs.pings import HubAnswer
from gossip.swim.hubs.topology import INBOUND, cause_for
from gossip.swim.tcp_ping import NO_RESPONSE, REFUSED, TIMEOUT
from gossip.wire.messages import (
    IndirectPing,
    Ping,
)
from tests.gossip.machines import (
    address,
    alive,
    of_type,
)
from tests.gossip.swim.bench import addressed
from tests.gossip.swim.hubs.bench import HubBench, recipients

BLOCKED = cause_for("m2")


class PathBench(HubBench):
    """Has a separate `PathTester`, whose pings get no ack. Hubs reply with `hub_answer`."""

    def __init__(self, roles, hub_answer=HubAnswer.REACHED):
        super().__init__(roles)
        self.ask = Mock(side_effect=lambda _, now, then: hub_answer and then(hub_answer, now))
        self.paths = PathTester(self.context, self.packets, Mock(ask=self.ask), self.effects.append)

    def check(self, number=2, **options):
        return self.call(self.paths.check, self.entry(number), **options)

    def ack(self):
        """Ack the last ping, and return the members that are pinged as a result."""
        seq_no = addressed(Ping, self.effects)[-1][1].seq_no
        return recipients(Ping, self.call(self.paths.handle_ack, seq_no))


def reviewed(roles, silent=()):
    bench = HubBench(roles)
    bench.silent = {*map(address, silent)}
    bench.notice_roles()
    bench.run_for(0.5)
    return bench


@pytest.mark.parametrize(
    ("roles", "pinged"),
    [
        ("o HRoo", [3, 4]),
        ("o Hood", [2, 3]),
        ("d Hood", [2, 3]),
        ("o Hod", [2, 3]),
        ("o Hoi", [2]),
        ("2 Hi", [2]),
        ("o Ho22oo", [2, 5, 6]),
        ("o Ho222ooo", [6, 7, 8]),
        ("o H2222", [2, 3, 4, 5]),
        ("H Hoo", []),
        ("o oo", []),
    ],
)
def test_first_review_pings_the_required_members(roles, pinged):
    assert recipients(Ping, reviewed(roles).effects) == pinged


def test_review_skips_suspects_and_spends_its_sample_on_required_members(monkeypatch):
    monkeypatch.setattr("gossip.swim.hubs.paths.SAMPLE_SIZE", 2)
    bench = HubBench("o HHHoo")
    bench.put(4, "suspect")
    bench.notice_roles()
    assert recipients(Ping, bench.run_for(0)) == [5]


@pytest.mark.parametrize(("size", "delays"), [(10, [0.7]), (11, [])])
def test_change_of_roles_causes_one_review_once_a_tenth_are_dependents(size, delays):
    bench = reviewed("oHod".ljust(size, "o"))
    bench.notice_roles()
    bench.run_for(0.5)
    bench.notice_roles()
    assert bench.delays(Ping, 5, address(2)) == delays


@pytest.mark.parametrize("answer", HubAnswer)
def test_path_is_blocked_only_if_a_hub_reaches_the_member_before_each_of_the_last_pings(answer):
    bench = PathBench("o Hoo", answer)
    bench.check(2)
    bench.check(3)
    bench.call(bench.paths.handle_ack, 999)
    bench.run_for(1)
    found = recipients(Ping, bench.effects), bench.ask.call_count, bench.causes()
    if answer is HubAnswer.REACHED:
        assert found == ([2] * PINGS, PINGS - FIRST_PINGS, [BLOCKED])
    else:
        assert found == ([2] * FIRST_PINGS, 1, [])
    assert recipients(Ping, bench.check(3)) == [3]


@pytest.mark.parametrize("roles", ["H Ho", "d Ho", "o oo", "o HH"])
def test_no_test_runs_that_could_not_make_the_local_member_a_dependent(roles):
    bench = PathBench(roles)
    assert bench.check() + bench.call(bench.paths.note_reached_by_hub, bench.entry(2)) == []


def test_ack_ends_a_test_even_while_the_hubs_are_being_asked():
    bench = PathBench("o Ho", hub_answer=None)
    bench.check()
    bench.run_for(1)
    bench.ack()
    assert bench.call(bench.ask.call_args.kwargs["then"], HubAnswer.REACHED) == []


def test_test_ends_when_its_member_leaves():
    bench = PathBench("o Hoo")
    bench.check()
    bench.put(2, "left")
    assert bench.run_for(1) == []
    assert bench.check(3)


@pytest.mark.parametrize(
    ("offset", "failure", "causes"),
    [(0, None, []), (0, TIMEOUT, []), (0, REFUSED, [BLOCKED]), (99, None, [BLOCKED])],
)
def test_tcp_test_ends_only_with_a_handshake_of_its_own(offset, failure, causes):
    bench = PathBench("o Ho")
    [dial] = bench.check(is_tcp=True)
    bench.call(bench.paths.handle_tcp_result, dial.stream_id + offset, failure)
    bench.run_for(1)
    assert bench.causes() == causes


@pytest.mark.parametrize(("source", "pinged", "judged"), [(1, [2], 2), (3, [2], 4), (2, [], 4)])
def test_relayed_ack_starts_a_test_and_one_from_a_hub_suspends_accusations(source, pinged, judged):
    bench = PathBench("o HooH")
    effects = bench.call(bench.paths.note_late_ack, bench.entry(2), address(source))
    assert recipients(Ping, effects) == pinged
    assert sum(bench.paths.can_judge(bench.entry(number)) for number in range(1, 5)) == judged


def test_first_required_member_that_only_a_hub_reached_is_tested_after_the_running_test():
    bench = PathBench("o Hooo")
    bench.check(2)
    for number in (1, 3, 4):
        assert bench.call(bench.paths.note_reached_by_hub, bench.entry(number)) == []
    assert (bench.ack(), bench.ack()) == ([3], [])
    assert bench.paths.can_judge(bench.entry(3))


def test_review_waits_for_the_running_test():
    bench = PathBench("o Ho")
    bench.check()
    bench.call(bench.paths.handle_roles_changed)
    assert (bench.run_for(0), bench.ack()) == ([], [2])


@pytest.mark.parametrize(
    ("roles", "causes"),
    [("o Hod", [BLOCKED]), ("i Hod", [BLOCKED]), ("d Hoo", [BLOCKED]), ("d Hod", [])],
)
def test_blocked_path_is_declared_unless_it_replaces_one_among_many_dependents(roles, causes):
    bench = reviewed(roles, silent=[2])
    assert bench.causes() == causes
    assert bool(addressed(IndirectPing, bench.effects)) != bench.topology.is_dependent


def test_dependent_retests_its_blocked_path_and_reviews_again_after_it_has_opened(monkeypatch):
    bench = reviewed("d Hoo", silent=[2])
    monkeypatch.setattr("gossip.swim.hubs.paths.SAMPLE_SIZE", 0)
    bench.silent.clear()
    assert (bench.next_ping()[0], bench.causes()) == (address(2), [BLOCKED, None])
    bench.set_role(0, "o")
    assert bench.delays(Ping, 20) == [1.2]


def test_reported_member_is_a_dependent_until_a_reporter_reaches_it():
    bench = reviewed("o H000")
    bench.set_role(0, "i")
    bench.notice_roles()
    bench.run_for(1)
    bench.set_role(2, "o")
    bench.run_for(5)
    assert bench.causes() == [INBOUND, INBOUND, None]


@pytest.mark.parametrize("is_first_contact", [True, False])
def test_failed_connection_starts_tcp_tests_that_reviews_repeat(is_first_contact):
    bench = HubBench("o Hoo")
    bench.tcp_failures[address(4)] = NO_RESPONSE
    bench.receive(alive(4))
    if not is_first_contact:
        bench.entry(4).tcp_reached = True
        stream_id = bench.swim.push_pull(address(4), own_join=False, now=bench.now)
        bench.call(bench.swim.handle_stream_failed, stream_id, TIMEOUT)
    bench.run_for(1)
    bench.tcp_failures[address(4)] = TIMEOUT
    dialed = {dial.ping.node for dial in of_type(OpenTcpPing, bench.run_for(8))}
    assert (bench.causes(), dialed) == ([cause_for("m4")], {"m2", "m3", "m4"})
