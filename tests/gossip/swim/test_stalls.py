"""A stall worsens the local health score and is not held against other members."""

from dataclasses import replace

import pytest

from gossip.config import SwimConfig, lan
from gossip.serf.events import MemberFailed
from gossip.swim.effects import StallNoticed
from gossip.wire.messages import Ack, Ping, Suspect
from tests.gossip.machines import ME, Bench, alive, messages, name, of_type, suspect

NO_TCP = replace(lan(), tcp_pings=False)


def health(bench: Bench) -> int:
    return bench.machine.stats()["health_score"]


def stalled(bench: Bench, duration_s: float) -> list[object]:
    """Advance time without running the state machine, then run its timers."""
    bench.now += duration_s
    return [*bench.record(bench.machine.handle_timer(now=bench.now))]


def probing(members: int, swim: SwimConfig = NO_TCP) -> tuple[Bench, Ping]:
    bench = Bench(members=members, swim=swim)
    bench.run_for(20)
    bench.peers_answer = False
    (ping,) = of_type(Ping, bench.run_until_probe().messages)
    return bench, ping


@pytest.mark.parametrize(("stalled_s", "score"), [(0.7, 0), (0.8, 1), (2.0, 2), (30.0, 7)])
def test_missed_deadline_worsens_the_health_score_by_the_delay(
    stalled_s: float, score: int
) -> None:
    bench, _ = probing(3)  # its direct ping has half a second
    noticed = of_type(StallNoticed, stalled(bench, stalled_s))
    assert health(bench) == score
    assert [event.stalled_s for event in noticed] == (
        [pytest.approx(stalled_s - 0.5)] if score else []
    )


def test_stall_reported_by_the_driver_is_counted_once() -> None:
    bench = Bench(members=3)
    bench.run_for(5)
    bench.now += 1.2
    first = bench.machine.handle_stall(1.2, now=bench.now)
    again = [*bench.machine.handle_timer(now=bench.now)]
    assert len(of_type(StallNoticed, [*first, *again])) == 1
    assert health(bench) == 2


def test_second_stall_before_the_overdue_timers_run_also_extends_suspicions() -> None:
    bench = Bench(members=2)
    bench.run_for(5)
    bench.receive(suspect(name(1), 1, "m2"))
    bench.now += 20
    bench.machine.handle_stall(20, now=bench.now)
    woken = stalled(bench, 5.0)
    assert of_type(MemberFailed, woken) == []
    assert of_type(StallNoticed, woken) == [StallNoticed(5.0)]


def test_probe_that_expired_during_a_stall_starts_no_suspicion() -> None:
    bench, ping = probing(4)
    bench.run_for(0.6)  # indirect pings were sent; the round ends in 0.4 s
    woken = stalled(bench, 5.0)
    assert of_type(Suspect, messages(woken)) == []
    bench.run_for(0.4)
    bench.receive(Ack(ping.seq_no))
    assert of_type(Suspect, messages(bench.run_for(0.3))) == []


def test_member_still_unresponsive_after_a_stall_is_suspected() -> None:
    bench, ping = probing(4)
    bench.run_for(0.6)
    stalled(bench, 5.0)
    assert suspect(ping.node, 1, ME) in messages(bench.run_for(0.6))


def test_suspicion_that_expired_during_a_stall_waits_for_a_refutation() -> None:
    bench = Bench(members=3)
    bench.run_for(5)
    bench.receive(suspect(name(1), 1, "m2"))
    assert of_type(MemberFailed, stalled(bench, 60.0)) == []
    bench.run_for(0.9)
    bench.receive(alive(1, 2))
    assert of_type(MemberFailed, bench.run_for(5)) == []


def test_unrefuted_suspect_fails_one_interval_after_a_stall() -> None:
    bench = Bench(members=3, swim=replace(lan(), fair_hearing=False))
    bench.run_for(5)
    bench.receive(suspect(name(1), 1, "m2"))
    stalled(bench, 60.0)
    bench.receive(suspect(name(1), 1, "m3"))
    assert of_type(MemberFailed, bench.run_for(0.95)) == []
    assert of_type(MemberFailed, bench.run_for(0.1))


def test_stalls_are_ignored_when_disabled() -> None:
    bench, _ = probing(3, replace(NO_TCP, own_stalls=False))
    assert of_type(StallNoticed, stalled(bench, 10.0)) == []
    assert health(bench) == 0


def test_only_member_of_a_pool_recovers_its_health_after_a_stall() -> None:
    bench = Bench()
    bench.now += 5
    bench.machine.handle_timer(now=bench.now)
    assert bench.machine.stats()["health_score"] > 0
    bench.run_for(8)
    assert bench.machine.stats()["health_score"] == 0
