"""Measure a failover of all services at once, under a default routing policy. Needs root.

    python -m bench.wan.mass_failover --bin svcmesh --parts failover,flood
    python -m bench.wan.mass_failover --bin svcmesh --parts server --services 1000 --clients 8

Each of two datacenters has one server, and one instance of each service. The WAN is the loopback.

| part | measures |
| --- | --- |
| `failover` | DNS, a template and xDS on one client agent, as all services fail over and return |
| `flood` | that agent's DNS during a flood of unknown names, before and during a failover |
| `server` | the local server of several agents with xDS clients, in health and in a WAN outage |
"""

import argparse
import asyncio
import json
import resource
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import batched
from pathlib import Path

from bench.lib.agents import Agent, Program, running, wait_for
from bench.lib.namespace import enter_namespace, silenced
from bench.wan.readers import NETWORKS, Dns, Reader, Template, Xds, in_background

SERVICES_PER_HOST = 50
SETTLE_S_MAX = 40.0
QUIET_S = 10.0
"""The pause before an idle measurement, in which the last requests of the failover finish."""
IDLE_S = 640.0
"""With 1,500 services, this spans two renewals of each watch and of the template's queries."""
FLOOD_S = 20.0
FLOOD_RATE = 3000
"""Queries a second, which is more than an agent can fetch from another datacenter."""


