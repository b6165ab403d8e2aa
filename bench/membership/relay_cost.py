"""Measure the CPU time of three real servers whose idle clients all depend on them. Needs root.

The clients run in this process, behind nftables. Each has a real gossip member and catalog replica,
but none of an agent's other parts.

    python -m bench.membership.relay_cost
    python -m bench.membership.relay_cost --encrypt
"""

import argparse
import asyncio
import gc
import logging
import os
import time
import uuid
from base64 import b64encode
from collections.abc import Sequence
from random import Random

from bench.lib.agents import Agent, Program, running, wait_for_each_other
from bench.lib.namespace import CLIENT_GROUP, enter_namespace, separated
from gossip import Gossip, Keyring
from gossip.config import GossipConfig, SerfConfig, SwimConfig
from gossip.serf.events import Event, MemberFailed, MemberJoined, MemberUpdated, UserPayloadReceived
from gossip.types import Address, MemberName
from svcmesh import __version__
from svcmesh.catalog.records import NodeId, ServiceRecord
from svcmesh.catalog.replica.changes import CatalogEffect, SendCatalog
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.replica import Replica
from svcmesh.cluster.lan.tags import is_hub
from svcmesh.lib.loop.timer import DeadlineTimer

KEY = b"k" * 32
CONFIG = GossipConfig(swim=SwimConfig(ring_pings=True), serf=SerfConfig(delegate_version=4))
CLIENTS = ["127.1.0.0/16"]
SETTLE_S = 10


class Client:
    def __init__(self, number: int) -> None:
        self._name, self._id = f"client-{number}", NodeId(str(uuid.uuid4()))
        self._address = Address(f"127.1.{number // 250}.{number % 250 + 1}", 8301)
        self._timer = DeadlineTimer(self._handle_timer)
        self._replica = Replica(
            ReplicaConfig(),
            name=self._name,
            node_id=self._id,
            epoch=1,
            expects_peers=True,
            now=time.monotonic(),
            rng=Random(),
        )

    async def start(self, server: Agent, *, encrypts: bool) -> None:
        self.gossip = await Gossip.create(
            CONFIG,
            name=self._name,
            bind=self._address,
            tags={"role": "node", "dc": "dc1", "id": self._id, "svcmesh": __version__},
            keyring=Keyring([KEY]) if encrypts else None,
            on_event=self._handle_event,
            is_hub=is_hub,
        )
        self._replica.use_topology(self.gossip.topology)
        service = ServiceRecord(id="web", name="web", port=80)
        self._perform(self._replica.put_own(service, now=time.monotonic()))
        await self.gossip.join([server.address])

    def _handle_event(self, event: Event) -> None:
        replica, now = self._replica, time.monotonic()
        match event:
            case UserPayloadReceived(payload):
                self._perform(replica.handle_message_untrusted(payload, now=now, wall_ms=wall_ms()))
            case MemberJoined(member) | MemberUpdated(member):
                node_id = NodeId(member.tags["id"])
                self._perform(replica.member_alive(member.name, node_id, is_peer=True, now=now))
            case MemberFailed(member):
                self._perform(replica.member_failed(member.name, now=now))

    def _handle_timer(self) -> None:
        self._perform(self._replica.handle_timer(now=time.monotonic(), wall_ms=wall_ms()))

    def _perform(self, effects: Sequence[CatalogEffect]) -> None:
        for effect in effects:
            if isinstance(effect, SendCatalog):
                self.gossip.send_payload(MemberName(effect.to), effect.payload)
        self._timer.set(self._replica.next_deadline_at)


def wall_ms() -> int:
    return time.time_ns() // 1_000_000


async def report(label: str, servers: Sequence[Agent], duration_s: float) -> None:
    began_at, before = time.monotonic(), [server.cpu_s() for server in servers]
    await asyncio.sleep(duration_s)
    used_s = max(server.cpu_s() - cpu_s for server, cpu_s in zip(servers, before, strict=True))
    load = used_s / (time.monotonic() - began_at)
    members = await asyncio.to_thread(servers[0].http, "/v1/agent/members")
    count = sum("via_hubs" in one["Tags"] and one["Status"] == 1 for one in members)
    print(f"{label}: {count} dependents, busiest server {load:.1%} of a core", flush=True)


async def measure(servers: Sequence[Agent], options: argparse.Namespace) -> None:
    await asyncio.sleep(SETTLE_S / 2)
    await report("no clients", servers, options.seconds / 2)
    clients = [Client(number) for number in range(options.clients)]
    with separated(CLIENTS, "drop"):
        for number, client in enumerate(clients):
            await client.start(servers[number % len(servers)], encrypts=options.encrypt)
            await asyncio.sleep(0.1)
        await asyncio.sleep(SETTLE_S)
        await report("drop", servers, options.seconds)
    with separated(CLIENTS, "reject"):
        await report("reject", servers, options.seconds)
    with separated(CLIENTS, "drop"):
        servers[-1].kill()
        await asyncio.sleep(SETTLE_S)
        await report("drop, one server down", servers[:-1], options.seconds)
    await asyncio.gather(*(client.gossip.close() for client in clients))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--clients", type=int, default=200)
    parser.add_argument("--encrypt", action="store_true")
    parser.add_argument("--seconds", type=float, default=10)
    options = parser.parse_args()
    enter_namespace()
    logging.disable(logging.WARNING)
    gc.disable()  # A collection would stall all clients at once.
    flags = (f"-encrypt={b64encode(KEY).decode()}",) if options.encrypt else ()
    with running(3, Program(servers=3, extra_flags=flags)) as servers:
        wait_for_each_other(servers)
        os.setgid(CLIENT_GROUP)
        asyncio.run(measure(servers, options))


if __name__ == "__main__":
    main()
