"""Measure in the simulator how soon, and how often wrongly, suspicions are confirmed.

DNS omits a node's instances from the confirmation of a suspicion until its end.

    python -m bench.membership.suspicions silent   time until a silent host is confirmed
    python -m bench.membership.suspicions lossy    how often a healthy member is omitted
"""

import argparse
import statistics
from dataclasses import replace
from math import ceil, inf

from gossip import Event, GossipConfig, MemberFailed, SuspicionConfirmed, SuspicionEnded, lan
from svcmesh.simulate.member import SimulatedMember
from svcmesh.simulate.network import Link
from svcmesh.simulate.pool import SimulatedPool

WARM_UP_S = 2.0
"""Long enough for every member to be probing, and to have gossiped its own first announcement."""
LIMIT_S = 30.0


def start_pool(size: int, seed: int, *, loss: float = 0.0, tcp_pings: bool = True) -> SimulatedPool:
    config = GossipConfig(swim=replace(lan(), tcp_pings=tcp_pings))
    pool = SimulatedPool(seed=seed, config=config, link=Link(loss=loss))
    pool.keeps_events = False
    pool.start_known(pool.add_stopped(size))
    return pool


def confirmation_s(size: int, seed: int) -> float:
    """Return the time until 99% of the members have a confirmed suspicion of a silent host."""
    pool = start_pool(size, seed)
    pool.run_for(WARM_UP_S)
    silent, began_at = pool.rng.choice(pool.members), pool.clock.now
    times: dict[str, float] = {}

    def observe(viewer: SimulatedMember, event: Event) -> None:
        if event == SuspicionConfirmed(silent.name):
            times.setdefault(viewer.name, pool.clock.now - began_at)

    pool.observers.append(observe)
    silent.crash(host_too=True)
    wanted = ceil(0.99 * (size - 1))
    if not pool.run_until(lambda: len(times) >= wanted, limit_s=LIMIT_S):
        return inf
    return sorted(times.values())[wanted - 1]


def measure_silent(options: argparse.Namespace) -> None:
    times = []
    for seed in range(1, options.seeds + 1):
        times.append(confirmation_s(options.members, seed))
        print(f"seed {seed}: {times[-1]:.2f} s", flush=True)
    print(
        f"{options.members} members, 99% have the confirmed suspicion after: median "
        f"{statistics.median(times):.2f} s, range {min(times):.2f} to {max(times):.2f} s"
    )


def measure_lossy(options: argparse.Namespace) -> None:
    size, tcp_pings = options.members, not options.no_tcp_pings
    pool = start_pool(size, options.seed, loss=options.loss, tcp_pings=tcp_pings)
    since: dict[tuple[str, str], float] = {}
    periods: list[float] = []
    failures: list[Event] = []

    def observe(viewer: SimulatedMember, event: Event) -> None:
        match event:
            case SuspicionConfirmed(name):
                since[viewer.name, name] = pool.clock.now
            case SuspicionEnded(name):
                periods.append(pool.clock.now - since.pop((viewer.name, name)))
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
    silent = commands.add_parser("silent")
    silent.add_argument("--members", type=int, default=1000)
    silent.add_argument("--seeds", type=int, default=11)
    silent.set_defaults(measure=measure_silent)
    lossy = commands.add_parser("lossy")
    lossy.add_argument("--members", type=int, default=128)
    lossy.add_argument("--loss", type=float, default=0.05, help="share of datagrams lost")
    lossy.add_argument("--seconds", type=float, default=600.0, help="simulated time")
    lossy.add_argument("--seed", type=int, default=1)
    lossy.add_argument("--no-tcp-pings", action="store_true", help="probe by UDP only")
    lossy.set_defaults(measure=measure_lossy)
    options = parser.parse_args()
    options.measure(options)


if __name__ == "__main__":
    main()
