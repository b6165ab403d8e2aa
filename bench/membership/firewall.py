"""Measure in simulation how often a firewall between two groups of clients hides healthy hosts.

The servers reach every host. The result is the share of the time in which the first server omits at
least one client from DNS, because it is suspected by two agents or was declared failed.

    python -m bench.membership.firewall --clients 6 24 --servers 1
"""

import argparse
import statistics
from dataclasses import replace
from itertools import product

from gossip import (
    Event,
    GossipConfig,
    MemberFailed,
    MemberJoined,
    SuspicionConfirmed,
    SuspicionEnded,
    lan,
)
from svcmesh.simulate.member import SimulatedMember
from svcmesh.simulate.pool import SimulatedPool

STEP_S = 0.05


def omitted_share(seed: int, servers: int, clients: int, duration_s: float) -> float:
    pool = SimulatedPool(seed=seed, config=GossipConfig(swim=replace(lan(), ring_pings=True)))
    pool.keeps_events = False
    # The names decide which hosts watch each other.
    members = [pool.add(f"host-{seed}-{n}", starts=False) for n in range(servers + clients)]
    pool.start_known(members)
    pool.run_for(5 + pool.rng.random())
    suspected, failed = set[str](), set[str]()

    def observe(member: SimulatedMember, event: Event) -> None:
        match event if member is members[0] else None:
            case SuspicionConfirmed():
                suspected.add(event.name)
            case SuspicionEnded():
                suspected.discard(event.name)
            case MemberFailed():
                failed.add(event.member.name)
            case MemberJoined():
                failed.discard(event.member.name)

    pool.observers.append(observe)
    for one, other in product(members[servers::2], members[servers + 1 :: 2]):
        pool.network.block(one.address, other.address)
        pool.network.block(other.address, one.address)
    samples = []
    for _ in range(round(duration_s / STEP_S)):
        pool.run_for(STEP_S)
        samples.append(bool(suspected or failed))
    return statistics.mean(samples)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--clients", type=int, nargs="+", default=[6, 24])
    parser.add_argument("--servers", type=int, default=1)
    parser.add_argument("--seeds", type=int, default=50)
    parser.add_argument("--seconds", type=float, default=30)
    options = parser.parse_args()
    for clients in options.clients:
        shares = [
            omitted_share(seed, options.servers, clients, options.seconds)
            for seed in range(options.seeds)
        ]
        mean, worst = statistics.mean(shares), max(shares)
        print(f"{clients} clients: mean {mean:.1%}, worst seed {worst:.1%}", flush=True)


if __name__ == "__main__":
    main()
