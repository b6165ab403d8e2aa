"""Runs a scenario with one seed and checks its expectations."""

import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from random import Random

from svcmesh.simulate.checkers import catalog as catalog_checker
from svcmesh.simulate.checkers import convergence, detection, false_death, spreading
from svcmesh.simulate.checkers.resurrection import Resurrection
from svcmesh.simulate.pool import SimulatedPool
from svcmesh.simulate.propagation import PropagationTracker
from svcmesh.simulate.recorder import Recorder
from svcmesh.simulate.replicas import AgreementWatch, CatalogOutcome, SimulatedCatalog
from svcmesh.simulate.scenario import Scenario, Start
from svcmesh.simulate.timeline import Timeline, Writing
from svcmesh.simulate.views import Views

OnProgress = Callable[[float, int], None]
"""Called with the completed fraction (0 to 1) and the number of events handled."""


@dataclass(frozen=True, slots=True)
class Run:
    """The results of one completed simulation run."""

    scenario: Scenario
    seed: int
    started_at: float
    """When the pool was set up and the scenario began. All times are simulation clock times."""
    quiet_at: float
    """When the last fault ended, or started if it never ends."""
    record: Recorder
    handled: int
    violations: tuple[str, ...]
    """One message for each expectation that was not met."""
    catalog: CatalogOutcome | None = None
    """None if the scenario has no catalog writes."""


def run(scenario: Scenario, seed: int, on_progress: OnProgress | None = None) -> Run:
    """Run a scenario to its end and return the results.

    Raises:
        ConfigError: A fault or catalog write names a member that does not exist.
    """
    with _few_collections():
        return _run(scenario, seed, on_progress or (lambda _part, _handled: None))


def _run(scenario: Scenario, seed: int, on_progress: OnProgress) -> Run:
    pool = SimulatedPool(seed=seed, config=scenario.gossip, link=scenario.link)
    pool.keeps_events = False
    pool.network.has_lossy_streams = True
    pool.service_s = scenario.service_s
    views = Views()
    record = Recorder(pool, views=views)
    resurrection = Resurrection(pool, views=views)
    spread = PropagationTracker(pool.clock, views=views)
    catalog = SimulatedCatalog(pool, spread=spread) if scenario.writes else None
    _start(scenario, pool, views)
    if catalog is not None and scenario.start != Start.JOINING:
        catalog.know_each_other()
    gc.freeze()
    started_at = pool.clock.now
    timeline = Timeline(scenario, pool, views=views, recorder=record)
    timeline.schedule()
    if catalog is not None:
        Writing(catalog, views=views).schedule(scenario.writes)
    watch = None if catalog is None else AgreementWatch(catalog)
    record.sample()
    end = started_at + scenario.duration_s
    while pool.clock.now < end:
        pool.run_for(min(scenario.sample_s, end - pool.clock.now))
        record.sample()
        if watch is not None:
            watch.check()
        on_progress((pool.clock.now - started_at) / scenario.duration_s, pool.handled)
    expect = scenario.expect
    violations = [
        *convergence.check(record, expect.converged_within_s, quiet_at=timeline.quiet_at),
        *detection.check(record, expect.detected_within_s),
        *spreading.check(record, expect.event_within_s),
    ]
    if expect.no_false_failure:
        violations += false_death.check(record)
    if expect.no_resurrection:
        violations += resurrection.violations
    if catalog is not None:
        violations += catalog_checker.check(catalog, expect.catalog_within_s)
    return Run(
        scenario=scenario,
        seed=seed,
        started_at=started_at,
        quiet_at=timeline.quiet_at,
        record=record,
        handled=pool.handled,
        violations=tuple(violations),
        catalog=None if watch is None else watch.outcome(),
    )


def _start(scenario: Scenario, pool: SimulatedPool, views: Views) -> None:
    if scenario.start != Start.JOINING:
        members = pool.add_stopped(scenario.members)
        all_members = (1 << scenario.members) - 1
        for member in members:
            views.note_started(views.add(member), sees=all_members)
        if scenario.start == Start.JOINED:
            pool.start_known(members)
        else:
            for member in members:
                member.start()
        return
    first, *others = members = pool.add_stopped(scenario.members)
    rng = Random(f"{pool.seed} start")
    for member in members:
        views.add(member)

    def join(number: int) -> None:
        views.note_started(number)
        members[number].start()
        if number:
            members[number].join(first)

    join(0)
    for number in range(1, len(others) + 1):
        pool.clock.post(rng.random() * scenario.joining_s, join, number)
    pool.run_for(scenario.joining_s)


@contextmanager
def _few_collections() -> Iterator[None]:
    """Make garbage collection rare, so that it does not keep rescanning millions of objects."""
    thresholds = gc.get_threshold()
    gc.collect()
    gc.set_threshold(200_000, 20, 100)
    try:
        yield
    finally:
        gc.unfreeze()
        gc.set_threshold(*thresholds)
