"""A service that clients reach through another service's address counts as looked up."""

from random import Random

import pytest

from dnsserver import DnsConfig, DnsCounters, Responder
from dnsserver.wire.records import NOERROR
from tests.dnsserver.fakes import wire_name
from tests.svcmesh.routing.world import World, in_world


@pytest.mark.parametrize("type_", ["A", "SRV"])
@in_world
async def test_observer_sees_each_name_of_a_cname_chain_every_time(
    world: World, type_: str
) -> None:
    seen: list[object] = []
    world.responder = Responder(
        world.directory, DnsConfig(), DnsCounters(), Random(1),
        observer=lambda *args: seen.append(args[:3]),
    )  # fmt: skip
    world.add("Old.service.consul", name="shop")
    world.add("db.service.consul", name="old")
    world.add("10.0.0.1", name="db")
    await world.answers(2, "shop", type_)
    names = [wire_name(f"{name}.service.consul") for name in ("shop", "old", "db")]
    assert seen == [(name, NOERROR, "127.0.0.1") for name in names] * 2
