"""Measure the CPU time of one run of a TCP check and of a script check, beside Consul.

    python -m bench.process.check_cost --bin .venv/bin/svcmesh consul

Each program runs a server and a client agent, and the client runs 300 checks every 10 seconds.
All programs run at the same time. A cost includes the server and the script's process, but not
what the agents use when idle. The ratio is to the cost of the last program.
"""

import argparse
import json
import os
import socket
import statistics
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from bench.lib.agents import Agent, Program, running, wait_for, wait_for_each_other

CHECKS = 300
INTERVAL_S = 10


def accept_all(listener: socket.socket) -> None:
    with suppress(OSError):
        while True:
            listener.accept()[0].close()


def total_cpu_s(agents: list[Agent]) -> float:
    """Return the CPU time of the agents and of their finished child processes."""
    stats = (Path(f"/proc/{agent.process.pid}/stat").read_text() for agent in agents)
    ticks = sum(int(one) for stat in stats for one in stat.rpartition(")")[2].split()[13:15])
    return sum(agent.cpu_s() for agent in agents) + ticks / os.sysconf("SC_CLK_TCK")


def cpu_s_per_interval(clusters: list[list[Agent]], rounds: int) -> list[float]:
    """Return the median CPU time that each cluster uses in `INTERVAL_S`."""
    samples = []
    for _ in range(rounds):
        before = [total_cpu_s(agents) for agents in clusters]
        time.sleep(INTERVAL_S)
        samples.append([total_cpu_s(one) - was for one, was in zip(clusters, before, strict=True)])
    return [statistics.median(used) for used in zip(*samples, strict=True)]


def all_pass(agent: Agent) -> bool:
    return all(check["Status"] == "passing" for check in agent.http("/v1/agent/checks").values())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", nargs="+", default=[Program.command, "consul"])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        threading.Thread(target=accept_all, args=[listener], daemon=True).start()
        probes = {"TCP": f"127.0.0.1:{listener.getsockname()[1]}", "Args": ["true"]}
        clusters = [
            stack.enter_context(
                running(2, Program(command, extra_flags=("-enable-script-checks",), first=2 * at))
            )
            for at, command in enumerate(options.bin)
        ]
        for agents in clusters:
            wait_for_each_other(agents)
        time.sleep(INTERVAL_S)
        idle = cpu_s_per_interval(clusters, options.rounds)
        for field, target in probes.items():
            for _, client in clusters:
                for number in range(CHECKS):
                    check = {field: target, "Interval": f"{INTERVAL_S}s"}
                    client.register(f"web-{number}", Check=check)
            time.sleep(1.5 * INTERVAL_S)
            for _, client in clusters:
                wait_for(all_pass, client)
            busy = cpu_s_per_interval(clusters, options.rounds)
            costs_us = [(one - base) / CHECKS * 1e6 for one, base in zip(busy, idle, strict=True)]
            for command, cost_us in zip(options.bin, costs_us, strict=True):
                figures = {"us": round(cost_us), "ratio": round(cost_us / costs_us[-1], 2)}
                print(json.dumps({"check": field, "bin": command, **figures}), flush=True)


if __name__ == "__main__":
    main()
