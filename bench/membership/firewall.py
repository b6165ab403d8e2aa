"""Measure in simulation how discovery works behind a new firewall between the clients.

"Wrong" counts the pairs of an agent and a healthy host that it has ever omitted from DNS. Delays
are the worst of three, until the last agent has the change. "First" is that of a registration made
as the firewall appears. Packets are the datagrams and connections to and from one server.

    python -m bench.membership.firewall
    python -m bench.membership.firewall --clients 500 --shapes hub --reject
"""

import argparse
import gc
from unittest.mock import patch

from tests.faults.firewall_shapes import SHAPES
from tests.faults.firewalls import FirewalledPool

SETTLE_S, IDLE_S = 10, 5


def server_packets_per_s(pool: FirewalledPool) -> float:
    network, servers = pool.network, {server.address for server in pool.servers}
    # This makes `send_all` call `send`, even without a firewall.
    network.set_link(pool.servers[0].address, network.link)
    with (
        patch.object(network, "send", wraps=network.send) as send,
        patch.object(network, "exchange", wraps=network.exchange) as exchange,
    ):
        pool.run_for(IDLE_S)
    calls = [*send.call_args_list, *exchange.call_args_list]
    return sum(len(servers.intersection(call.args[:2])) for call in calls) / len(servers) / IDLE_S


def measure(shape: str, options: argparse.Namespace) -> str:
    pool = FirewalledPool(servers=options.servers, clients=options.clients, seed=options.seed)
    pool.add_firewall(shape, rejects=options.reject)
    hosts = pool.clients[0], *pool.clients[-2:]
    first_s = pool.registration_s(hosts[0])
    pool.run_for(SETTLE_S)
    packets, dependents = server_packets_per_s(pool), len(pool.dependents())
    registration_s = max(map(pool.registration_s, hosts))
    detection_s = max(map(pool.detection_s, hosts))
    overloaded = sum(one.machine.topology.is_overloaded(pool.clock.now) for one in pool.servers)
    return (
        f"{shape}: {dependents} dependents, {len(pool.wrongly_omitted)} wrong, "
        f"first {first_s:.2f} s, registration {registration_s:.2f} s, "
        f"power-off {detection_s:.2f} s, {packets:.0f} packets/s, {overloaded} servers at a limit"
    )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    shapes = ["open", *SHAPES]
    parser.add_argument("--shapes", nargs="+", choices=shapes, default=shapes)
    parser.add_argument("--reject", action="store_true", help="reject instead of dropping")
    parser.add_argument("--clients", type=int, default=200)
    parser.add_argument("--servers", type=int, default=3)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    gc.set_threshold(500_000)
    for shape in options.shapes:
        print(measure(shape, options), flush=True)


if __name__ == "__main__":
    main()
