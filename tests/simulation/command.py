"""The commands of `python -m tests.simulation`."""

import os
import shutil
import sys
import tempfile
import time
import traceback
from pathlib import Path
from typing import NamedTuple

import click

from tests.simulation.cluster import Cluster
from tests.simulation.comparison.command import compare
from tests.simulation.failover import schedules as failover_schedules
from tests.simulation.failover import sites
from tests.simulation.isolation import TEST_CPU_S_MAX, run_forked
from tests.simulation.kernel.network import network
from tests.simulation.kernel.scheduler import scheduler
from tests.simulation.model import schedules
from tests.simulation.model.runner import run_schedule
from tests.simulation.model.soak import exact_schedule, growth_schedule
from tests.simulation.ordering import schedules as ordering_schedules
from tests.simulation.week import schedules as week_schedules

THREE_DATACENTERS_EVERY = 12
"""One in this many seeds checks failover among three datacenters."""
MANY_DATACENTERS_EVERY = 24
"""One in this many seeds checks failover among seven to ten datacenters."""

WEEK = click.option(
    "--week",
    type=click.Choice(week_schedules.SETTINGS),
    help="Schedule planned work instead of faults, on a cluster with these settings.",
)
ORDERING = click.option(
    "--ordering",
    is_flag=True,
    help="Check the catalog's guarantees with a leader, and its indexes.",
)


class Result(NamedTuple):
    violations: dict
    simulated_s: float = 0.0
    cpu_s: float = 0.0
    digest: int = 0

    def __str__(self):
        figures = f"simulated={self.simulated_s:.0f}s cpu={self.cpu_s:.1f}s trace={self.digest:08x}"
        problems = [f"{name}: {' '.join(text.split())}" for name, text in self.violations.items()]
        return " ".join(["FAIL" if problems else "ok", figures, *problems])


def _run_schedule(cluster, schedule):
    if schedule.startswith("ordering "):
        return ordering_schedules.run_schedule(cluster, schedule)
    if schedule.startswith("datacenters "):
        return failover_schedules.run_schedule(cluster, schedule)
    if schedule.startswith("sites "):
        return sites.run_schedule(cluster, schedule)
    if not schedule.startswith("week "):
        return run_schedule(cluster, schedule)
    promtool = shutil.which("promtool")
    assert promtool, "the alerting rules need promtool, from Debian's package prometheus"
    return week_schedules.run_schedule(cluster, schedule, promtool=promtool)


def _random_schedule(seed, week, ordering):
    if ordering:
        return ordering_schedules.random_schedule(seed)
    if week:
        return week_schedules.random_schedule(seed, week)
    if seed % THREE_DATACENTERS_EVERY == 5:
        return failover_schedules.random_schedule(seed)
    if seed % MANY_DATACENTERS_EVERY == 23:
        return sites.random_schedule(seed)
    return schedules.random_schedule(seed)


def simulate(schedule, seed, *, prints_log=False, cpu_s_max=TEST_CPU_S_MAX):
    def run(directory):
        cluster = Cluster(directory, seed)
        try:
            violations = _run_schedule(cluster, schedule)
        except Exception:
            violations = {"step-completes": traceback.format_exc(limit=-3)}
        if prints_log:
            print(*cluster.log.lines, sep="\n")
        simulated_s = scheduler.now - scheduler.skipped_s
        return Result(violations, simulated_s, time.process_time(), network.digest % 2**32)

    with tempfile.TemporaryDirectory(prefix=f"simulation-{os.getpid()}-") as directory:
        try:
            return Result(*run_forked(run, Path(directory), cpu_s_max=cpu_s_max))
        except ChildProcessError as error:
            return Result({"simulation-completes": str(error)})


@click.group()
def main():
    """Run whole agents in simulation. The exit code is 1 if an invariant is violated."""


main.add_command(compare)


@main.command()
@click.option("--first", default=1, help="The first seed.")
@click.option("--count", default=500, help="The number of seeds.")
@click.option("--done", type=Path, help="Append results to this file, and skip seeds that passed.")
@WEEK
@ORDERING
def search(first, count, done, week, ordering):
    """Run random schedules, and print one line for each seed."""
    lines = done.read_text().splitlines() if done and done.exists() else []
    passed = {line.partition(" ok ")[0] for line in lines}
    has_failed = False
    for seed in range(first, first + count):
        schedule = _random_schedule(seed, week, ordering)
        label = f"seed {seed} ({schedule.partition(';')[0].removeprefix('cluster ')})"
        if label in passed:
            continue
        result = simulate(schedule, seed)
        has_failed |= bool(result.violations)
        print(label, result)
        if done:
            with done.open("a") as file:
                print(label, result, file=file)
    sys.exit(has_failed)


@main.command()
@click.argument("seed", type=int)
@click.argument("schedule", required=False)
@click.option("--log", is_flag=True, help="Print the steps and the logs of all agents.")
@click.option("--shrink", is_flag=True, help="First remove the steps that a failure does not need.")
@WEEK
@ORDERING
def replay(seed, schedule, log, shrink, week, ordering):
    """Run the random schedule of SEED, or SCHEDULE with the timing of SEED."""
    schedule = schedule or _random_schedule(seed, week, ordering)
    if shrink and (violated := simulate(schedule, seed).violations.keys()):
        schedule = schedules.shrink(
            schedule, lambda shorter: violated & simulate(shorter, seed).violations.keys()
        )
    result = simulate(schedule, seed, prints_log=log, cpu_s_max=0)
    print(schedule, result, sep="\n")
    sys.exit(bool(result.violations))


@main.command()
@click.option("--hours", default=76, help="Rounded up to a multiple of 4.")
def soak(hours):
    """Simulate every second of several days, with the settings of init and a dead host."""
    _run_long(exact_schedule(hours))


@main.command()
@click.option("--days", default=30, help="Rounded up to a multiple of 5.")
def growth(days):
    """Print the agents' memory over weeks in which hosts and names come and go."""
    _run_long(growth_schedule(days))


def _run_long(schedule):
    result = simulate(schedule, 1, cpu_s_max=0)
    print(result)
    if result.violations:
        sys.exit(f"Replay with: python -m tests.simulation replay --log 1 '{schedule}'")
