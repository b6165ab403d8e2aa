"""Compare the time that Consul and svcmesh take to restore a Consul snapshot.

    python -m bench.migration.restore --consul /usr/bin/consul [--file FILE]
        [--keys 100000] [--instances 5000]

Fills a Consul server with keys (80 MB of values) and external services, saves a snapshot, and
restores it alternately into new Consul and svcmesh servers that store their data on disk. `--file`
caches the snapshot between runs. On a shared machine, CPU time is more reliable than elapsed time.
"""

import argparse
import base64
import json
import os
import random
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.request import Request, urlopen

from bench.lib.agents import Agent, Program, running

BATCH = 64
"""The maximum number of operations in a Consul transaction."""
PER_NODE = 10
SERVICES = 200
SIZES = (0, 5, 20, 60, 200, 200, 1000, 1000, 4000)


def operations(keys: int, instances: int) -> Iterator[dict[str, object]]:
    source = random.Random(1)
    for number in range(keys):
        value = base64.b64encode(source.randbytes(source.choice(SIZES))).decode()
        key = f"config/team-{number % 8}/app-{number % 500}/setting-{number}"
        yield {"KV": {"Verb": "set", "Key": key, "Value": value, "Flags": number}}
    for number in range(instances):
        node, name = f"outside-{number // PER_NODE}", f"service-{number % SERVICES}"
        if number % PER_NODE == 0:
            yield {"Node": {"Verb": "set", "Node": {"Node": node, "Address": "10.1.1.1"}}}
        service = {"ID": f"{name}-{number}", "Service": name, "Port": 80, "Tags": ["a", "b"]}
        yield {"Service": {"Verb": "set", "Node": node, "Service": service}}
        about = {"Node": node, "CheckID": f"{name}-{number}", "Name": "up", "Status": "passing"}
        yield {"Check": {"Verb": "set", "Check": {**about, "ServiceID": service["ID"]}}}


def send(agent: Agent, method: str, path: str, body: bytes | None = None) -> bytes:
    request = Request(f"http://{agent.address}:8500{path}", body, method=method)
    with urlopen(request, timeout=600) as response:
        return bytes(response.read())


def wait_for_leader(agent: Agent) -> None:
    while len(send(agent, "GET", "/v1/status/leader")) < 5:
        time.sleep(0.1)


def save(program: Program, options: argparse.Namespace) -> bytes:
    with running(1, program) as (agent,):
        wait_for_leader(agent)
        waiting = list(operations(options.keys, options.instances))
        for start in range(0, len(waiting), BATCH):
            body = json.dumps(waiting[start : start + BATCH]).encode()
            send(agent, "PUT", "/v1/txn", body)
        return send(agent, "GET", "/v1/snapshot")


def restore(program: Program, snapshot: bytes, options: argparse.Namespace) -> dict[str, float]:
    with running(1, program) as (agent,):
        wait_for_leader(agent)
        before, began_at = agent.cpu_s(), time.monotonic()
        send(agent, "PUT", "/v1/snapshot", snapshot)
        took = time.monotonic() - began_at, agent.cpu_s() - before
        keys, services = (
            json.loads(send(agent, "GET", path))
            for path in ("/v1/kv/?keys", "/v1/catalog/services")
        )
    if len(keys) != options.keys or len(services) <= min(SERVICES, options.instances):
        raise SystemExit(f"{len(keys)} keys and {len(services)} services were restored")
    return {"s": round(took[0], 1), "processor_s": round(took[1], 1)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--consul", required=True)
    parser.add_argument("--file", type=Path)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--instances", type=int, default=5000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    consul = Program(options.consul, first=10)
    if options.file is not None and options.file.exists():
        snapshot = options.file.read_bytes()
    else:
        snapshot = save(consul, options)
        if options.file is not None:
            options.file.write_bytes(snapshot)
    print(f"{len(snapshot) / 1e6:.0f} MB, load {os.getloadavg()[0]:.1f}")
    for _ in range(options.rounds):
        print("Consul ", restore(consul, snapshot, options), flush=True)
        print("svcmesh", restore(Program(options.bin), snapshot, options), flush=True)


if __name__ == "__main__":
    main()
