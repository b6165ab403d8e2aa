"""Measure what the lookup statistics cost a server, and an agent under a flood of random names.

    python -m bench.queries.lookup_stats [--agents 1000] [--rows 100]
        [--seconds 60] [--names 1000000]

The server is a real agent. The reporting agents run in this process, each with the real recorder
and reporter and its own connection, and all their rows are in use. Their timers are spread evenly,
so any period shows the steady state. Traffic is that of the whole loopback interface, in both
directions and with TCP/IP headers, so run this on an idle machine or in a network namespace.
"""

import argparse
import asyncio
import resource
import socket
import time
from pathlib import Path
from random import Random

from bench.lib.agents import Agent, Program, running, until
from dnsserver.config import DnsConfig
from dnsserver.wire.labels import encode_name
from svcmesh.catalog.history.change_log import ChangeLog
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.catalog.view.coordinates import NodeCoordinates
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.lookups.names import LookupNames
from svcmesh.diagnostics.lookups.recorder import LookupRecorder
from svcmesh.diagnostics.lookups.reporter import HEARTBEAT_S, REFRESH_S, LookupReporter
from svcmesh.diagnostics.lookups.table import Snapshot
from svcmesh.net.rpc import RpcPool
from svcmesh.queries.execution import QueryEngine

RNG = Random(1)
SERVICES = [f"service-{RNG.getrandbits(48):012x}" for _ in range(2000)]
"""Random names of 20 characters, which compress worse than real ones."""
QUERIES_IN_FLIGHT = 50
IDLE_S = 15


class ReportingAgent:
    """The lookup statistics of one agent, without the rest of the agent."""

    def __init__(self, number: int, rows: int, names: LookupNames, server: Agent) -> None:
        self.pool, self._recorder = RpcPool(policy=None), LookupRecorder(names)
        self._recorder.start(Snapshot(number, int(time.time()), []))
        self._lookups = [
            (encode_name(f"{service}.service.consul") or b"", f"172.17.0.{RNG.randrange(2, 250)}")
            for service in RNG.sample(SERVICES, rows)
        ]
        self.reporter = LookupReporter(
            self._recorder,
            self.pool,
            lambda: [(server.address, 8300)],
            node_name=f"host-{number}",
            first_number=RNG.getrandbits(31),
            wall_clock=time.time,
        )

    def look_up(self) -> None:
        """Use every row a random number of times."""
        for name, client in self._lookups:
            repeats: dict[str, int] = {}
            self._recorder.counts.count_dns(name, 0, client, repeats)
            repeats[client] += RNG.randrange(100_000)
        for _ in self._recorder.record(now_utc=int(time.time())):
            pass


def loopback_bytes() -> int:
    return int(Path("/proc/net/dev").read_text().partition("lo:")[2].split()[0])


async def measure_reports(server: Agent, count: int, rows: int, seconds: int) -> None:
    view = CatalogView(local_node_id=NodeId("bench"), datacenter="dc1", index_start=1)
    engine = QueryEngine(view, NodeCoordinates(view, moves=tuple), node_name="", rng=RNG)
    names = LookupNames(
        engine,
        ChangeLog(started_utc=0),
        Readiness(Sync.COMPLETE),
        DnsConfig(),
        lambda: None,
    )
    await asyncio.sleep(2)
    began_cpu_s = server.cpu_s()
    await asyncio.sleep(IDLE_S)
    idle_share, before_mb = (server.cpu_s() - began_cpu_s) / IDLE_S, server.rss_mb()
    agents = [ReportingAgent(number, rows, names, server) for number in range(count)]
    for number, agent in enumerate(agents):
        # Date the last refresh and heartbeat back, as if the agents had started at different times.
        age_s = REFRESH_S * number / count
        agent.look_up()
        await agent.reporter.report(-age_s)
        await agent.reporter.report(-(age_s % HEARTBEAT_S))
        agent.look_up()
    began_at, began_bytes, began_cpu_s = time.monotonic(), loopback_bytes(), server.cpu_s()
    while (now := time.monotonic() - began_at) < seconds:
        for agent in agents:
            if agent.reporter.is_due(now):
                await agent.reporter.report(now)
        await asyncio.sleep(0.05)
    print(f"{count:,} agents with {rows} rows each cost the server:")
    print(f"  traffic  {(loopback_bytes() - began_bytes) / now / 1000:.1f} kB/s")
    print(
        f"  CPU      {(server.cpu_s() - began_cpu_s) / now - idle_share:.2%} of a core above idle"
    )
    print(f"  memory   {server.rss_mb() - before_mb:.1f} MB, including the connections")
    began_cpu_s = server.cpu_s()
    found = server.http(f"/v1/lookups?service={SERVICES[0]}")["Lookups"]
    print(f"  one service's {len(found)} clients: {server.cpu_s() - began_cpu_s:.2f} s of CPU time")
    began_cpu_s = server.cpu_s()
    server.http("/v1/lookups?by-service")
    print(f"  the web UI's client counts: {server.cpu_s() - began_cpu_s:.2f} s of CPU time")
    before_mb = server.rss_mb()
    assert len(server.http("/v1/lookups")["Lookups"]) == count * rows
    print(f"  all rows: a peak of {server.peak_rss_mb() - before_mb:.0f} MB more memory")
    for agent in agents:
        await agent.pool.close()


def measure_flood(agent: Agent, count: int) -> None:
    agent.register("db")
    assert agent.answers("db.service.consul") == 1
    time.sleep(2)
    before_mb = agent.rss_mb()
    header, suffix = b"\0\0\1\0\0\1\0\0\0\0\0\0\x10", b"\7service\6consul\0\0\1\0\1"
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.connect((agent.address, 8600))
        client.settimeout(10)
        for _ in range(count // QUERIES_IN_FLIGHT):
            for _ in range(QUERIES_IN_FLIGHT):
                client.send(b"%s%016x%s" % (header, RNG.getrandbits(64), suffix))
            for _ in range(QUERIES_IN_FLIGHT):
                client.recv(512)
    time.sleep(2)
    print(f"{count:,} random names change the memory by {agent.rss_mb() - before_mb:+.1f} MB")
    found = agent.http("/v1/lookups")
    print(f"  rows: {len(found['Lookups'])}, unused services: {found['Unused']}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--agents", type=int, default=1000)
    parser.add_argument("--rows", type=int, default=100)
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--names", type=int, default=1_000_000)
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # All reporting agents connect from one address.
    limit = f"-hcl=limits {{ rpc_max_conns_per_client = {options.agents + 10} }}"
    for measure in (
        lambda one: asyncio.run(
            measure_reports(one, options.agents, options.rows, options.seconds)
        ),
        lambda one: measure_flood(one, options.names),
    ):
        with running(1, Program(options.bin, extra_flags=(limit,))) as agents:
            until(lambda one: bool(one.http("/v1/status/leader")), agents, time.monotonic(), 30)
            measure(agents[0])


if __name__ == "__main__":
    main()
