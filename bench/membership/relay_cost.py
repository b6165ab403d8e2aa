"""Measure the CPU time of three real servers whose idle clients all depend on them. Needs root.

The clients run in this process, behind nftables. Each is a real gossip member that also compares
catalog hashes as an idle agent does. It makes no RPCs, which a firewall does not change.

    python -m bench.membership.relay_cost
    python -m bench.membership.relay_cost --encrypt
"""

import argparse
import asyncio
import gc
import logging
import os
import random
import time
import uuid
from base64 import b64encode
from collections.abc import Sequence
from typing import ClassVar

from bench.lib.agents import Agent, Program, running, wait_for_each_other
from bench.lib.namespace import CLIENT_GROUP, enter_namespace, separated
from gossip import Gossip, Keyring
from gossip.config import GossipConfig, SerfConfig, SwimConfig
from gossip.serf import as_member
from gossip.serf.events import Event, UserPayloadReceived
from gossip.serf.roles import DEPENDENT_TAG
from gossip.swim.versions import own_vsn
from gossip.types import Address, Incarnation, MemberName, MemberState
from gossip.wire import encode_tags
from gossip.wire.messages import PushPullNode
from svcmesh import __version__
from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.codec import (
    encode_envelope,
    read_envelope_untrusted,
    unpack_envelope_untrusted,
)
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Compare, Envelope, Same
from svcmesh.cluster.lan.tags import is_hub

KEY = b"k" * 32
CONFIG = GossipConfig(
    swim=SwimConfig(ring_pings=True, retransmit_mult=1, gossip_interval_s=10),
    serf=SerfConfig(delegate_version=4),
)
"""Less gossip keeps rumors from overloading this process. An idle pool has none to send."""
CATALOG = ReplicaConfig()
TAGS = {"role": "node", "dc": "dc1", "svcmesh": __version__, DEPENDENT_TAG: "1"}
CLIENTS = ["127.1.0.0/16"]
START_S, SETTLE_S = 30, 10


class Client:
    comparison: ClassVar[Compare | None] = None
    """The latest request of any server. Clients repeat its hashes, so that the catalogs agree."""

    def __init__(self, number: int) -> None:
        self._name, self._id = MemberName(f"client-{number}"), NodeId(str(uuid.uuid4()))
        self._address = Address(f"127.1.{number // 250}.{number % 250 + 1}", 8301)
        self._tags = TAGS | {"id": self._id}

    def as_node(self) -> PushPullNode:
        ip, port, meta = self._address.packed, self._address.port, encode_tags(self._tags)
        vsn = own_vsn(CONFIG.serf.delegate_version)
        return PushPullNode(self._name, ip, port, meta, Incarnation(1), MemberState.ALIVE, vsn)

    async def start(self, nodes: Sequence[PushPullNode], *, encrypts: bool) -> None:
        self.gossip = await Gossip.create(
            CONFIG,
            name=self._name,
            bind=self._address,
            tags=self._tags,
            keyring=Keyring([KEY]) if encrypts else None,
            on_event=self._handle_event,
            is_hub=is_hub,
        )
        # Hundreds of joins would overload this process, so start as the simulator does.
        known = [(node, as_member(node)) for node in nodes]
        self.gossip._machine.adopt(known, now=time.monotonic())
        self._compare()

    def _compare(self) -> None:
        if Client.comparison and (hubs := self.gossip.topology.sync_partners()):
            self._send(random.choice(hubs), Client.comparison)
        pause_s = CATALOG.quiet_repair_interval_s * random.uniform(0.8, 1.2)
        asyncio.get_running_loop().call_later(pause_s, self._compare)

    def _handle_event(self, event: Event) -> None:
        if isinstance(event, UserPayloadReceived):
            fields = unpack_envelope_untrusted(event.payload, bytes_max=CATALOG.message_bytes_max)
            envelope = read_envelope_untrusted(*fields)
            if isinstance(envelope.message, Compare):
                Client.comparison = envelope.message
                self._send(envelope.sender, Same())

    def _send(self, to: str, message: Compare | Same) -> None:
        envelope = Envelope(self._name, self._id, time.time_ns() // 1_000_000, message)
        self.gossip.send_payload(MemberName(to), encode_envelope(envelope))


async def report(label: str, servers: Sequence[Agent], duration_s: float) -> None:
    began_at, before = time.monotonic(), [server.cpu_s() for server in servers]
    await asyncio.sleep(duration_s)
    used_s = max(server.cpu_s() - cpu_s for server, cpu_s in zip(servers, before, strict=True))
    load = used_s / (time.monotonic() - began_at)
    members = await asyncio.to_thread(servers[0].http, "/v1/agent/members")
    count = sum(DEPENDENT_TAG in one["Tags"] and one["Status"] == 1 for one in members)
    print(f"{label}: {count} dependents, busiest server {load:.1%} of a core", flush=True)


async def measure(servers: Sequence[Agent], options: argparse.Namespace) -> None:
    await asyncio.sleep(5)
    await report("no clients", servers, options.seconds / 2)
    clients = [Client(number) for number in range(options.clients)]
    with separated(CLIENTS, "drop"):
        nodes = [client.as_node() for client in clients]
        for client in clients:
            await client.start(nodes, encrypts=options.encrypt)
        await clients[0].gossip.join([server.address for server in servers])
        await asyncio.sleep(START_S)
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
