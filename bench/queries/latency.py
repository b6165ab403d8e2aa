"""Compare how long ordinary requests take when a cluster has only a few callers.

    python -m bench.queries.latency --bin consul --bin .venv/bin/svcmesh [--only KV]

Three servers and two clients run in a network namespace with an MTU of 1500, first without
security, and then with TLS, gossip encryption and ACLs. Requests go to the clients. Each cell has
the median and the 95th percentile in milliseconds. Requires root and an idle machine.
"""

import argparse
import base64
import json
import random
import secrets
import shlex
import ssl
import statistics
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.lib.agents import Agent, Program, wait_for
from bench.lib.callers import Access, Caller, Connection
from bench.lib.namespace import enter_namespace

SERVERS, CLIENTS = 3, 2
CALLERS = (1, 4)
STAGGER_S = 0.0005
"""The callers of a round start this far apart, so that their requests overlap."""
SPREAD_S = 0.01
"""The maximum random pause before a round, which keeps rounds out of step with agents' timers."""


@dataclass(frozen=True)
class Row:
    name: str
    measure: Callable[[Caller], float]
    pause_s: float = 0.005
    """The minimum pause before a round."""


ROWS = (
    Row("DNS query", Caller.query_dns),
    Row("Four pipelined DNS queries over TCP", Caller.pipeline_dns),
    Row("Health of a service", Caller.read_health),
    Row("KV read", Caller.read_key),
    Row("KV write", Caller.write_key),
    Row("KV write, until a watcher wakes", Caller.watch_key),
    Row("Lock handover", Caller.hand_over_lock),
    Row("Registration", Caller.register),
    Row("Registration, until a watcher wakes", Caller.watch_registration),
    Row("Failed check, until a watcher wakes", Caller.watch_check),
    Row("Registration of an external service", Caller.register_external),
    # svcmesh batches mesh changes that follow each other more closely.
    Row("New intention, until it is enforced", Caller.enforce_intention, pause_s=0.15),
)


def create_credentials(command: str, folder: Path) -> Access:
    for arguments in ("ca create", "cert create -server", "cert create -client"):
        words = [*shlex.split(command), "tls", *arguments.split()]
        if "/" in words[0]:
            words[0] = str(Path(words[0]).absolute())
        subprocess.run(words, cwd=folder, check=True, capture_output=True)
    tls = ssl.create_default_context(cafile=folder / "consul-agent-ca.pem")
    tls.check_hostname = False  # The certificates do not list the agents' addresses.
    return Access(tls, str(uuid.uuid4()))


def security_settings(folder: Path, role: str, token: str, gossip_key: str) -> dict[str, object]:
    tokens = ("agent", "default", "master") if role == "server" else ("agent", "default")
    return {
        "ca_file": f"{folder}/consul-agent-ca.pem",
        "cert_file": f"{folder}/dc1-{role}-consul-0.pem",
        "key_file": f"{folder}/dc1-{role}-consul-0-key.pem",
        "verify_incoming_rpc": True,
        "verify_outgoing": True,
        "verify_server_hostname": True,
        "ports": {"https": 8501},
        "encrypt": gossip_key,
        "acl": {"enabled": True, "default_policy": "deny", "tokens": dict.fromkeys(tokens, token)},
    }


@contextmanager
def cluster(command: str, *, is_secure: bool) -> Iterator[list[Caller]]:
    """Start a cluster, and yield callers that are connected to its clients."""
    agents: list[Agent] = []
    with tempfile.TemporaryDirectory(prefix="latency-") as name:
        folder, gossip_key = Path(name), base64.b64encode(secrets.token_bytes(32)).decode()
        access = create_credentials(command, folder) if is_secure else Access()
        try:
            for number, role in enumerate(["server"] * SERVERS + ["client"] * CLIENTS):
                settings: dict[str, object] = {
                    "connect": {"enabled": True},
                    "performance": {"raft_multiplier": 1},  # Consul's advice for production
                }
                if is_secure:
                    settings |= security_settings(folder, role, access.token, gossip_key)
                file = folder / f"{number}.json"
                file.write_text(json.dumps(settings))
                program = Program(command, SERVERS, extra_flags=(f"-config-file={file}",))
                agents.append(Agent(number, program, folder))
            for agent in agents:
                wait_for(lambda one: is_ready(Connection(one.address, access)), agent)
            near, far = agents[SERVERS:]
            far.register("web")
            wait_for(lambda one: one.answers("web.service.consul") == 1, near)
            yield [Caller(near, far, access) for _ in range(max(CALLERS))]
        finally:
            for agent in agents:
                agent.kill()


def is_ready(connection: Connection) -> bool:
    nodes = connection.get("catalog/nodes")
    return len(nodes) == SERVERS + CLIENTS and bool(connection.get("connect/ca/roots")["Roots"])


def measure(row: Row, callers: list[Caller], rounds: int) -> str:
    """Return the median and the 95th percentile of all callers' times, as a table cell."""

    def call(position: int) -> float:
        time.sleep(position * STAGGER_S)
        return 1000 * row.measure(callers[position])

    times_ms: list[float] = []
    with ThreadPoolExecutor(len(callers)) as threads:
        for _ in range(1 + rounds):
            time.sleep(row.pause_s + random.uniform(0, SPREAD_S))
            times_ms += threads.map(call, range(len(callers)))
    del times_ms[: len(callers)]  # The first round opens connections and fills caches.
    p95_ms = statistics.quantiles(times_ms, n=20, method="inclusive")[-1]
    return f"{statistics.median(times_ms):.1f} / {p95_ms:.1f}"


def compare(commands: list[str], rows: list[Row], samples: int, *, is_secure: bool) -> None:
    """Measure one cluster at a time, and print a Markdown table."""
    headings = ["TLS and ACLs" if is_secure else "No security"]
    lines = {row: [row.name] for row in rows}
    for command in commands:
        headings += [f"{command}, {count} at once" for count in CALLERS]
        with cluster(command, is_secure=is_secure) as callers:
            for row in rows:
                lines[row] += [measure(row, callers[:n], samples // n) for n in CALLERS]
    for cells in (headings, ["---"] * len(headings), *lines.values()):
        print("|", " | ".join(cells), "|")
    print(flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", action="append", required=True)
    parser.add_argument("--samples", type=int, default=40, help="requests for each cell")
    parser.add_argument("--only", default="", help="measure the rows whose names contain this")
    options = parser.parse_args()
    if not (rows := [row for row in ROWS if options.only in row.name]):
        parser.error(f"no row's name contains {options.only!r}")
    if options.samples < max(CALLERS):
        parser.error(f"--samples must be at least {max(CALLERS)}")
    enter_namespace()
    subprocess.run(["ip", "link", "set", "lo", "mtu", "1500"], check=True)
    for is_secure in (False, True):
        compare(options.bin, rows, options.samples, is_secure=is_secure)


if __name__ == "__main__":
    main()
