"""Measure the CPU time of uncached reads that a client agent forwards to a server.

    python -m bench.queries.forwarded [--bin .venv/bin/svcmesh] [--bin consul] [--servers 3]

Each program runs two datacenters. They take turns, with eight requests in flight, and each figure
is the median of five rounds. No read is served from a cache.
"""

import argparse
import statistics
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from itertools import count

from bench.lib.agents import Program, running, wait_for
from bench.lib.http_clients import HEADERS

NAMES = 2560
"""The number of services in dc2, and of keys in each datacenter."""
IN_FLIGHT = 8
ROUNDS = 5
TXN_OPERATIONS = 64

Read = Callable[["Site", HTTPConnection, int], object]


class Site:
    """One program's agents: servers and a client agent in dc1, and servers in dc2."""

    def __init__(self, stack: ExitStack, command: str, servers: int, first: int) -> None:
        local = Program(command, servers, first=first)
        *self.servers, self.client = stack.enter_context(running(servers + 1, local))
        flags = ("-datacenter=dc2", f"-retry-join-wan={self.servers[0].address}")
        remote = Program(command, servers, extra_flags=flags, first=first + servers + 1)
        self.servers += stack.enter_context(running(servers, remote))
        self._numbers = count()
        self._fill()

    def _fill(self) -> None:
        node = {"Node": "host", "Address": "127.0.1.1", "Datacenter": "dc2"}
        wait_for(lambda one: one.http("/v1/kv/large", "PUT", "x" * 400_000), self.client)
        wait_for(lambda one: one.http("/v1/kv/ready?dc=dc2", "PUT", 1), self.client)
        self.servers[-1].http("/v1/catalog/register", "PUT", node)
        for start in range(0, NAMES, TXN_OPERATIONS):
            names = [f"name{number}" for number in range(start, start + TXN_OPERATIONS)]
            keys = [{"KV": {"Verb": "set", "Key": name, "Value": "eHh4" * 33}} for name in names]
            services = [
                {"Service": {"Verb": "set", "Node": "host", "Service": {"ID": one, "Service": one}}}
                for one in names
            ]
            self.servers[0].http("/v1/txn", "PUT", keys)
            self.servers[-1].http("/v1/txn", "PUT", keys)
            self.servers[-1].http("/v1/txn", "PUT", services)

    def _cpu_s(self) -> tuple[float, float]:
        return self.client.cpu_s(), sum(server.cpu_s() for server in self.servers)

    def cost_us(self, read: Read, total: int) -> list[float]:
        """Send `total` reads. Return the CPU time of one on the client agent and on all servers."""

        def send(_: int) -> None:
            with closing(HTTPConnection(self.client.address, 8500, timeout=30)) as connection:
                for _ in range(total // IN_FLIGHT):
                    assert read(self, connection, next(self._numbers) % NAMES), "a read failed"

        before = self._cpu_s()
        with ThreadPoolExecutor(IN_FLIGHT) as pool:
            list(pool.map(send, range(IN_FLIGHT)))
        after = self._cpu_s()
        return [(end - start) / total * 1e6 for start, end in zip(before, after, strict=True)]


def http_read(path: str) -> Read:
    def read(_: Site, connection: HTTPConnection, number: int) -> bool:
        connection.request("GET", path.format(number), headers=HEADERS)
        response = connection.getresponse()
        return response.read() != b"[]" and response.status == 200

    return read


def dns_read(site: Site, _: HTTPConnection, number: int) -> bool:
    return site.client.answers(f"name{number}.service.dc2.consul") == 1


READS: dict[str, tuple[Read, int]] = {
    "health in dc2": (http_read("/v1/health/service/name{}?dc=dc2"), 1200),
    "key in dc2": (http_read("/v1/kv/name{}?dc=dc2"), 1200),
    "value of 400 kB": (http_read("/v1/kv/large?raw"), 400),
    "2,560 keys": (http_read("/v1/kv/name?recurse"), 96),
    # The agent watches a name after its first lookup, so each name is used only once. This comes
    # last, because the watches would add to the cost of other reads.
    "DNS in dc2": (dns_read, NAMES // ROUNDS),
}
"""Each kind of read, and how many a round sends."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--bin", action="append", help="may be repeated")
    parser.add_argument("--servers", type=int, default=1, help="in each datacenter")
    options = parser.parse_args()
    with ExitStack() as stack:
        sites = {
            command: Site(stack, command, options.servers, first=20 * position)
            for position, command in enumerate(options.bin or [Program.command])
        }
        print(f"{'CPU microseconds':18}{'client':>8}{'servers':>8}")
        for name, (read, total) in READS.items():
            rounds = [[site.cost_us(read, total) for site in sites.values()] for _ in range(ROUNDS)]
            for command, costs in zip(sites, zip(*rounds, strict=True), strict=True):
                client_us, servers_us = map(statistics.median, zip(*costs, strict=True))
                print(f"{name:18}{client_us:8.0f}{servers_us:8.0f}  {command}", flush=True)


if __name__ == "__main__":
    main()
