"""Measure how long a client agent takes to start, without and with a CPU limit.

    python -m bench.process.limited_start --bin .venv/bin/svcmesh consul --cores 0.1

A start lasts from the creation of the process until its DNS resolves a service that is registered
on the server. The client has run before, and keeps its data directory. Only the client is limited,
by a quota for every 100 ms, as in Kubernetes. Requires root, to create a temporary cgroup.
"""

import argparse
import json
import os
import shlex
import signal
import statistics
import sys
import time

from bench.lib.agents import Agent, Program, running, until, wait_for
from bench.lib.cgroups import cpu_limit

POLL_S = 0.02
LIMIT_S = 120.0
FLAGS = ("-hcl=leave_on_terminate=false",)


def resolves_service(client: Agent) -> bool:
    # Over TCP, a closed port is reported at once. A UDP query would wait for its timeout.
    return bool(client.addresses("web.service.consul"))


def start_s(command: str, server: Agent) -> float:
    """Start the client, stop it again, and return the seconds until it resolved the service."""
    client = Agent(1, Program(command, extra_flags=FLAGS), server.log.parent)
    try:
        took_s = until(resolves_service, [client], client.started_at, LIMIT_S, POLL_S)[client.name]
        if took_s is None:
            raise SystemExit(f"the client did not start:\n{client.log.read_text()[-2000:]}")
        client.process.terminate()
        client.process.wait(LIMIT_S)
        return took_s
    finally:
        client.kill()


def measure(command: str, prefix: str, rounds: int) -> dict[str, list[float]]:
    times_s: dict[str, list[float]] = {"unlimited": [], "limited": []}
    with running(1, Program(command)) as (server,):
        server.register("web")
        wait_for(resolves_service, server)
        start_s(command, server)
        for _ in range(rounds):
            for kind, full_command in ("unlimited", command), ("limited", f"{prefix} {command}"):
                time.sleep(1)  # Lets the server notice that the client has stopped.
                times_s[kind].append(round(start_s(full_command, server), 2))
    return times_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", nargs="+", default=[Program.command, "consul"])
    parser.add_argument("--cores", type=float, default=0.1, help="the CPU limit")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    # Allow bytecode caching, as in a normal installation.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    # Remove the cgroup on SIGTERM too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with cpu_limit(options.cores) as processes:
        prefix = shlex.join(["sh", "-c", f'echo $$ >{processes} && exec "$@"', "sh"])
        for command in options.bin:
            for kind, times_s in measure(command, prefix, options.rounds).items():
                figures = {"median_s": statistics.median(times_s), "all_s": times_s}
                print(json.dumps({"bin": command, "cpu": kind, **figures}), flush=True)


if __name__ == "__main__":
    main()
