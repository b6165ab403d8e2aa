"""A watched remote name follows each part of its result, so none counts as unchanged."""

import asyncio

import pytest
from msgspec.structs import replace

from dnsserver import PendingLookup, ServicePool
from svcmesh.catalog.records import HealthStatus, Kind, NodeRecord, ServiceRecord, TaggedAddress
from svcmesh.dns.remote_codec import FoundInstances, FoundNode, digest_of
from tests.support.virtual import in_virtual_time
from tests.svcmesh.dns.outages import World

NODE = NodeRecord("n1", "10.0.0.1", "dc2", meta={"k": "v"})
WEB = ServiceRecord("web-1", "Web", ("Blue",), 80, weight_passing=5, weight_warning=2)


def node(**fields):
    return lambda there: there.put(Kind.NODE, "", replace(NODE, **fields))


def service(**fields):
    return lambda there: there.put(Kind.SERVICE, WEB.id, replace(WEB, **fields))


NODE_CHANGES = {
    "node address": node(address="10.0.0.2"),
    "node metadata": node(meta={"k": "w"}),
    "node IPv4 address": node(tagged_addresses={"lan_ipv4": "10.0.0.3"}),
    "node IPv6 address": node(tagged_addresses={"lan_ipv6": "2001:db8::1"}),
}
SERVICE_CHANGES = {
    "address": service(address="10.0.0.4"),
    "port": service(port=81),
    "weight": service(weight_passing=6),
    "tags": service(tags=("Green",)),
    "IPv6 address": service(tagged_addresses={"lan_ipv6": TaggedAddress("2001:db8::2", 80)}),
    "an identical instance": lambda there: there.service("web-2", tags=WEB.tags),
    "suspicion": lambda there: there.view.suspects.update("n1", is_suspected=True),
}


async def content(found):
    found = await found.fetch() if isinstance(found, PendingLookup) else found
    return ([*found.instances()], found.suspects) if isinstance(found, ServicePool) else found.node


@pytest.mark.parametrize("part", NODE_CHANGES | SERVICE_CHANGES)
@in_virtual_time
async def test_change_of_one_part_reaches_the_asking_agent(part):
    world = World()

    async def results():
        names = world.names
        return [
            await content(one)
            for one in (names.service("dc2", "web", None), names.node("dc2", "n1"))
        ]

    old_service, old_node = await results()
    await asyncio.sleep(1)
    (NODE_CHANGES | SERVICE_CHANGES)[part](world.there)
    await asyncio.sleep(1)
    new_service, new_node = await results()
    assert (new_service != old_service, new_node != old_node) == (True, part in NODE_CHANGES)


@in_virtual_time
async def test_warning_that_changes_no_weight_reaches_an_agent_with_only_passing():
    world = World()
    world.names.reconfigure(only_passing=True, max_stale_s=600)
    service(weight_warning=WEB.weight_passing)(world.there)
    assert await world.count() == 1
    await asyncio.sleep(1)
    world.there.check(HealthStatus.WARNING)
    await asyncio.sleep(1)
    assert await world.count() == 0


def test_empty_results_with_different_meanings_have_different_digests():
    results = [
        FoundInstances("", []),
        FoundInstances("", [], has_names_below=True),
        FoundInstances("", [], absence="nothing"),
        FoundNode("", None),
        FoundNode("", None, has_names_below=True),
    ]
    assert len({*map(digest_of, results)}) == len(results)


def test_digest_ignores_the_version_and_the_order_of_instances():
    a, b = ((("n1", "", {}, "", ""), "web", "", port, 1, (), "", "", True) for port in (1, 2))
    assert digest_of(FoundInstances("1", [a, b])) == digest_of(FoundInstances("2", [b, a]))
