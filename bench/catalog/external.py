"""Measure what saving external instances costs a client agent in CPU time and memory.

    python -m bench.catalog.external --instances 100000 --client .venv/bin/svcmesh OTHER/bin/svcmesh

One server holds the instances. Each `--client` program joins with an empty data directory, is
killed and restarted, and then receives single registrations. To see the cost of saving, compare
with a release whose clients do not save.
"""

import argparse
import json
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from bench.lib.agents import Agent, Program, running, until

PER_NODE = 100
SETTLE_S = 3.0
"""Time for the background write that follows a sync."""


def register_node(server: Agent, number: int) -> None:
    name = f"external{number}"
    node = {"Node": name, "Address": f"10.0.{number >> 8}.{number & 255}"}
    services = (
        {"ID": f"svc{n}-{number}", "Service": f"svc{n}", "Port": 80} for n in range(PER_NODE)
    )
    steps = [{"Service": {"Verb": "set", "Node": name, "Service": one}} for one in services]
    server.http("/v1/txn", "PUT", [{"Node": {"Verb": "set", "Node": node}}, *steps])


def has_synced(agent: Agent) -> bool:
    with suppress(OSError):
        # Unlike a lookup, which a server may answer, this request waits for the sync.
        agent.http("/v1/health/state/warning?consistent")
        return bool(agent.http("/v1/catalog/node/external0"))
    return False


def measure_start(client: Agent) -> dict[str, float]:
    until(
        lambda one: one.answers("external0.node.consul") > 0, [client], client.started_at, 60, 0.1
    )
    first_answer_s = client.cpu_s()
    if None in until(has_synced, [client], client.started_at, 300, 0.2).values():
        raise SystemExit(f"the client did not sync:\n{client.log.read_text()}")
    time.sleep(SETTLE_S)
    return {
        "first_dns_cpu_s": first_answer_s,
        "cpu_s": client.cpu_s(),
        "rss_mb": round(client.rss_mb()),
    }


def change_cpu_ms(server: Agent, client: Agent, count: int) -> float:
    """Return the client's CPU time for each of `count` registrations, at up to 50 a second."""
    before_s = client.cpu_s()
    for port in range(1, count + 1):
        service = {"Service": "changing", "Port": port}
        server.http(
            "/v1/catalog/register",
            "PUT",
            {"Node": "one", "Address": "10.9.0.1", "Service": service},
        )
        time.sleep(0.02)
    return round(1000 * (client.cpu_s() - before_s) / count, 2)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--instances", type=int, default=100_000)
    parser.add_argument("--changes", type=int, default=500)
    parser.add_argument("--client", nargs="+", default=[Program.command])
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, running(1, Program()) as agents:
        server = agents[0]
        for number in range(options.instances // PER_NODE):
            register_node(server, number)
        for number, command in enumerate(options.client, 1):
            agents.append(Agent(number, Program(command), Path(directory)))
            new = measure_start(agents[-1])
            agents[-1].kill()
            agents[-1] = agents[-1].again()
            result = {"client": command, "new": new, "restarted": measure_start(agents[-1])}
            change_ms = change_cpu_ms(server, agents[-1], options.changes)
            print(json.dumps({**result, "change_cpu_ms": change_ms}), flush=True)
            agents[-1].kill()


if __name__ == "__main__":
    main()
