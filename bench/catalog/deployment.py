"""Measure the CPU time and traffic that a rolling deployment costs a fleet of real agents.

    unshare --net sh -c 'ip link set lo up
        python -m bench.catalog.deployment --bin PROGRAM --agents 100'

Traffic is read from the loopback interface, so the script needs its own network namespace. Each
replacement registers an instance with a check on one host and deregisters one on another. Consul
can be measured in the same way. Replacements start on schedule and can overlap, as on real hosts,
so a slow response does not lower the rate.

The fleet's idle cost is subtracted. It can exceed the deployment's own cost, and it falls for
minutes after a pool has formed, so it is the mean of measurements before and after the deployment.
"""

import argparse
import itertools
import json
import statistics
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from random import Random

from bench.lib.agents import Agent, Program, running, summarize_times, until, wait_for_each_other

SINGLE_REGISTRATIONS = 12
DRAIN_S = 3.0

Instance = tuple[Agent, int]


class Meter:
    """The fleet's CPU time and traffic since the meter was created."""

    def __init__(self, agents: list[Agent]) -> None:
        self._agents = agents
        self._start = self._totals()

    def read(self) -> tuple[float, ...]:
        """Return the elapsed seconds, the CPU seconds and the bytes sent."""
        return tuple(now - then for now, then in zip(self._totals(), self._start, strict=True))

    def _totals(self) -> tuple[float, float, float]:
        counters = Path("/proc/net/dev").read_text().partition("lo:")[2].split()
        return time.monotonic(), sum(agent.cpu_s() for agent in self._agents), int(counters[0])


def register(host: Agent, number: int) -> None:
    check = {"TTL": "1h", "Status": "passing"}
    host.register(f"app{number % 20}", ID=f"app-{number}", Check=check)


def replace(old: Instance, new: Instance) -> None:
    register(*new)
    host, number = old
    host.http(f"/v1/agent/service/deregister/app-{number}", "PUT")


def run_at_rate(steps: Sequence[Callable[[], None]], rate_per_s: float) -> None:
    began_at, started = time.monotonic(), []
    with ThreadPoolExecutor(max_workers=32) as threads:
        for number, step in enumerate(steps):
            time.sleep(max(0, began_at + number / rate_per_s - time.monotonic()))
            started.append(threads.submit(step))
    for step in started:
        step.result()


def propagation(agents: list[Agent], rng: Random) -> dict[str, object]:
    """Measure how soon each agent resolves a single new service."""
    runs = []
    for number in range(SINGLE_REGISTRATIONS):
        name, began_at = f"single{number}", time.monotonic()
        rng.choice(agents).register(name)
        runs.append(
            until(
                lambda agent, n=name: agent.answers(f"{n}.service.consul") > 0, agents, began_at, 30
            )
        )
        time.sleep(0.5)
    return summarize_times(runs)


def idle_rates(agents: list[Agent], duration_s: float) -> tuple[float, float]:
    """Return the CPU seconds and the bytes that the idle fleet uses per second."""
    meter = Meter(agents)
    time.sleep(duration_s)
    took_s, cpu_s, sent_bytes = meter.read()
    return cpu_s / took_s, sent_bytes / took_s


def measure(agents: list[Agent], options: argparse.Namespace) -> dict[str, object]:
    """Run the deployments, with an idle period before and after each. Return each one's figures."""
    rng, numbers, count = Random(1), itertools.count(), options.replacements
    running_instances = deque[Instance]()

    def new_instance() -> Instance:
        running_instances.append((rng.choice(agents), next(numbers)))
        return running_instances[-1]

    run_at_rate([partial(register, *new_instance()) for _ in range(count)], options.rate)
    time.sleep(options.settle)
    idle = [idle_rates(agents, options.idle)]
    rss_mb = statistics.median(agent.rss_mb() for agent in agents)
    busy_percent, cpu_ms, sent_kb = [], [], []
    for _ in range(options.runs):
        steps = [
            partial(replace, running_instances.popleft(), new_instance()) for _ in range(count)
        ]
        meter = Meter(agents)
        run_at_rate(steps, options.rate)
        time.sleep(DRAIN_S)
        took_s, cpu_s, sent_bytes = meter.read()
        idle.append(idle_rates(agents, options.idle))
        idle_cpu, idle_bytes = map(statistics.mean, zip(*idle[-2:], strict=True))
        busy_percent.append(round(100 * cpu_s / took_s / len(agents), 3))
        cpu_ms.append(round(1000 * (cpu_s - idle_cpu * took_s) / count, 1))
        sent_kb.append(round((sent_bytes - idle_bytes * took_s) / count / 1000, 1))
    return {
        "idle_cpu_percent": [round(100 * cpu / len(agents), 3) for cpu, _ in idle],
        "idle_kb_per_s": [round(sent / len(agents) / 1000, 3) for _, sent in idle],
        "busy_cpu_percent": busy_percent,
        "rss_mb": round(rss_mb, 1),
        "cpu_ms_per_replacement": cpu_ms,
        "kb_per_replacement": sent_kb,
        "single_registration": propagation(agents, rng),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--agents", type=int, default=100)
    parser.add_argument("--runs", type=int, default=3, help="deployments in the same pool")
    parser.add_argument("--replacements", type=int, default=200)
    parser.add_argument("--rate", type=float, default=10, help="replacements per second")
    parser.add_argument(
        "--settle",
        type=float,
        default=100,
        help="seconds to wait before measuring, while new members are still being probed by TCP",
    )
    parser.add_argument("--idle", type=float, default=30, help="seconds of each idle measurement")
    options = parser.parse_args()
    with running(options.agents, Program(options.bin, servers=3), at_once=4) as agents:
        # Frequent polls would compete with the starting agents for the cores.
        wait_for_each_other(agents, limit_s=400, pause_s=5)
        print(json.dumps(measure(agents, options)))


if __name__ == "__main__":
    main()
