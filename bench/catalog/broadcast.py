"""Simulate how quickly, and how many times, catalog changes reach each agent.

    python -m bench.catalog.broadcast --agents 1000 --loss 0.01 --crashed 0.01
    python -m bench.catalog.broadcast --agents 5000 --rate 300 --changes 600 --seeds 1

Gossip is off, so crashed agents are never detected. Each change is a registration on a random live
agent. A delivery is any copy of a change that an agent receives, by broadcast or by anti-entropy.
"""

import argparse
import gc
import json
from collections import Counter
from collections.abc import Iterable
from random import Random

from svcmesh.catalog.replica.changes import RecordChanged
from svcmesh.catalog.replica.messages import Detour, Envelope, Pages, Relay
from svcmesh.simulate.member import SimulatedMember
from svcmesh.simulate.network import Link
from svcmesh.simulate.pool import SimulatedPool
from svcmesh.simulate.propagation import PropagationTracker
from svcmesh.simulate.replicas import SimulatedCatalog, SimulatedReplica
from svcmesh.simulate.views import Views

WARM_UP_S = 4.0
"""Long enough for anti-entropy to slow down to its idle interval."""
SETTLE_S = 5.0


class DelayTracker(PropagationTracker):
    """Records the delay of each change at each agent."""

    def __init__(self, pool: SimulatedPool) -> None:
        super().__init__(pool.clock, views=Views())
        self.delays_s: list[float] = []

    def note(self, viewer: str, seen: Iterable[RecordChanged]) -> None:
        for change in seen:
            (registration,) = self._by_service[change.owner.node_id, change.id]
            self.delays_s.append(self._clock.now - registration.began_at)


class CountingReplica(SimulatedReplica):
    """Counts the changes and the messages that an agent receives."""

    def __init__(self, catalog: SimulatedCatalog, member: SimulatedMember) -> None:
        super().__init__(catalog, member)
        self.deliveries = 0
        self.messages: Counter[str] = Counter()

    def receive(self, envelope: Envelope) -> None:
        message = envelope.message
        self.messages[type(message).__name__] += 1
        if isinstance(message, Pages | Relay | Detour):
            self.deliveries += sum(len(page.entries) for page in message.pages)
        super().receive(envelope)


def start_pool(options: argparse.Namespace, seed: int) -> tuple[SimulatedCatalog, DelayTracker]:
    pool = SimulatedPool(seed=seed, link=Link(loss=options.loss))
    pool.keeps_events = False
    tracker = DelayTracker(pool)
    catalog = SimulatedCatalog(pool, spread=tracker)

    def equip(member: SimulatedMember) -> None:
        catalog.addresses[member.name] = member.address
        catalog.replicas[member.name] = member.tenant = CountingReplica(catalog, member)

    pool.equip = equip
    for member in pool.add_stopped(options.agents):
        member.start()
    catalog.know_each_other()
    return catalog, tracker


def simulate(options: argparse.Namespace, seed: int) -> tuple[list[float], list[CountingReplica]]:
    """Return the delays, and the agents that did not crash."""
    catalog, tracker = start_pool(options, seed)
    pool, rng, hosts = catalog.pool, Random(seed), catalog.running()
    for host in hosts:
        now = pool.clock.now
        for other in rng.sample(hosts, round(options.unknown * len(hosts))):
            if other is not host:
                host.replica.member_failed(other.member.name, now=now)
    pool.run_for(WARM_UP_S)
    for host in rng.sample(hosts, round(options.crashed * len(hosts))):
        host.member.crash()
    live = list(catalog.running())
    for host in live:
        host.messages.clear()
    for _ in range(options.changes):
        rng.choice(live).register(1)
        pool.run_for(1 / options.rate)
    pool.run_for(SETTLE_S)
    return tracker.delays_s, live


def measure(options: argparse.Namespace) -> dict[str, object]:
    delays_s: list[float] = []
    expected = deliveries = 0
    p99s_s: list[float] = []
    received: list[Counter[str]] = []
    for seed in range(options.seeds):
        delays, live = simulate(options, seed)
        delays_s += delays
        p99s_s.append(sorted(delays)[int(0.99 * len(delays))])
        expected += options.changes * len(live)
        deliveries += sum(host.deliveries for host in live)
        received += [host.messages for host in live]
        gc.collect()
    delays_s.sort()
    received.sort(key=Counter.total)
    return {
        "missing": expected - len(delays_s),
        "median_s": round(delays_s[len(delays_s) // 2], 3),
        "p99_s": round(delays_s[int(0.99 * len(delays_s))], 3),
        "p99_worst_seed_s": round(max(p99s_s), 3),
        "last_s": round(delays_s[-1], 3),
        "deliveries_per_agent": round(deliveries / expected, 3),
        "messages_per_change": {
            agent: {kind: round(count / options.changes, 3) for kind, count in counts.items()}
            for agent, counts in (
                ("median_agent", received[len(received) // 2]),
                ("busiest_agent", received[-1]),
            )
        },
    }


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--agents", type=int, default=1000)
    parser.add_argument("--loss", type=float, default=0, help="fraction of packets lost")
    parser.add_argument("--crashed", type=float, default=0, help="fraction of agents crashed")
    parser.add_argument(
        "--unknown", type=float, default=0, help="fraction of peers that each agent considers dead"
    )
    parser.add_argument("--changes", type=int, default=3, help="changes per seed")
    parser.add_argument("--rate", type=float, default=0.25, help="changes per second")
    parser.add_argument("--seeds", type=int, default=10)
    options = parser.parse_args()
    gc.disable()
    print(json.dumps(measure(options)))


if __name__ == "__main__":
    main()
