"""Measure the CPU time per DNS and HTTP query when the queries vary.

    python -m bench.queries.uncached [--bin .venv/bin/svcmesh] [--bin consul]
        [--only dns,http,routed]

Sends 30,000 random DNS queries of each type, and random HTTP queries, for 2,000 services with three
instances each. Repeating the same few queries would mostly measure caches. Unlike request rates,
CPU time is fairly stable on a busy machine. The second column is relative to a baseline: a ten-line
DNS server that only receives and sends. Requires dnsperf and wrk.

`routed` repeats one query for a service with 3 instances and one with 3,000, under several routing
policies. Its second column is relative to the same query without a policy, which is cached.
"""

import argparse
import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from random import Random
from urllib.error import HTTPError

from bench.lib.agents import Agent, Program, cpu_s, running, until
from bench.lib.http_clients import WRK

SERVICES = 2000
QUERIES = 30_000
RNG = Random(3)

BASELINE_SERVER = """
import asyncio, socket
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.bind(("127.0.0.2", 8600))
s.setblocking(False)
record = b"\\xc0\\x0c\\0\\1\\0\\1\\0\\0\\0\\0\\0\\4\\x0a\\0\\0"
records = b"".join(record + bytes([i]) for i in range(3))
def ready():
    for _ in range(64):
        try: query, client = s.recvfrom(4096)
        except BlockingIOError: return
        end = query.index(0, 12) + 5
        head = query[:2] + b"\\x85\\x80\\0\\1\\0\\3\\0\\0\\0\\0"
        s.sendto(head + query[12:end] + records, client)
loop = asyncio.new_event_loop()
loop.add_reader(s, ready)
loop.run_forever()
"""


def service() -> str:
    return f"svc{RNG.randrange(SERVICES)}"


def randomize_case(name: str) -> str:
    """Randomize the case of `name`, as Unbound and Google's resolvers do."""
    return "".join(letter.upper() if RNG.random() < 0.5 else letter for letter in name)


DNS: dict[str, Callable[[], str]] = {
    "A": lambda: f"{service()}.service.consul A",
    "A in random case": lambda: randomize_case(f"{service()}.service.consul") + " A",
    "SRV": lambda: f"{service()}.service.consul SRV",
    "unknown service": lambda: f"x{RNG.randrange(10**9)}.service.consul A",
    "AAAA, no records": lambda: f"{service()}.service.consul AAAA",
    "with a tag": lambda: f"t{RNG.randrange(2)}.{service()}.service.consul A",
    "unknown tag": lambda: f"x{RNG.randrange(10**9)}.{service()}.service.consul A",
    "SRV by RFC 2782": lambda: f"_{service()}._t1.service.consul SRV",
    "node": lambda: f"h{RNG.randrange(50)}.node.consul A",
    "node by address": lambda: f"{RNG.randrange(50) + 1}.1.1.10.in-addr.arpa PTR",
    "prepared query": lambda: f"q-{service()}.query.consul A",
}
ANY = f"svc'..math.random(0,{SERVICES - 1})..'"
HTTP = {
    "health": f"'/v1/health/service/{ANY}'",
    "health, tag": f"'/v1/health/service/{ANY}?passing&tag=t0'",
    "health, filter": f"'/v1/health/service/{ANY}?filter=Service.Port%20==%208000'",
    "catalog, near": f"'/v1/catalog/service/{ANY}?near=_agent'",
}
POLICIES: dict[str, dict[str, object]] = {
    "zone": {"Prefer": "zone"},
    "split": {"Targets": [{"Name": "canary.{}", "Weight": 5}, {"Name": "{}", "Weight": 95}]},
    "failover": {"Targets": [{"Name": "gone.{}"}], "Failover": ["{}"]},
    "weighted": {"Weighted": True},
}
"""`{}` stands for the service's name."""
ZONE = '-hcl=locality { region = "eu", zone = "z0" }'


def fill(agent: Agent) -> None:
    """Register the services on 50 nodes, and a prepared query template that matches them."""
    for number in range(SERVICES):
        node = f"h{number % 50}"
        services = [
            {
                "ID": f"svc{number}-{one}", "Service": f"svc{number}", "Port": 8000 + one,
                "Address": f"10.{number % 200}.{one}.{number // 200 + 1}", "Tags": ["t0", "t1"],
            }
            for one in range(3)
        ]  # fmt: skip
        steps: list[object] = [
            {"Service": {"Verb": "set", "Node": node, "Service": one}} for one in services
        ]
        if number < 50:
            address = {"Node": node, "Address": f"10.1.1.{number + 1}"}
            steps.insert(0, {"Node": {"Verb": "set", "Node": address}})
        agent.http("/v1/txn", "PUT", steps)
    template = {"Type": "name_prefix_match"}
    query = {"Name": "q-", "Template": template, "Service": {"Service": "${name.suffix}"}}
    agent.http("/v1/query", "POST", query)


