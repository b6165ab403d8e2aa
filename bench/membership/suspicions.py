"""Measure in the simulator how soon, and how often wrongly, suspicions are confirmed.

Lookups omit a node's instances from the confirmation of a suspicion until its end.

    python -m bench.membership.suspicions silent   time until silent hosts are confirmed
    python -m bench.membership.suspicions lossy    how often a healthy member is omitted
    python -m bench.membership.suspicions starved  how often a slow member is declared failed
    python -m bench.membership.suspicions split    what a partition does within each half
"""

import argparse
import gc
import statistics
from collections import Counter
from dataclasses import replace
from math import ceil, inf

from gossip import (
    Event,
    GossipConfig,
    MemberFailed,
    MessageDropped,
    SuspicionConfirmed,
    SuspicionEnded,
    lan,
)
from svcmesh.simulate.member import SimulatedMember
from svcmesh.simulate.network import Link
from svcmesh.simulate.pool import SimulatedPool

WARM_UP_S = 2.0
"""Long enough for every member to be probing, and to have gossiped its own first announcement."""
LIMIT_S = 30.0


def start_pool(options: argparse.Namespace, seed: int) -> SimulatedPool:
    """Return a warmed-up pool. The members' names, and so the hash ring, depend on `seed`."""
    config = GossipConfig(swim=replace(lan(), ring_pings=not options.no_ring_pings))
    pool = SimulatedPool(seed=seed, config=config, link=Link(loss=options.loss))
    pool.keeps_events, pool.network.has_lossy_streams = False, True
    if options.servers:
        pool.is_hub = lambda tags: "server" in tags
    for n in range(options.members):
        is_server = n >= options.members - options.servers
        pool.add(f"host-{seed}-{n}", tags={"server": "1"} if is_server else {}, starts=False)
    pool.start_known(pool.members)
    pool.run_for(WARM_UP_S + pool.rng.random())
    return pool


def confirmation_times(pool: SimulatedPool, count: int) -> list[float]:
    """Silence `count` hosts. Return for each the seconds until 99% of the survivors omit it."""
    began_at, wanted = pool.clock.now, ceil(0.99 * (len(pool.members) - count))
    times: dict[str, dict[str, float]] = {member.name: {} for member in pool.members[:count]}

    def observe(viewer: SimulatedMember, event: Event) -> None:
        if isinstance(event, SuspicionConfirmed | MemberFailed):
            name = event.name if isinstance(event, SuspicionConfirmed) else event.member.name
            times.get(name, {}).setdefault(viewer.name, pool.clock.now - began_at)

    pool.observers.append(observe)
    for member in pool.members[:count]:
        member.crash(host_too=True)
    pool.run_until(lambda: min(map(len, times.values())) >= wanted, limit_s=LIMIT_S)
    return [[*seen.values()][wanted - 1] if len(seen) >= wanted else inf for seen in times.values()]


def measure_silent(options: argparse.Namespace) -> None:
    times = []
    for seed in range(1, options.seeds + 1):
        times += confirmation_times(start_pool(options, seed), options.dead)
    print(
        f"{options.dead} of {options.members} silent, {options.seeds} seeds: "
        f"median {statistics.median(times):.2f} s, worst {max(times):.2f} s"
    )


def measure_starved(options: argparse.Namespace) -> None:
    totals, count = Counter[str](), options.members // 10
    for seed in range(1, options.seeds + 1):
        pool = start_pool(options, seed)
        pool.keeps_events = True
        starved = {member.name: member for member in pool.members[:count]}
        for member in starved.values():
            member.set_service_s(options.service_ms / 1000)
        pool.run_for(options.seconds)
        for _, event in pool.members[-1].events:
            if isinstance(event, MemberFailed):
                totals["starved" if event.member.name in starved else "healthy"] += 1
    print(
        f"{count} of {options.members} take {options.service_ms} ms a message: "
        f"{totals['starved']} failures of those, {totals['healthy']} of the others, "
        f"in {options.seeds} runs"
    )


def measure_split(options: argparse.Namespace) -> None:
    pool, totals, middle = start_pool(options, options.seed), Counter[str](), options.members // 2
    halves = pool.members[:middle], pool.members[middle:]
    half_of = {member.name: number for number, half in enumerate(halves) for member in half}

    def observe(viewer: SimulatedMember, event: Event) -> None:
        if isinstance(event, SuspicionConfirmed | MemberFailed):
            name = event.name if isinstance(event, SuspicionConfirmed) else event.member.name
            where = "within a half" if half_of[name] == half_of[viewer.name] else "across"
            totals[f"{type(event).__name__} {where}"] += 1
        elif isinstance(event, MessageDropped):
            totals[f"dropped: {event.reason}"] += 1

    pool.observers.append(observe)
    for member in pool.members:
        member.set_service_s(options.service_ms / 1000)
    pool.network.partition(*([member.address for member in half] for half in halves))
    pool.run_for(options.seconds)
    totals["lost in full receive queues"] = pool.network.overflow_count
    print("\n".join(f"{number:>9} {label}" for label, number in sorted(totals.items())))


def measure_lossy(options: argparse.Namespace) -> None:
    size, pool = options.members, start_pool(options, options.seed)
    since: dict[tuple[str, str], float] = {}
    periods: list[float] = []
    failures: list[Event] = []

    def observe(viewer: SimulatedMember, event: Event) -> None:
        match event:
            case SuspicionConfirmed(name):
                since[viewer.name, name] = pool.clock.now
            case SuspicionEnded(name):
                periods.append(pool.clock.now - since.pop((viewer.name, name), WARM_UP_S))
            case MemberFailed():
                failures.append(event)

    pool.observers.append(observe)
    pool.run_for(options.seconds)
    periods += (pool.clock.now - at for at in since.values())
    share = sum(periods) / (size * (size - 1) * options.seconds)
    # A member raises its incarnation only to refute a suspicion.
    refuted = sum(member.machine.incarnation - 1 for member in pool.members)
    print(
        f"{size} members, {options.loss:.0%} loss, {options.seconds:.0f} s: {refuted} suspicions, "
        f"{len(periods)} omissions, {len(failures)} false positives; "
        f"an agent omits a given node {share:.5%} of the time"
    )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    commands = parser.add_subparsers(required=True)
    for name, measure, defaults in (
        ("silent", measure_silent, {"members": 1000, "dead": 1, "seeds": 11}),
        ("lossy", measure_lossy, {"members": 128, "loss": 0.05, "seconds": 600, "seed": 1}),
        (
            "starved",
            measure_starved,
            {"members": 30, "service-ms": 200, "seconds": 120, "seeds": 20},
        ),
        ("split", measure_split, {"members": 1000, "service-ms": 0.2, "seconds": 5, "seed": 1}),
    ):
        command = commands.add_parser(name)
        for flag, default in {"loss": 0.0, "servers": 0, **defaults}.items():
            command.add_argument(
                f"--{flag}", type=type(default), default=default, help="%(default)s"
            )
        command.add_argument("--no-ring-pings", action="store_true", help="probe only at random")
        command.set_defaults(measure=measure)
    options = parser.parse_args()
    gc.set_threshold(5_000_000, 0, 0)  # frequent collections would double the run time
    options.measure(options)


if __name__ == "__main__":
    main()
