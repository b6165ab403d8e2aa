"""Each checker detects the violation that it is meant to detect."""

from svcmesh.simulate.checkers import convergence, false_death, spreading
from svcmesh.simulate.checkers.convergence import converged_at
from svcmesh.simulate.checkers.resurrection import SETTLED_S, Resurrection
from svcmesh.simulate.checkers.spreading import reached_after_s
from svcmesh.simulate.pool import SimulatedPool
from svcmesh.simulate.recorder import FailureKind, FalsePositive, Recorder, Rumor, Sample
from svcmesh.simulate.results import latency
from svcmesh.simulate.views import Views


def record_of(*shares: float, false_dead: int = 0) -> Recorder:
    """Return a recorder with one sample per second."""
    record = Recorder(SimulatedPool(seed=1), views=Views())
    record.samples = [
        Sample(float(at), 4, share, false_dead, 0.0, 0.0) for at, share in enumerate(shares)
    ]
    return record


def test_convergence_requires_every_late_sample_to_be_correct() -> None:
    assert convergence.check(record_of(1, 0.5, 1, 1), 2.0, quiet_at=0.0) == []
    wrong = convergence.check(record_of(1, 1, 1, 0.75), 2.0, quiet_at=0.0)
    assert wrong == ["2 s after the last fault, at 3.0 s, 25.000% of the views are wrong"]


def test_converged_at_is_the_start_of_the_final_correct_samples() -> None:
    samples = record_of(1, 0.5, 1, 0.9, 1, 1).samples
    assert converged_at(samples, since=0.0) == 4.0
    assert converged_at(samples, since=4.5) == 5.0
    assert converged_at(record_of(1, 0.5).samples, since=0.0) is None


def test_first_false_positives_are_listed_and_the_rest_counted() -> None:
    record = record_of(1.0, false_dead=3)
    record.failures = [FalsePositive(1.0, "a", "b", True)] * 5
    record.counts[FailureKind.FALSE_POSITIVE] = 5
    violations = false_death.check(record)
    assert violations[0] == "a declared healthy member b failed at 1.0 s"
    assert violations[3] == "and 2 more"
    assert violations[4] == "at the end 3 live members are seen dead"
    assert false_death.check(record_of(1.0)) == []


def test_event_latency_is_the_time_to_reach_the_required_fraction() -> None:
    rumor = Rumor("e", 0.0, 0b1111, heard_at=[0.0, 0.1, 0.2, 0.9])
    assert reached_after_s(rumor) == 0.9
    assert reached_after_s(rumor, share=0.5) == 0.1
    rumor.heard_at.pop()
    assert reached_after_s(rumor) is None
    record = record_of(1.0)
    record.rumors["e"] = rumor
    assert spreading.check(record, 1.0) == ["e reached 99.99% of the members never"]


def test_long_stopped_member_seen_alive_is_a_resurrection() -> None:
    pool = SimulatedPool(seed=1)
    views = Views()
    gone, *others = members = pool.add_stopped(3)
    for member in members:
        views.note_started(views.add(member))
    checker = Resurrection(pool, views=views)
    views.note_ended(0, at=0.0)
    pool.run_for(SETTLED_S + 1.0)
    # Start the member without telling `views`, so that it appears resurrected.
    for member in others:
        member.start()
    pool.start_known([gone])
    gone.join(others[0])
    pool.run_for(5)
    assert any("saw n1 alive" in violation for violation in checker.violations)


def test_quantiles_are_those_of_the_sorted_values() -> None:
    summary = latency([float(value) for value in range(100, -1, -1)])
    assert (summary.count, summary.median, summary.p99, summary.most) == (101, 50.0, 99.0, 100.0)
    assert latency([]).median is None
