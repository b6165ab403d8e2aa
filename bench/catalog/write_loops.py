"""Measure what one application's write loop costs the other agents, in svcmesh and Consul.

    python -m bench.catalog.write_loops --bin .venv/bin/svcmesh .venv/bin/consul

The cluster has a server, the writer's agent, a bystander, and two agents with a CPU limit. Each has
an instance of `web`. A wrong answer is one of the server's DNS answers that lacks one of them. The
bystander gets no requests, and its traffic is what it receives, with IP headers.

Requires root, for a network namespace, nftables and temporary cgroups.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from threading import Event

from bench.lib.agents import Agent, Program, running, wait_for
from bench.lib.cgroups import cpu_limit
from bench.lib.namespace import enter_namespace

AGENTS = 5
BYSTANDER_GROUP = 8302
INSTANCES, PER_NODE = 5000, 50
SLOW_RATE = 5
WARM_UP_S = 2.0
QUERY_PAUSE_S = 0.1

Request = tuple[str, object]


def registration(number: int) -> Request:
    return "agent/service/register", {"Name": "app", "Port": 80, "Meta": {"at": str(number)}}


def flap(number: int) -> Request:
    return f"agent/check/{'pass' if number % 2 else 'fail'}/service:flapping", None


def rewrite(number: int, *, instances: int = INSTANCES, labels: int = 0) -> Request:
    """Return a transaction that writes one external node and its instances, always the same."""
    node = f"external-{number % (instances // PER_NODE)}"
    meta = {f"label-{n}": "x" * 60 for n in range(labels)}
    services = [
        {"ID": f"db{n}", "Service": "db", "Port": 1000 + n, "Meta": meta} for n in range(PER_NODE)
    ]
    return "txn", [
        {"Node": {"Verb": "set", "Node": {"Node": node, "Address": "10.9.0.1"}}},
        *({"Service": {"Verb": "set", "Node": node, "Service": one}} for one in services),
    ]


LOOPS: dict[str, Callable[[int], Request]] = {
    "registration": registration,
    "flapping": flap,
    "external": rewrite,
    "external-labels": partial(rewrite, instances=1500, labels=10),
}


def write(agent: Agent, request: Callable[[int], Request], rate: int | None, stop: Event) -> float:
    """Send requests on one connection until `stop` is set, and return their rate."""
    began_at = time.monotonic()
    with closing(HTTPConnection(agent.address, 8500, timeout=30)) as connection:
        for number in count(1):
            path, body = request(number)
            connection.request("PUT", f"/v1/{path}", json.dumps(body).encode() if body else None)
            response = connection.getresponse()
            if (text := response.read()) and response.status != 200:
                raise SystemExit(f"{path}: {response.status} {text!r}")
            if stop.wait(began_at + number / rate - time.monotonic() if rate else 0):
                break
    return number / (time.monotonic() - began_at)


@contextmanager
def counting_bytes(agent: Agent) -> Iterator[Callable[[], int]]:
    """Yield a function that returns the bytes that `agent` has received."""
    # The connections that an agent opens need not have its address, so its group marks them.
    rules = f"""table ip traffic {{
        chain received {{ counter accept; }}
        chain output {{
            type filter hook output priority 0; skgid {BYSTANDER_GROUP} ct state new ct mark set 1;
        }}
        chain input {{
            type filter hook input priority 0;
            ip daddr {agent.address} goto received; ct mark 1 ct direction reply goto received;
        }}
    }}"""
    subprocess.run(["nft", rules], check=True)

    def read() -> int:
        listed = subprocess.check_output(["nft", "list table ip traffic"], text=True)
        return int(listed.partition(" bytes ")[2].split()[0])

    try:
        yield read
    finally:
        subprocess.run(["nft", "delete table ip traffic"], check=True)


def precise_cpu_s(agent: Agent) -> float:
    """Return the CPU time of the agent's threads. Clock ticks are too coarse for an idle agent."""
    stats = Path(f"/proc/{agent.process.pid}/task").glob("*/schedstat")
    return sum(int(path.read_text().split()[0]) for path in stats) / 1e9 or agent.cpu_s()


def count_instances(agent: Agent, seconds: float) -> list[int]:
    """Look up `web` repeatedly, and return the size of each answer."""
    sizes, ends_at = [], time.monotonic() + seconds
    while time.monotonic() < ends_at:
        sizes.append(len(agent.addresses("web.service.consul")))
        time.sleep(QUERY_PAUSE_S)
    return sizes


def measure(agents: list[Agent], loop: str, rate: int | None, seconds: float) -> dict[str, float]:
    server, writer, *_, bystander = agents
    stop = Event()
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        stack.callback(stop.set)
        writing = pool.submit(write, writer, LOOPS[loop], rate, stop)
        sizes = count_instances(server, WARM_UP_S)
        received = stack.enter_context(counting_bytes(bystander))
        began_at, cpu_before_s = time.monotonic(), precise_cpu_s(bystander)
        sizes += count_instances(server, seconds)
        took_s, cpu_s = time.monotonic() - began_at, precise_cpu_s(bystander) - cpu_before_s
        received_bytes = received()
    return {
        "requests_per_s": round(writing.result()),
        "bystander_cpu_percent": round(100 * cpu_s / took_s, 2),
        "bystander_kb_per_s": round(received_bytes / took_s / 1000, 1),
        "wrong_answers": sum(size < AGENTS for size in sizes),
        "answers": len(sizes),
    }


def run(command: str, options: argparse.Namespace) -> None:
    with (
        cpu_limit(options.cores) as first,
        cpu_limit(options.cores) as second,
        running(AGENTS - 1, Program(command)) as agents,
    ):
        marked = Program(f"setpriv --regid={BYSTANDER_GROUP} --clear-groups {command}")
        agents.append(Agent(len(agents), marked, agents[0].log.parent))
        for agent in agents:
            wait_for(lambda one: one.http("/v1/status/leader"), agent)
            agent.register("web")
        agents[1].register("flapping", Check={"TTL": "1h"})
        wait_for(lambda one: len(one.addresses("web.service.consul")) == AGENTS, agents[0])
        time.sleep(WARM_UP_S)
        for processes, agent in zip((first, second), agents[2:4], strict=True):
            processes.write_text(str(agent.process.pid))
        for loop in options.loops:
            # An external loop's first row includes the import, and the burst that is allowed.
            is_large = loop.startswith("external")
            for rate in (None if is_large else SLOW_RATE, None):
                figures = measure(agents, loop, rate, options.seconds * (2 if is_large else 1))
                print(json.dumps({"bin": command, "loop": loop, **figures}), flush=True)
            time.sleep(WARM_UP_S)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", nargs="+", default=[Program.command, ".venv/bin/consul"])
    parser.add_argument("--loops", nargs="+", choices=LOOPS, default=list(LOOPS))
    parser.add_argument("--cores", type=float, default=0.04, help="the two agents' CPU limit")
    parser.add_argument("--seconds", type=float, default=10, help="twice as many if external")
    options = parser.parse_args()
    enter_namespace()
    # Allow bytecode caching, as in a normal installation.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    # Remove the cgroups on SIGTERM too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    for command in options.bin:
        run(command, options)


if __name__ == "__main__":
    main()
