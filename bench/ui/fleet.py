"""A datacenter of any size for the web UI: one real server, and stand-in hosts in three zones."""

import asyncio
import json
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.lib.stand_ins import StandIn, StandIns
from gossip import MemberName
from svcmesh.catalog.records import CheckRecord, Locality, NodeRecord, ServiceRecord
from tests.interop.processes import Svcmesh, killed_on_exit, wait_until

REGION = "eu-west"
ZONES = ("eu-west-1a", "eu-west-1b", "eu-west-1c")
SERVICES = ("api", "cart", "checkout", "mail", "orders", "payments", "search", "web")
BATCH = 100
"""Hosts that change at once. More datagrams could overflow the agent's receive buffer."""


def service_of(host: StandIn) -> str:
    return SERVICES[host.number % len(SERVICES)]


def zone_of(host: StandIn) -> str:
    return ZONES[host.number % len(ZONES)]


def check_of(host: StandIn, status: str, output: str = "") -> CheckRecord:
    name = service_of(host)
    return CheckRecord(f"service:{name}", "HTTP", status, output, "", name, name)


def new_host(number: int) -> StandIn:
    """Return a host with one service and a passing check."""
    host = StandIn(number, MemberName(f"{SERVICES[number % len(SERVICES)]}-{number}"))
    meta, locality = {"rack": f"r{number % 12 + 1}"}, Locality(REGION, zone_of(host))
    host.records = [
        NodeRecord(host.name, str(host.address), "dc1", meta=meta, locality=locality),
        ServiceRecord(service_of(host), service_of(host), port=8080, meta={"version": "2.3.0"}),
        check_of(host, "passing"),
    ]
    return host


def start_server(name: str, address: str, folder: Path, zone: str, *flags: str) -> Svcmesh:
    locality = f"-hcl=locality {{ region = {json.dumps(REGION)}, zone = {json.dumps(zone)} }}"
    flags = "-server", "-ui", locality, "-retry-interval=1s", *flags
    return Svcmesh(name, address, folder, *flags, program="tests.interop.patient")


class Fleet:
    """The running datacenter. `agent` is the server that the stand-ins talk to."""

    def __init__(self, agent: Svcmesh, hosts: list[StandIn], stand_ins: StandIns) -> None:
        self.agent, self.hosts, self.stand_ins = agent, hosts, stand_ins

    def change(self, hosts: Sequence[StandIn], action: Callable[[StandIn], None]) -> None:
        """Apply `action` to each host, no faster than the agent takes it in."""
        for first in range(0, len(hosts), BATCH):
            for host in hosts[first : first + BATCH]:
                action(host)
            wait_until(_is_gossip_read, what="the agent reads its gossip", every_s=0.01)

    def fail_zone(self, zone: str) -> None:
        witness = next(host for host in self.hosts if zone_of(host) != zone)
        lost = [host for host in self.hosts if zone_of(host) == zone]
        self.change(lost, lambda host: self.stand_ins.fail(host, by=witness))


def _is_gossip_read() -> bool:
    """Return whether the receive queue of every LAN gossip socket in this namespace is empty."""
    sockets = [line.split() for line in Path("/proc/net/udp").read_text().splitlines()[1:]]
    return all(one[4].endswith(":00000000") for one in sockets if one[1].endswith(f":{8301:X}"))


@contextmanager
def running_fleet(folder: Path, size: int) -> Iterator[Fleet]:
    """Run a datacenter of `size` hosts, one of which is a real server. Needs its own namespace."""
    agent = start_server("server-1", "127.0.84.1", folder, ZONES[0], "-bootstrap")
    hosts = [new_host(number) for number in range(1, size)]
    with ExitStack() as stack:
        stack.enter_context(killed_on_exit(agent))
        wait_until(lambda: agent.http("/v1/status/leader"), what=agent.output)
        wait_until(lambda: agent.http("/v1/agent/overview")["Ready"], what="readiness")
        stand_ins = StandIns([agent.address], "dc1", hosts)
        stack.enter_context(_in_background(stand_ins))
        fleet = Fleet(agent, hosts, stand_ins)
        fleet.change(hosts, stand_ins.start)
        wait_until(lambda: len(agent.http("/v1/catalog/nodes")) == size, what="hosts", every_s=1)
        yield fleet


@contextmanager
def _in_background(stand_ins: StandIns) -> Iterator[None]:
    """Let the stand-ins answer the agent from another thread."""
    loop = asyncio.new_event_loop()
    loop.run_until_complete(stand_ins.__aenter__())
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        yield
    finally:
        asyncio.run_coroutine_threadsafe(stand_ins.__aexit__(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
