"""Measure the cost of a new host in a large datacenter, in simulation with CPU time on the clock.

python -m bench.fleet.join --members 1000
python -m bench.fleet.join --members 5000 --vanished 6000
"""

import argparse

from bench.lib.costed import Cost, costed_cluster, exit_with_verdict
from bench.lib.crowd import SPREAD_S, Crowd

CALLERS_MAX = 100


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--members", type=int, default=1000)
    parser.add_argument("--instances", type=int, default=10, help="per member")
    parser.add_argument("--vanished", type=int, default=0, help="hosts that failed earlier")
    options = parser.parse_args()
    with costed_cluster() as cluster:
        crowd = Crowd(options.members, options.instances, vanished=options.vanished)
        began_at = cluster.now
        agent = crowd.start_agent(cluster, "new")
        synced_s = cluster.now - began_at
        cluster.advance(SPREAD_S + 1)
        print(f"synced after {synced_s:.1f} s")
        print(
            f"the new agent used {Cost(cluster.now - began_at, agent.cpu_s, agent.traffic_bytes)}"
        )
        print(f"{len(crowd.callers)} members started a round with it")
    exit_with_verdict(
        {
            "synced within 10 s": synced_s <= 10,
            f"at most {CALLERS_MAX} members start a round": len(crowd.callers) <= CALLERS_MAX,
        }
    )


if __name__ == "__main__":
    main()
