"""Measure what hosts that vanished cost an idle agent, in simulation with CPU time on the clock.

Spot instances fail without leaving, and older agents keep their records for 72 hours. The measured
agent joined later, so it does not know them.

    python -m bench.fleet.vanished --members 5000 --vanished 6000
"""

import argparse
import statistics

from bench.lib.costed import costed_cluster, exit_with_verdict, start_meter
from bench.lib.crowd import Crowd

SETTLE_S_PER_MEMBER = 0.3
"""A new agent first tests each member's TCP port, and gossips about each. That is not idling."""
SAMPLES, SAMPLE_S = 30, 10.0


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--members", type=int, default=1000)
    parser.add_argument("--instances", type=int, default=10, help="per host")
    parser.add_argument("--vanished", type=int, default=600)
    options = parser.parse_args()
    with costed_cluster() as cluster:
        crowd = Crowd(options.members, options.instances, vanished=options.vanished)
        agent = crowd.start_agent(cluster, "new")
        cluster.advance(SETTLE_S_PER_MEMBER * options.members)
        meter, rates = start_meter(agent), []
        for _ in range(SAMPLES):
            sample = start_meter(agent)
            cluster.advance(SAMPLE_S)
            rates.append(sample().kb_per_s)
        cost, usual_kb_per_s = meter(), statistics.median(rates)
        peers = agent.get("agent/consistency")["Peers"]
        differing = sum(peer["Agrees"] is False for peer in peers)
        print(f"the idle agent used {cost}")
        print(f"between exchanges of the member list, that is {usual_kb_per_s:.1f} kB/s")
        print(f"{differing} peers are reported as different")
    exit_with_verdict(
        {
            "at most 1% of a core": cost.core_share <= 0.01,
            "at most 5 kB/s between exchanges of the member list": usual_kb_per_s <= 5,
            "no peer is reported as different": not differing,
        }
    )


if __name__ == "__main__":
    main()
