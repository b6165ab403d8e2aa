"""An agent's DNS server and router on one catalog, beside the fake datacenter `dc2`."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial, wraps
from inspect import Signature, signature
from random import Random
from typing import Any

from dnslib import QTYPE, RCODE, DNSRecord, EDNSOption
from dnslib.dns import EDNS0

from dnsserver import DnsConfig, DnsCounters, Responder
from dnsserver.responder.pending import LookUp
from svcmesh.catalog.history.change_log import ChangeLog
from svcmesh.catalog.records import Body, CheckRecord, Locality, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.catalog.replica.changes import NodeBound, OwnNode, RecordChanged
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.wan.topology import DcPlace
from svcmesh.routing.default import is_known_service
from svcmesh.routing.remote import RemoteTargets
from svcmesh.routing.router import UNRESTRICTED, Router
from tests.support import virtual
from tests.support.builders import new_catalog_directory, new_remote_names, reconfigure_directory
from tests.svcmesh.dns.remote_datacenter import RemoteDatacenter
from tests.svcmesh.routing.fakes import set_policy


class World:
    """The agent runs on node `n1`. Node `nN` has the address 10.9.0.N."""

    def __init__(self) -> None:
        self.view = CatalogView(local_node_id=NodeId("n1"), datacenter="dc1", index_start=1)
        self.there = RemoteDatacenter()
        self.datacenters, self.listing_s = ["dc1", "dc2"], 0.0
        self.is_partial, self.knows_datacenters = False, True
        is_known = partial(is_known_service, self.view, ChangeLog(started_utc=0))
        self.names = new_remote_names(
            self.there,
            only_passing=False,
            max_stale_s=600,
            rng=Random(1),
            is_known_service=is_known,
        )
        self.remote = RemoteTargets(
            self.names, self._places, lambda: self.knows_datacenters, Random(1)
        )
        self.directory = new_catalog_directory(
            self.view, is_ready=lambda: True, is_partial=lambda: self.is_partial, rng=Random(1),
            others=self.names, remote_targets=self.remote, is_known_service=is_known,
        )  # fmt: skip
        self.router = Router(self.view, self.remote, lambda: False)
        self.reconfigure()
        self.node(1)

    async def _places(self) -> list[DcPlace]:
        if self.listing_s:
            await asyncio.sleep(self.listing_s)
        return [DcPlace(name, ()) for name in self.datacenters]

    def reconfigure(self, config: DnsConfig | None = None, **settings: Any) -> None:
        reconfigure_directory(self.directory, **{"only_passing": False, **settings})
        self.responder = Responder(self.directory, config or DnsConfig(), DnsCounters(), Random(1))

    def put(self, node: int, body: Body) -> None:
        key = body_key(body)
        self.view.apply(RecordChanged(OwnNode(NodeId(f"n{node}")), key.kind, key.id, None, body))

    def node(self, number: int, *locality: str) -> None:
        name, place = f"n{number}", Locality(*locality) if locality else None
        self.put(number, NodeRecord(name, f"10.9.0.{number}", "dc1", locality=place))
        self.view.apply(NodeBound(NodeId(name), name, is_alive=True))

    def add(self, address: str, *tags: str, name: str = "web", node: int = 1, **more: Any) -> None:
        """Register an instance whose ID is its address."""
        self.put(node, ServiceRecord(address, name, tags, 80, address, **more))

    def check(self, status: str, *addresses: str, node: int = 1, check_id: str = "c") -> None:
        for address in addresses:
            self.put(node, CheckRecord(f"{check_id}{address}", "c", status, service_id=address))

    def policy(self, name: str, *targets: str, **fields: object) -> None:
        set_policy(self.view, name, *targets, **fields)

    async def ask(
        self, name: str = "web", type_: str = "A", *, client: str = "127.0.0.1", subnet: bytes = b""
    ) -> DNSRecord:
        """Query `NAME.service.consul`, or `name` itself if it ends in a dot."""
        question = DNSRecord.question(name if name[-1] == "." else f"{name}.service.consul", type_)
        options = [EDNSOption(8, b"\0\1\x20\0" + subnet)] if subnet else []
        question.add_ar(EDNS0(udp_len=4096, opts=options))
        response = self.responder.respond_udp(bytes(question.pack()), 1e9, client)
        if isinstance(response, LookUp):
            response = self.responder.finish_look_up(response, await response.awaited.plan())
        assert isinstance(response, bytes)
        return DNSRecord.parse(response)

    async def answer(self, name: str = "web", type_: str = "A", **options: Any) -> str:
        """Return the sorted data of the answer records, or else the response code."""
        reply = await self.ask(name, type_, **options)
        return " ".join(sorted(str(one.rdata) for one in reply.rr)) or RCODE[reply.header.rcode]

    async def answers(self, count: int, name: str = "web", type_: str = "A") -> Counter[str]:
        return Counter([await self.answer(name, type_) for _ in range(count)])

    async def srv_weights(self, name: str = "web") -> dict[str, int]:
        """Return the SRV weights by the addresses in the additional section."""
        reply = await self.ask(name, "SRV")
        addresses = {one.rname: str(one.rdata) for one in reply.ar if one.rtype == QTYPE.A}
        return {addresses[one.rdata.target]: one.rdata.weight for one in reply.rr}

    async def step(self, name: str = "web") -> str:
        policy = self.view.routing.get(name)
        assert policy is not None
        return (await self.router.route(policy, UNRESTRICTED)).decision.step


def in_world(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run a test in virtual time, with a new `World` as its first argument."""

    @wraps(test)
    def run(**arguments: object) -> None:
        async def scenario() -> None:
            world = World()
            try:
                async with asyncio.timeout(3600):
                    await test(world, **arguments)
            finally:
                await world.remote.close()
                await world.names.close()

        virtual.run(scenario())

    # pytest must not treat `world` as a fixture.
    setattr(run, "__signature__", Signature([*signature(test).parameters.values()][1:]))  # noqa: B010
    return run
