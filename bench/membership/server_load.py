"""Measure in simulation the gossip load that faults put on three servers, without a firewall.

One pool is idle, then loses packets, and then loses the clients of one zone. Packets are the
datagrams and connections to and from the busiest server. `--no-hubs` treats servers like clients.
Time and memory grow with the square of the pool: 1,000 members need over 1 GB.

    python -m bench.membership.server_load --members 1000
"""

import argparse
import gc
from collections import Counter
from collections.abc import Callable

from gossip.config import GossipConfig, SerfConfig, SwimConfig
from gossip.types import Address
from svcmesh.simulate.network import Link
from svcmesh.simulate.pool import SimulatedPool

SERVERS = 3
SETTLE_S = 3


class Experiment:
    def __init__(self, options: argparse.Namespace) -> None:
        config = GossipConfig(swim=SwimConfig(ring_pings=True), serf=SerfConfig(coordinates=False))
        self.pool = pool = SimulatedPool(seed=options.seed, config=config)
        pool.keeps_events, pool.network.has_lossy_streams = False, True
        if not options.no_hubs:
            pool.is_hub = lambda tags: "server" in tags
        self._servers = [pool.add(tags={"server": "1"}, starts=False) for _ in range(SERVERS)]
        self.clients = pool.add_stopped(options.members - SERVERS)
        self._packets = Counter[Address]()
        for method in "send", "exchange":
            setattr(pool.network, method, self._counted(getattr(pool.network, method)))
        pool.start_known(pool.members)

    def report(self, phase: str, seconds: int) -> None:
        """Run the pool, and print its load."""
        rates = []
        for _ in range(seconds):
            self._packets.clear()
            self.pool.run_for(1)
            rates.append(max(self._packets[server.address] for server in self._servers))
        views = [server.machine.topology for server in self._servers]
        print(
            f"{phase}: {sum(rates) / seconds:.0f} packets/s, {max(rates)} in the worst second, "
            f"{max(len(view.dependents) for view in views)} dependents, "
            f"{sum(view.is_overloaded(self.pool.clock.now) for view in views)} servers at a limit",
            flush=True,
        )

    def _counted(self, send: Callable[..., None]) -> Callable[..., None]:
        def count_and_send(
            source: Address, target: Address, *rest: object, **options: object
        ) -> None:
            self._packets[source] += 1
            self._packets[target] += 1
            send(source, target, *rest, **options)

        return count_and_send


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--members", type=int, default=1000)
    parser.add_argument("--loss", type=float, nargs="*", default=[0.05, 0.2])
    parser.add_argument("--seconds", type=int, default=5, help="the length of each phase")
    parser.add_argument("--zones", type=int, default=3, help="the number of equal zones")
    parser.add_argument("--no-hubs", action="store_true")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    gc.set_threshold(5_000_000, 0, 0)  # frequent collections would double the run time
    experiment = Experiment(options)
    pool = experiment.pool
    pool.run_for(SETTLE_S)
    experiment.report("idle", options.seconds)
    for loss in options.loss:
        pool.network.link = Link(loss=loss)
        experiment.report(f"{loss:.0%} loss", options.seconds)
    pool.network.link = Link()
    pool.run_for(SETTLE_S)
    for client in experiment.clients[:: options.zones]:
        client.crash(host_too=True)
    experiment.report("lost zone", options.seconds)


if __name__ == "__main__":
    main()
