"""Measure the CPU time and traffic that a rolling deployment costs a fleet of real agents.

    unshare --net sh -c 'ip link set lo up
        python -m bench.catalog.deployment --bin PROGRAM --agents 100'

Traffic is read from the loopback interface, so the script needs its own network namespace. Each
replacement registers an instance with a check on one host and deregisters one on another. Consul
can be measured in the same way.

The fleet's idle cost is subtracted. It can exceed the deployment's own cost, and it falls for
minutes after a pool has formed, so it is the mean of measurements before and after the deployment.
"""

import argparse
import json
import statistics
import time
from pathlib import Path
from random import Random

from bench.lib.agents import Agent, Program, running, summarize_times, until, wait_for_each_other

SINGLE_REGISTRATIONS = 12
DRAIN_S = 3.0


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
    rng, count = Random(1), options.replacements
    hosts = [rng.choice(agents) for _ in range(count)]
    for number, host in enumerate(hosts):
        register(host, number)
    time.sleep(options.settle)
    before = idle_rates(agents, options.idle)
    rss_mb = statistics.median(agent.rss_mb() for agent in agents)

    meter = Meter(agents)
    began_at = time.monotonic()
    for number, host in enumerate(hosts):
        time.sleep(max(0, began_at + number / options.rate - time.monotonic()))
        register(rng.choice(agents), count + number)
        host.http(f"/v1/agent/service/deregister/app-{number}", "PUT")
    time.sleep(DRAIN_S)
    took_s, cpu_s, sent_bytes = meter.read()
    after = idle_rates(agents, options.idle)
    idle_cpu, idle_bytes = map(statistics.mean, zip(before, after, strict=True))
    return {
        "idle_cpu_percent": [round(100 * cpu / len(agents), 3) for cpu, _ in (before, after)],
        "busy_cpu_percent": round(100 * cpu_s / took_s / len(agents), 3),
        "idle_kb_per_s": round(idle_bytes / len(agents) / 1000, 3),
        "rss_mb": round(rss_mb, 1),
        "cpu_ms_per_replacement": round(1000 * (cpu_s - idle_cpu * took_s) / count, 1),
        "kb_per_replacement": round((sent_bytes - idle_bytes * took_s) / count / 1000, 1),
        "single_registration": propagation(agents, rng),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--agents", type=int, default=100)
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
    with running(options.agents, Program(options.bin, servers=3)) as agents:
        wait_for_each_other(agents, limit_s=400)
        print(json.dumps(measure(agents, options), indent=1))


if __name__ == "__main__":
    main()
