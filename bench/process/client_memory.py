"""Measure a client agent's memory before and after its applications have read every service.

    python -m bench.process.client_memory --bin .venv/bin/svcmesh consul

The catalog has 500 services on external nodes. Each service has 20 instances with one check each.
Every service is read once through the health endpoint, the catalog endpoint and DNS, which fills
the agent's caches. Prints the resident memory in MB after each step.
"""

import argparse
import json
import time

from bench.lib.agents import Agent, Program, running, wait_for, wait_for_each_other
from bench.lib.external_nodes import register_external

INSTANCES_PER_SERVICE = 20


def read_health(client: Agent, name: str) -> int:
    return len(client.http(f"/v1/health/service/{name}?passing"))


def read_catalog(client: Agent, name: str) -> int:
    return len(client.http(f"/v1/catalog/service/{name}"))


def read_dns(client: Agent, name: str) -> int:
    return len(client.addresses(f"{name}.service.consul"))


READS = {"health": read_health, "catalog": read_catalog, "dns": read_dns}
"""Each returns the number of instances that it found."""


def measure(command: str, services: list[str], settle_s: float) -> dict[str, float]:
    with running(2, Program(command)) as agents:
        server, client = agents
        wait_for_each_other(agents)
        wait_for(lambda agent: agent.http("/v1/kv/ready", "PUT", 1), client)
        time.sleep(settle_s)
        sizes_mb = {"empty": client.rss_mb()}
        register_external(server, services, INSTANCES_PER_SERVICE)
        wait_for(lambda agent: read_health(agent, services[-1]) == INSTANCES_PER_SERVICE, client)
        time.sleep(settle_s)
        sizes_mb["registered"] = client.rss_mb()
        for kind, read in READS.items():
            for name in services:
                if (count := read(client, name)) != INSTANCES_PER_SERVICE:
                    raise SystemExit(f"a {kind} read of {name} found {count} instances")
            sizes_mb[f"after_{kind}"] = client.rss_mb()
        time.sleep(settle_s)
        return sizes_mb | {"settled": client.rss_mb()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bin", nargs="+", default=[Program.command, "consul"])
    parser.add_argument("--services", type=int, default=500, help="at least 20")
    parser.add_argument("--settle", type=float, default=15, help="seconds of each pause")
    options = parser.parse_args()
    services = [f"svc{number}" for number in range(options.services)]
    for command in options.bin:
        sizes_mb = measure(command, services, options.settle)
        rounded = {step: round(size_mb, 1) for step, size_mb in sizes_mb.items()}
        print(json.dumps({"bin": command, **rounded}), flush=True)


if __name__ == "__main__":
    main()
