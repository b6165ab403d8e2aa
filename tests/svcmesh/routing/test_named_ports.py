"""`SERVICE.service.PORT.port` in DNS: locally, through a routing policy, and in `dc2`."""

import asyncio

import pytest
from dnslib import RCODE

from svcmesh.catalog.records import Kind, NamedPort, ServiceRecord
from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.dns import directory
from svcmesh.dns.remote_codec import LookupPort
from svcmesh.net.rpc import ErrorCode, RpcError
from tests.svcmesh.routing.world import World, in_world

A, B, C = "10.0.0.1", "10.0.0.2", "10.0.0.3"
ADMIN = "web.service.admin.port"


def ports(admin: int) -> tuple[NamedPort, ...]:
    return NamedPort("http", 80, True), NamedPort("Admin", admin, False)


def add_remote(world: World, admin: int) -> None:
    world.there.put(Kind.SERVICE, "b", ServiceRecord("b", "web", ("v2",), 80, ports=ports(admin)))


async def srv(world: World, name: str = ADMIN, **options) -> list[int] | str:
    """Return the ports in the SRV records, or else the response code."""
    reply = await world.ask(f"{name}.consul.", "SRV", **options)
    return sorted(one.rdata.port for one in reply.rr) or RCODE[reply.header.rcode]


@in_world
@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("web.service", [80, 80, 80]),
        ("web.service.ADMIN.port", [9001, 9002]),
        ("web.service.http.port.dc1.dc", [80, 80]),
        ("v1.web.service.admin.port", [9001]),
        ("web.service.admin.port.dc2.dc", [9009]),
        ("v2.web.service.admin.port.dc2", [9009]),
        ("v1.web.service.admin.port.dc2", "NXDOMAIN"),
        ("typo.web.service.admin.port", "NXDOMAIN"),
        ("web.service.typo.port", "NXDOMAIN"),
        ("web.service.typo.port.dc2", "NXDOMAIN"),
        ("web.service.admin.port.dc9", "NXDOMAIN"),
        ("db.service.admin.port", "NXDOMAIN"),
        ("eu.web.service.admin.port", "NOERROR"),
        ("service.admin.port", "NOERROR"),
    ],
)
async def test_name_selects_the_instances_that_have_the_port(world: World, name, expected):
    world.add(A, "v1", ports=ports(9001))
    world.add(B, "a.eu", ports=ports(9002))
    world.add(C, "v1")
    add_remote(world, 9009)
    assert await srv(world, name) == expected


@in_world
@pytest.mark.parametrize("rows_max", [0, 256])
async def test_cached_response_follows_every_change(world: World, monkeypatch, rows_max):
    monkeypatch.setattr(directory, "DIRECT_ROWS_MAX", rows_max)

    async def repeated():
        return [await srv(world) for _ in range(3)][-1]

    world.add(A)
    assert await repeated() == "NXDOMAIN"
    world.add(B, ports=ports(9001))
    assert (await repeated(), await world.answer(f"{ADMIN}.consul.")) == ([9001], B)
    world.add(B, ports=ports(9002))
    assert await repeated() == [9002]
    world.add(C, name="standby", ports=ports(9003))
    world.policy("web", "standby=1")
    assert await repeated() == [9003]
    world.check("critical", C)
    assert await repeated() == "NXDOMAIN"


@in_world
async def test_repeated_lookup_does_not_reach_the_directory(world: World, monkeypatch):
    world.add(A, ports=ports(9001))
    for _ in range(3):
        await srv(world)
    monkeypatch.setattr(world.directory, "named_port", None)
    assert await srv(world) == [9001]


@in_world
async def test_port_has_no_part_in_the_decision_of_a_policy(world: World):
    world.add(A)
    world.add(B, name="standby", ports=ports(9002))
    world.policy("web", Failover=["standby"])
    assert await srv(world) == "NXDOMAIN"
    world.check("critical", A)
    assert (await srv(world), await srv(world, "web.service")) == ([9002], [80])
    assert await srv(world, f"{ADMIN}.dc1") == "NXDOMAIN"


@in_world
async def test_name_exists_if_a_policy_hides_the_port_that_a_tag_has(world: World):
    world.add(A, "old")
    world.add(B, "new", ports=ports(9002))
    world.policy("web", "old.web=1")
    assert (await srv(world), await srv(world, f"new.{ADMIN}")) == ("NOERROR", [9002])
    assert await srv(world, "web.service.typo.port") == "NXDOMAIN"


@in_world
async def test_port_is_selected_within_the_preferred_node_and_by_fail_open(world: World):
    world.node(2)
    world.add(A, ports=ports(9001))
    world.add(B, node=2, ports=ports(9002))
    world.policy("web", Prefer="node", FailOpen=True)
    assert (await srv(world), await srv(world, client="10.9.0.2")) == ([9001], [9002])
    world.check("critical", A)
    world.check("critical", B, node=2)
    assert await srv(world) == [9001]


@in_world
async def test_remote_target_of_a_policy_follows_a_change_of_its_port(world: World):
    world.add(A, ports=ports(9001))
    world.policy("web", "web=1", "web.service.dc2=1")
    add_remote(world, 9009)
    assert await srv(world) == [9001, 9009]
    add_remote(world, 9008)
    await asyncio.sleep(2)
    assert await srv(world) == [9001, 9008]


@in_world
async def test_policy_whose_datacenter_is_unreachable_gives_servfail(world: World):
    world.policy("web", "web.service.dc2=1")
    world.there.disconnect(UnreachableError())
    assert await srv(world) == "SERVFAIL"


@in_world
@pytest.mark.parametrize("name", [ADMIN, f"{ADMIN}.dc2"])
async def test_server_without_named_ports_gives_servfail(world: World, monkeypatch, name):
    call = world.there.call

    async def older(datacenter, request, **options):
        if isinstance(request, LookupPort):
            raise RpcError(ErrorCode.UNKNOWN_METHOD, request.METHOD)
        return await call(datacenter, request, **options)

    monkeypatch.setattr(world.there, "call", older)
    world.policy("web", "web.service.dc2=1")
    add_remote(world, 9009)
    assert (await srv(world, name), await srv(world, "web.service")) == ("SERVFAIL", [80, 80])