@dataclass(frozen=True)
class Cluster:
    command: str
    names: list[str]
    server: Agent
    clients: list[Agent]
    remote: Agent

    def register(self, server: Agent, network: str) -> None:
        for number, names in enumerate(batched(self.names, SERVICES_PER_HOST, strict=False)):
            host = {"Node": f"host-{number}"}
            node = {**host, "Address": f"{network}{number >> 8}.{number & 255}"}
            services = ({"ID": name, "Service": name, "Port": 80} for name in names)
            operations = [{"Service": {"Verb": "set", **host, "Service": one}} for one in services]
            server.http("/v1/txn", "PUT", [{"Node": {"Verb": "set", "Node": node}}, *operations])

    async def set_local_hosts(self, status: str) -> None:
        """Give all hosts with local instances a check of this status."""
        hosts = range(-(-len(self.names) // SERVICES_PER_HOST))
        checks = ({"Node": f"host-{n}", "CheckID": "up", "Name": "up"} for n in hosts)
        operations = [
            {"Check": {"Verb": "set", "Check": one | {"Status": status}}} for one in checks
        ]
        for part in batched(operations, 64, strict=False):
            await asyncio.to_thread(self.server.http, "/v1/txn", "PUT", part)


@contextmanager
def start(command: str, service_count: int, client_count: int) -> Iterator[Cluster]:
    flags = "-hcl", "ports { grpc = 8502 }", "-log-level=warn"
    far = "-datacenter=dc2", "-retry-join-wan=127.0.0.2", "-retry-interval-wan=1s"
    with (
        running(1 + client_count, Program(command, extra_flags=flags), at_once=2) as local,
        running(1, Program(command, extra_flags=flags + far, first=100)) as (remote,),
    ):
        names = [f"app{number}" for number in range(service_count)]
        cluster = Cluster(command, names, local[0], local[1:], remote)
        for server, place in (cluster.server, "local"), (remote, "remote"):
            wait_for(lambda agent: agent.http("/v1/status/leader"), server)
            cluster.register(server, NETWORKS[place])
        cluster.server.http("/v1/routing/*", "PUT", {"NearestN": 1})
        for client in cluster.clients:
            wait_for(lambda agent: agent.answers("consul.service.dc2.consul") > 0, client)
            wait_for(lambda agent: agent.answers(f"{names[-1]}.service.consul") > 0, client)
            wait_for(lambda agent: agent.http("/v1/routing/*"), client)
        yield cluster


async def settle(cluster: Cluster, readers: Mapping[str, Reader], place: str) -> dict[str, object]:
    """Return the seconds until each reader has all names in `place`, or None after a timeout."""
    began_at, took = time.monotonic(), dict[str, object].fromkeys(readers)
    while None in took.values() and (elapsed_s := time.monotonic() - began_at) < SETTLE_S_MAX:
        for label, reader in readers.items():
            if took[label] is None and Counter(reader.latest.values())[place] == len(cluster.names):
                took[label] = round(elapsed_s, 1)
        await asyncio.sleep(0.1)
    return took


async def load_of(agents: Mapping[str, Agent], seconds: float) -> dict[str, object]:
    """Return each agent's share of a core during the next `seconds`, and its memory after that."""
    before = {label: agent.cpu_s() for label, agent in agents.items()}
    await asyncio.sleep(seconds)
    return {
        label: f"{(agent.cpu_s() - before[label]) / seconds:.1%} CPU, {agent.rss_mb():.0f} MB"
        for label, agent in agents.items()
    }


def show(label: str, figures: object) -> None:
    print(f"{label}: {json.dumps(figures)}", flush=True)


async def measure_failover(cluster: Cluster, idle_s: float, folder: Path) -> None:
    client, dns, template, xds = cluster.clients[0], Dns(cluster.clients[0]), Template(), Xds()
    readers: dict[str, Reader] = {"dns": dns, "template": template, "xds": xds}

    async def keep_asking() -> None:
        while True:
            await dns.ask_all(cluster.names)
            await asyncio.sleep(0.5)

    async def change(status: str, place: str) -> None:
        await cluster.set_local_hosts(status)
        async with in_background(keep_asking()):
            show(f"seconds until all are {place}", await settle(cluster, readers, place))

    async with in_background(
        template.follow(client, cluster.names, cluster.command, folder),
        xds.follow(client, cluster.names),
    ):
        await change("passing", "local")
        await change("critical", "remote")
        await asyncio.sleep(QUIET_S)
        show("idle", await load_of({"client": client, "server": cluster.server}, idle_s))
        await change("passing", "local")
    show("outcomes", {label: reader.seen for label, reader in readers.items()})


async def measure_flood(cluster: Cluster, _idle_s: float, _folder: Path) -> None:
    client = cluster.clients[0]
    known, unknown = Dns(client), Dns(client)
    await cluster.set_local_hosts("passing")
    agents = {"client": client, "server": cluster.server, "remote server": cluster.remote}
    show("before the flood", await load_of(agents, 1))
    async with in_background(unknown.flood(FLOOD_RATE)):
        show("first half of the flood", await load_of(agents, FLOOD_S / 2))
        await cluster.set_local_hosts("critical")
        await asyncio.sleep(2)
        await known.ask_all(cluster.names[:200])
        show("second half", await load_of(agents, FLOOD_S / 2))
    show("outcomes", {"known names": known.seen, "unknown names": unknown.seen})
    await asyncio.sleep(5)
    show("a typo afterwards", await known.ask("typo"))


async def measure_server(cluster: Cluster, idle_s: float, _folder: Path) -> None:
    readers, server = {one.name: Xds() for one in cluster.clients}, {"server": cluster.server}
    show("without readers", await load_of(server, 3))
    await cluster.set_local_hosts("critical")
    following = (readers[one.name].follow(one, cluster.names) for one in cluster.clients)
    async with in_background(*following):
        show("seconds until all are remote", await settle(cluster, readers, "remote"))
        await asyncio.sleep(QUIET_S)
        show("healthy", await load_of(server, idle_s))
        with silenced([cluster.remote.address]):
            show("first 15 seconds of an outage", await load_of(server, 15))
            show("later in the outage", await load_of(server, idle_s))
        show("first 15 seconds after it", await load_of(server, 15))
    show("outcomes", sum((reader.seen for reader in readers.values()), Counter[str]()))


PARTS = {"failover": measure_failover, "flood": measure_flood, "server": measure_server}


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--parts", default="failover")
    parser.add_argument("--services", type=int, default=1500)
    parser.add_argument("--clients", type=int, default=1)
    parser.add_argument(
        "--idle", type=float, default=IDLE_S, help="seconds of each idle measurement"
    )
    options = parser.parse_args()
    enter_namespace()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    for part in options.parts.split(","):
        with (
            start(options.bin, options.services, options.clients) as cluster,
            tempfile.TemporaryDirectory() as folder,
        ):
            asyncio.run(PARTS[part](cluster, options.idle, Path(folder)))


if __name__ == "__main__":
    main()
