"""Measure how soon `?passing` follows a partition and its repair, on the small side.

One whole agent runs among imitated hosts (`bench/lib/crowd.py`), with its CPU time on the simulated
clock. It loses all of them except those with the nearest addresses. A time ends when a service's
`?passing` has exactly the instances in reach. An agent that is alone returns an error instead.

    python -m bench.membership.small_side_readers 1 30
    python -m bench.membership.small_side_readers 11 3000
"""

import argparse
from math import inf

from bench.lib.costed import CostedNode, costed_cluster, exit_with_verdict
from bench.lib.crowd import Crowd
from bench.lib.crowd_gossip import number_of
from tests.simulation.cluster import Cluster
from tests.simulation.kernel.network import network

STEP_S, REPAIR_S = 0.25, 8


def passing_hosts(agent: CostedNode) -> set[int]:
    response = agent.http("GET", "health/service/svc7?passing")
    entries = response.json if response.status == 200 else []
    return {number_of(entry["Node"]["Node"]) for entry in entries}


def right_after_s(cluster: Cluster, agent: CostedNode, hosts: set[int], duration_s: float) -> float:
    """Return the time from which `agent` returns exactly `hosts`, or infinity."""
    began_at, right_at = cluster.now, inf
    for _ in cluster.during(duration_s, every_s=STEP_S):
        right_at = min(right_at, cluster.now) if passing_hosts(agent) == hosts else inf
    return right_at - began_at


def measure(cluster: Cluster, side_count: int, host_count: int) -> tuple[float, float]:
    """Return the seconds after the cut, and those after the repair."""
    crowd = Crowd(host_count - 1, 10)
    agent = crowd.start_agent(cluster, "agent")
    cluster.advance(host_count / 20 + 12)  # Until TCP has reached all members.
    providers, hosts = passing_hosts(agent), dict(network.hosts)
    by_distance = sorted(range(host_count - 1), key=lambda number: number ^ 0x101)
    near, far = set(by_distance[: side_count - 1]), by_distance[side_count - 1 :]
    assert providers - near, "the service has no instance beyond the cut"
    for number in far:
        crowd.gossip.silence(number)
    cut_s = right_after_s(cluster, agent, providers & near, 40 + host_count / 64)
    network.hosts.update(hosts)
    return cut_s, right_after_s(cluster, agent, providers, REPAIR_S)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("side", type=int, help="hosts on the small side")
    parser.add_argument("hosts", type=int, help="hosts in the datacenter")
    options = parser.parse_args()
    if not 0 < options.side < options.hosts:
        parser.error("side must be at least 1, and less than hosts")
    with costed_cluster() as cluster:
        cut_s, repair_s = measure(cluster, options.side, options.hosts)
    print(f"{options.side} of {options.hosts}: cut {cut_s:.1f} s, repair {repair_s:.1f} s")
    exit_with_verdict({"both times are finite": cut_s + repair_s < inf})


if __name__ == "__main__":
    main()
