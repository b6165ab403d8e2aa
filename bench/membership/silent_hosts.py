"""Measure with real agents how long DNS returns the instances of hosts that have gone silent.

Every agent runs an instance of `web`. Each round cuts off the next client agents at a random
moment. A sample is the time until three survivors all omit one of them. Needs root and nftables.

    python -m bench.membership.silent_hosts --dead 1 4                one host, then a third
    python -m bench.membership.silent_hosts --dead 1 4 --bin consul
"""

import argparse
import random
import statistics
import time
from itertools import cycle, islice

from bench.lib.agents import Agent, Program, running, until, wait_for_each_other
from bench.lib.namespace import enter_namespace, silenced

NAME = "web.service.consul"
SETTLE_S = 5.0
LIMIT_S = 60.0


def settle(agents: list[Agent], count: int) -> None:
    """Wait until every agent returns `count` instances and gossip is quiet again."""
    for pause_s in SETTLE_S, random.random():
        took = until(lambda a: len(a.addresses(NAME)) == count, agents, time.monotonic(), 120, 0.2)
        if None in took.values():
            raise SystemExit(f"some agents do not return all instances: {took}")
        time.sleep(pause_s)


def measure_round(agents: list[Agent], dead: list[Agent]) -> list[float]:
    viewers = [agent for agent in agents if agent not in dead][:3]
    waiting, samples = {agent.address for agent in dead}, list[float]()
    with silenced(waiting):
        began_at = time.monotonic()
        while waiting:
            time.sleep(0.03)
            # A missing or empty response is not an omission.
            listed = set().union(*(viewer.addresses(NAME) or waiting for viewer in viewers))
            if (took_s := time.monotonic() - began_at) > LIMIT_S:
                raise SystemExit(f"DNS still returns {waiting} after {LIMIT_S:.0f} s")
            samples += [took_s] * len(waiting - listed)
            waiting &= listed
    return samples


def summary(samples: list[float]) -> str:
    median_s = statistics.median(samples)
    return f"median {median_s:.2f} s, worst {max(samples):.2f} s, {len(samples)} samples"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--agents", type=int, default=12)
    parser.add_argument("--dead", type=int, nargs="+", default=[1, 4], help="hosts per round")
    parser.add_argument("--rounds", type=int, default=10)
    options = parser.parse_args()
    enter_namespace()
    with running(options.agents, Program(options.bin)) as agents:
        wait_for_each_other(agents)
        for agent in agents:
            agent.register("web")
        clients = cycle(agents[1:])
        for count in options.dead:
            samples = []
            for _ in range(options.rounds):
                settle(agents, len(agents))
                samples += measure_round(agents, [*islice(clients, count)])
            print(f"{count} of {len(agents)} hosts silent: {summary(samples)}", flush=True)


if __name__ == "__main__":
    main()
