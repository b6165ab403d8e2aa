"""Suspicions are extended while the local member is isolated and could miss a refutation."""

from dataclasses import replace

from gossip.config import SwimConfig, lan
from gossip.serf.events import MemberFailed
from gossip.swim.context import LastContact
from tests.gossip.machines import Bench, alive, name, of_type, suspect

QUIET = replace(lan(), crash_evidence=False, own_stalls=False, push_pull_interval_s=0.0)
"""In a pool of ten, suspicions last 4 s with two confirmations and 24 s with none."""


def pool(swim: SwimConfig = QUIET) -> Bench:
    return Bench(members=9, swim=swim)


def failed(bench: Bench) -> list[str]:
    return [event.member.name for event in of_type(MemberFailed, bench.effects)]


def confirmed(bench: Bench) -> None:
    """Deliver suspect messages about m1 from three members."""
    for accuser in ("m2", "m3", "m4"):
        bench.receive(suspect(name(1), 1, accuser))


def test_confirmations_shorten_the_timeout_when_not_isolated() -> None:
    bench = pool()
    confirmed(bench)
    bench.run_for(4.1)
    assert failed(bench) == ["m1"]


def test_isolated_member_waits_for_the_maximum_timeout() -> None:
    bench = pool()
    bench.peers_answer = False
    confirmed(bench)
    bench.run_for(23.9)
    assert "m1" not in failed(bench)
    bench.run_for(0.2)
    assert "m1" in failed(bench)


def test_refutation_after_isolation_is_accepted() -> None:
    bench = pool()
    bench.peers_answer = False
    confirmed(bench)
    bench.run_for(15)
    bench.receive(alive(1, 2))
    bench.peers_answer = True
    bench.run_for(30)
    assert "m1" not in failed(bench)


def test_time_in_isolation_does_not_count_toward_the_timeout() -> None:
    bench = pool()
    bench.peers_answer = False
    bench.receive(suspect(name(1), 1, "m2"))
    bench.run_for(20)
    bench.receive(alive(3))
    bench.peers_answer = True
    bench.run_for(4.5)  # the maximum timeout of 24 s would have expired by now
    assert "m1" not in failed(bench)
    bench.run_for(24)
    assert "m1" in failed(bench)


def test_a_late_confirmation_leaves_a_probe_interval_to_refute() -> None:
    bench = pool()
    bench.receive(suspect(name(1), 1, "m2"))
    bench.run_for(10)
    bench.receive(suspect(name(1), 1, "m3"))
    bench.receive(suspect(name(1), 1, "m4"))
    bench.run_for(0.9)
    assert failed(bench) == []
    bench.run_for(0.2)
    assert failed(bench) == ["m1"]


def test_late_confirmation_fails_the_member_immediately_when_disabled() -> None:
    bench = pool(replace(QUIET, fair_hearing=False))
    bench.receive(suspect(name(1), 1, "m2"))
    bench.run_for(10)
    bench.receive(suspect(name(1), 1, "m3"))
    bench.receive(suspect(name(1), 1, "m4"))
    bench.run_for(0.01)
    assert failed(bench) == ["m1"]


def test_three_probe_intervals_without_a_message_count_as_isolation() -> None:
    contact = LastContact(2.0, now=10.0)
    assert not contact.is_isolated(16.0)
    assert contact.is_isolated(16.1)
    assert contact.record_message(16.5) == 6.5
    assert contact.record_message(17.0) == 0.0
