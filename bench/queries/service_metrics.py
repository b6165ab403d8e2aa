"""Measure the CPU time that a scrape of `/v1/agent/metrics/services` costs an agent.

    python -m bench.queries.service_metrics [--services 5000] [--instances 3]

Each instance has one check. The response is compressed, as Prometheus requests it.
"""

import argparse
import json
import time
from http.client import HTTPConnection

from bench.lib.agents import Agent, Program, running, until

SCRAPES = 20
SETTLE_S = 12
POLICIES = 500


def measure(agent: Agent, services: int, instances: int) -> None:
    connection = HTTPConnection(agent.address, 8500)

    def call(method: str, path: str, body: object = None) -> None:
        data = None if body is None else json.dumps(body)
        connection.request(method, f"/v1/{path}", data, {"Accept-Encoding": "gzip"})
        response = connection.getresponse()
        text = response.read()
        assert response.status == 200, text

    def scrape(label: str) -> None:
        time.sleep(SETTLE_S)
        call("GET", "agent/metrics/services")
        began_s = agent.cpu_s()
        for _ in range(SCRAPES):
            call("GET", "agent/metrics/services")
        print(f"{label}: {(agent.cpu_s() - began_s) / SCRAPES * 1000:.0f} ms of CPU time")

    def set_nodes(status: str) -> None:
        for node in nodes:
            call("PUT", "catalog/register", node | {"Check": {"Name": "node", "Status": status}})

    nodes = [{"Node": f"host-{number}", "Address": "127.0.0.1"} for number in range(100)]
    for number in range(services * instances):
        name = f"service-{number // instances}"
        check = {"Name": name, "ServiceID": name, "Status": "passing"}
        body = {"Service": {"Service": name, "Port": 80}, "Check": check}
        call("PUT", "catalog/register", nodes[number % len(nodes)] | body)
    set_nodes("critical")
    scrape("all critical")
    set_nodes("passing")
    scrape("all passing")
    for number in range(POLICIES):
        call("PUT", f"routing/service-{number}", {"FailOpen": True})
    scrape(f"all passing, {POLICIES} routing policies")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--services", type=int, default=5000)
    parser.add_argument("--instances", type=int, default=3)
    options = parser.parse_args()
    with running(1, Program(options.bin)) as agents:
        until(lambda one: bool(one.http("/v1/status/leader")), agents, time.monotonic(), 30)
        measure(agents[0], options.services, options.instances)


if __name__ == "__main__":
    main()
