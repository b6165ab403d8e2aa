"""Check that three real servers keep their Raft leader during faults among 5,000 hosts. Needs root.

The clients are stand-ins (`bench/lib/stand_ins.py`). For each host, they cause more packets on the
servers than real members do in the smaller pools of `server_load.py`. They make no RPCs. Meanwhile,
one application writes keys. The phases are:

    packet loss   clients ask the servers to ping healthy hosts, and wrongly suspect some
    lost zone     nftables cuts off one follower and a third of the clients, which then fail
    return        that zone comes back

The exit status is 1 if there is an election, a write fails, or the leader's member list is wrong.

    python -m bench.membership.lost_zone
"""

import argparse
import asyncio
import gc
import random
import time
from collections.abc import Callable, Coroutine, Sequence

from bench.lib.agents import Agent, Program, running, wait_for
from bench.lib.namespace import enter_namespace, silenced
from bench.lib.stand_ins import StandIn, StandIns
from gossip import MemberName
from svcmesh.catalog.records import CheckRecord, NodeRecord, ServiceRecord

SERVERS = 3
SERVICES = 200
RECORDS_PER_S = 4000
"""The rate at which the hosts publish their records before the measurement."""
PHASE_S = 15
"""The length of a phase, and also the suspicion timeout among 5,000 members."""
LOSS_REQUESTS_PER_HOST_S = 0.2
"""Twice the rate of indirect pings that 20% packet loss causes."""
LOSS_SUSPICIONS_PER_S = 10


def new_host(number: int, instances: int) -> StandIn:
    host = StandIn(number, MemberName(f"host-{number}"))
    host.records.append(NodeRecord(host.name, str(host.address), "dc1"))
    for instance in range(instances):
        name = f"svc{(number * instances + instance) % SERVICES}"
        host.records.append(ServiceRecord(name, name, port=8080))
        host.records.append(CheckRecord(f"service:{name}", "HTTP", "passing", "", "", name, name))
    return host


async def spread(
    action: Callable[[StandIn], None], hosts: Sequence[StandIn], duration_s: float
) -> None:
    """Apply `action` to each host at an even rate, whether or not the servers keep up."""
    began_at = time.monotonic()
    for index, host in enumerate(hosts):
        await asyncio.sleep(began_at + duration_s * index / len(hosts) - time.monotonic())
        action(host)


def raft_stats(server: Agent) -> dict[str, str]:
    return server.http("/v1/agent/self")["Stats"]["raft"]


class Faults:
    """Sends the servers the messages that clients send during each fault."""

    def __init__(self, stand_ins: StandIns, hosts: list[StandIn]) -> None:
        self._stand_ins, self._hosts, self._rng = stand_ins, hosts, random.Random(1)
        self.zone = hosts[: len(hosts) // 3]
        self._survivors = hosts[len(self.zone) :]

    async def lose_packets(self) -> None:
        request_count = round(LOSS_REQUESTS_PER_HOST_S * len(self._hosts) * PHASE_S)
        pinged = self._rng.choices(self._hosts, k=request_count)
        suspected = self._rng.choices(self._hosts, k=LOSS_SUSPICIONS_PER_S * PHASE_S)
        await asyncio.gather(
            spread(self._request_ping, pinged, PHASE_S),
            spread(self._suspect_and_refute, suspected, PHASE_S),
        )

    async def lose_zone(self) -> None:
        await spread(self._detect, self.zone, 1)
        await asyncio.sleep(PHASE_S - 1)
        await self._gossip(lambda host: self._stand_ins.fail(host, by=self._survivors[0]))

    async def restore_zone(self) -> None:
        await self._gossip(self._stand_ins.start)

    async def _gossip(self, announce: Callable[[StandIn], None]) -> None:
        """Announce the whole zone within a second, and repeat that slowly for lost datagrams."""
        await spread(announce, self.zone, 1)
        await spread(announce, self.zone, PHASE_S - 2)
        await asyncio.sleep(1)

    def _request_ping(self, host: StandIn) -> None:
        self._stand_ins.request_ping(host, by=self._rng.choice(self._survivors))

    def _suspect_and_refute(self, host: StandIn) -> None:
        self._detect(host)
        self._stand_ins.start(host)

    def _detect(self, host: StandIn) -> None:
        """Let two members probe a host through the servers, and then suspect it."""
        for accuser in self._rng.sample(self._survivors, 2):
            self._stand_ins.request_ping(host, by=accuser)
            self._stand_ins.suspect(host, by=accuser)


async def report(label: str, leader: Agent, fault: Coroutine[None, None, None], alive: int) -> None:
    """Write keys during `fault`, and print the results. `alive` is the expected member count."""
    term = raft_stats(leader)["term"]
    began_at, cpu_s, slowest_s = time.monotonic(), leader.cpu_s(), 0.0
    task = asyncio.create_task(fault)
    while not task.done():
        sent_at = time.monotonic()
        await asyncio.to_thread(leader.http, "/v1/kv/key", "PUT", sent_at)
        slowest_s = max(slowest_s, time.monotonic() - sent_at)
        await asyncio.sleep(0.05)
    await task
    load = (leader.cpu_s() - cpu_s) / (time.monotonic() - began_at)
    members = await asyncio.to_thread(leader.members)
    listed = sum(name.startswith("host-") and status == 1 for name, status in members.items())
    gauges = leader.http("/v1/agent/metrics")["Gauges"]
    [overloaded] = [one["Value"] for one in gauges if one["Name"].endswith("overloaded")]
    print(
        f"{label}: slowest write {slowest_s:.2f} s, leader {load:.0%} of a core, "
        f"{listed} clients alive, relay limit reached in the last minute: {bool(overloaded)}",
        flush=True,
    )
    if raft_stats(leader)["term"] != term:
        raise SystemExit("the servers held an election")
    if listed != alive:
        raise SystemExit(f"expected {alive} alive clients")


async def measure(servers: list[Agent], hosts: list[StandIn]) -> None:
    async with StandIns([server.address for server in servers], "dc1", hosts) as stand_ins:
        record_count = sum(len(host.records) for host in hosts)
        await spread(stand_ins.start, hosts, max(PHASE_S, record_count / RECORDS_PER_S))
        await asyncio.sleep(5)
        leader = next(one for one in servers if raft_stats(one)["state"] == "Leader")
        follower = next(one for one in servers if one is not leader)
        print(f"{len(leader.http('/v1/catalog/service/svc0'))} instances of each service")
        faults = Faults(stand_ins, hosts)
        await report("no fault", leader, asyncio.sleep(5), len(hosts))
        await report("packet loss", leader, faults.lose_packets(), len(hosts))
        with silenced([follower.address, f"{faults.zone[0].address}-{faults.zone[-1].address}"]):
            await report("lost zone", leader, faults.lose_zone(), len(hosts) - len(faults.zone))
        await report("return", leader, faults.restore_zone(), len(hosts))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--bin", default=Program.command)
    parser.add_argument("--members", type=int, default=5000)
    parser.add_argument("--instances", type=int, default=10, help="per client")
    options = parser.parse_args()
    enter_namespace()
    gc.disable()  # A collection would stall all clients at once.
    hosts = [new_host(number, options.instances) for number in range(options.members - SERVERS)]
    with running(SERVERS, Program(options.bin, servers=SERVERS)) as servers:
        wait_for(lambda server: server.http("/v1/kv/key", "PUT", 0), servers[0])
        asyncio.run(measure(servers, hosts))


if __name__ == "__main__":
    main()