def dns_cost_us(pid: int, make_query: Callable[[], str]) -> float:
    with tempfile.NamedTemporaryFile("w") as names:
        names.write("\n".join(make_query() for _ in range(QUERIES)) + "\n")
        names.flush()
        before = cpu_s(pid)
        output = subprocess.run(
            ["dnsperf", "-s", "127.0.0.2", "-p", "8600", "-d", names.name, "-c", "4", "-e",
             "-n", "1", "-Q", "900000"],
            capture_output=True, text=True, check=True,
        ).stdout  # fmt: skip
        spent_s = cpu_s(pid) - before
    good = sum(int(count) for count in re.findall(r"(?:NOERROR|NXDOMAIN) (\d+)", output))
    assert good > QUERIES * 0.95, output
    return spent_s / good * 1e6


def http_cost_us(pid: int, path: str) -> float:
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as script:
        script.write(f"request = function() return wrk.format('GET', {path}) end")
        script.flush()
        before = cpu_s(pid)
        output = subprocess.run(
            [*WRK, "-c8", "-d3", "-s", script.name, "http://127.0.0.2:8500/"],
            capture_output=True, text=True, check=True,
        ).stdout  # fmt: skip
        spent_s = cpu_s(pid) - before
    assert "Non-2xx" not in output, output
    return spent_s / int(output.partition(" requests in")[0].split()[-1]) * 1e6


def fill_zones(agent: Agent, name: str, count: int) -> None:
    """Register `count` instances in three zones. The first has the tag `canary`."""
    for number in range(count):
        service = {
            "ID": f"{name}-{number}", "Service": name, "Port": 8000,
            "Address": f"10.7.{number // 250}.{number % 250 + 1}",
            "Tags": [] if number else ["canary"],
        }  # fmt: skip
        zone = f"z{number % 3}"
        node = {"Node": zone, "Address": "10.1.2.1", "Locality": {"Region": "eu", "Zone": zone}}
        agent.http("/v1/catalog/register", "PUT", {**node, "Service": service})


def print_routed_costs(command: str) -> None:
    with running(1, Program(command, extra_flags=(ZONE,))) as [agent]:
        until(lambda one: bool(one.http("/v1/status/leader")), [agent], time.monotonic(), 30)
        for count in 3, 3000:
            name = f"of{count}"
            fill_zones(agent, name, count)
            for type_ in "A", "SRV":
                query = f"{name}.service.consul {type_}"
                plain = dns_cost_us(agent.process.pid, query.format)
                print(f"  {f'{type_} of {count}':20} {plain:6.1f} us", flush=True)
                for kind, policy in POLICIES.items():
                    body = json.loads(json.dumps(policy).replace("{}", name))
                    agent.http(f"/v1/routing/{name}", "PUT", body)
                    cost = dns_cost_us(agent.process.pid, query.format)
                    print(f"    {kind:18} {cost:6.1f} us {cost / plain:5.1f}", flush=True)
                agent.http(f"/v1/routing/{name}", "DELETE")


def has_routing(agent: Agent) -> bool:
    try:
        return agent.http("/v1/routing") == []
    except HTTPError, ValueError:
        return False


def baseline_us() -> float:
    server = subprocess.Popen([sys.executable, "-c", BASELINE_SERVER])
    try:
        time.sleep(1)
        return min(dns_cost_us(server.pid, DNS["A"]) for _ in range(3))
    finally:
        server.kill()
        server.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--bin", action="append", help="may be repeated")
    parser.add_argument("--only", default="dns,http,routed")
    options = parser.parse_args()
    floor = baseline_us()
    print(f"baseline {floor:.1f} us")
    for command in options.bin or [Program.command]:
        with running(1, Program(command)) as [agent]:
            until(lambda one: bool(one.http("/v1/status/leader")), [agent], time.monotonic(), 30)
            if options.only != "routed":
                fill(agent)
            print(command)
            for kind, ask in DNS.items() if "dns" in options.only else ():
                cost = dns_cost_us(agent.process.pid, ask)
                print(f"  {kind:20} {cost:6.1f} us {cost / floor:5.1f}", flush=True)
            for kind, path in HTTP.items() if "http" in options.only else ():
                print(f"  {kind:20} {http_cost_us(agent.process.pid, path):6.1f} us", flush=True)
            is_routed = "routed" in options.only and has_routing(agent)
        if is_routed:
            print_routed_costs(command)


main()
