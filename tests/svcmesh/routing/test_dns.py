"""Routing policies within one datacenter, as DNS clients see them."""

from random import Random

import pytest

from dnsserver import DnsConfig
from svcmesh.acl.authorizer import Authorizer
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import SERVICE_MAINTENANCE_PREFIX, Locality, NodeId
from svcmesh.catalog.replica.changes import NodeHealthChanged
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.dns.remote_codec import LookupLocalService
from tests.support.builders import new_remote_dns_endpoint
from tests.svcmesh.api.acl_fakes import rules
from tests.svcmesh.net.rpc.wire import handler_of
from tests.svcmesh.routing.fakes import delete_policy
from tests.svcmesh.routing.world import World, in_world

A, B, C, D = (f"10.1.0.{number}" for number in range(1, 5))


def three_zones(world: World) -> None:
    for node, address, *locality in (1, A, "eu", "a"), (2, B, "eu", "b"), (3, C, "us", "a"):
        world.node(node, *locality)
        world.add(address, node=node)


@in_world
async def test_policy_replaces_cached_responses_and_applies_only_to_its_own_name(
    world: World,
) -> None:
    world.add(A, "v1")
    world.add(B, name="orders")
    assert await world.answers(3) == {A: 3}
    world.policy("WEB", "orders=1")
    assert await world.answers(3) == {B: 3}
    assert await world.answer("WeB.service.svcmesh.") == B
    assert list(await world.srv_weights("_web._tcp")) == [B]
    assert await world.answer("web.service.dc1.consul.") == await world.answer("v1.web") == A
    delete_policy(world.view, "web")
    assert await world.answers(3) == {A: 3}


@in_world
async def test_targets_do_not_follow_their_own_policies(world: World) -> None:
    world.add(A)
    world.add(B, name="orders")
    world.policy("web", "orders=1")
    world.policy("orders", "web=1")
    assert (await world.answer("web"), await world.answer("orders")) == (B, A)


@in_world
async def test_policy_applies_to_the_target_of_a_cname(world: World) -> None:
    world.add("web.service.consul", name="shop")
    world.add(A, "canary")
    world.add(B)
    world.policy("web", "canary.web=1", "web=1")
    found = await world.answers(50, "shop")
    assert found.keys() == {f"{A} web.service.consul.", f"{B} web.service.consul."}


@in_world
async def test_ttl_is_that_of_the_policys_service(world: World) -> None:
    world.reconfigure(DnsConfig(service_ttl_s={"shop": 7, "web": 9}))
    world.add(A)
    world.policy("shop", "web=1")
    assert [one.ttl for one in (await world.ask("shop")).rr] == [7]


@pytest.mark.slow
@in_world
async def test_each_response_has_one_target_chosen_by_weight(world: World) -> None:
    world.add(A, "Canary")
    world.add(B)
    world.add(C)
    world.policy("web", "canary.web=1", "web=99")
    found = await world.answers(2000)
    assert found.keys() == {A, f"{B} {C}"}
    assert 8 <= found[A] <= 35
    world.check("critical", B, C)
    assert await world.answers(20) == {A: 20}
    assert await world.step() == "targets"


@in_world
async def test_target_with_weight_0_keeps_its_instances_out_of_later_targets(world: World) -> None:
    world.add(A, "canary")
    world.add(B)
    world.policy("web", "canary.web=0", "web=1", FailOpen=True)
    assert await world.answers(20) == {B: 20}
    world.check("critical", B)
    assert await world.answer() == B


@in_world
async def test_address_query_chooses_among_the_targets_that_have_that_family(world: World) -> None:
    world.add("fd00::1", "v6")
    world.add(B)
    world.policy("web", "v6.web=1", "web=1")
    assert await world.answers(20) == {B: 20}
    assert await world.answers(20, type_="AAAA") == {"fd00::1": 20}


@in_world
async def test_missing_ipv6_address_does_not_fail_over(world: World) -> None:
    world.add(A)
    world.add("fd00::1", name="spare")
    world.policy("web", Failover=["spare"])
    assert await world.answer(type_="AAAA") == "NOERROR"


@in_world
async def test_target_with_a_host_name_gets_its_share(world: World) -> None:
    world.add(A)
    world.add("web.example.com", name="cloud")
    world.policy("web", "web=3", "cloud=1")
    found = await world.answers(400)
    assert found.keys() == {A, "web.example.com."}
    assert 65 <= found["web.example.com."] <= 135
    assert len((await world.ask(type_="SRV")).rr) == 2


@in_world
async def test_srv_weights_divide_each_share_by_the_instances_own_weights(world: World) -> None:
    world.add(A, "canary", weight_passing=0)
    world.add(B, weight_passing=3)
    world.add(C, weight_passing=9, weight_warning=1)
    world.add(D, weight_passing=0)
    world.check("warning", C)
    world.policy("web", "canary.web=20", "web=80")
    assert await world.srv_weights() == {A: 21845, B: 65535, C: 21845, D: 0}
    world.policy("web", "web=80")
    assert await world.srv_weights() == {A: 0, B: 3, C: 1, D: 0}


@in_world
async def test_weighted_policy_returns_one_address_by_weight(world: World) -> None:
    for address, weight in (A, 98), (B, 2), (C, 0):
        world.add(address, weight_passing=weight, weight_warning=0)
    world.policy("web", Weighted=True)
    found = await world.answers(2000)
    assert found.keys() == {A, B}
    assert 20 <= found[B] <= 62
    world.check("warning", A, B)
    assert (await world.answers(60)).keys() == {A, B, C}


@in_world
async def test_prefer_zone_widens_to_the_region_and_then_to_all(world: World) -> None:
    three_zones(world)
    world.policy("web", Prefer="zone")
    for node, expected in (1, A), (2, B), (3, C):
        assert await world.answer() == expected
        world.check("critical", expected, node=node)
    world.check("passing", A)
    assert await world.answer() == A


@in_world
async def test_cached_responses_are_kept_apart_by_the_clients_location(world: World) -> None:
    three_zones(world)
    world.policy("web", Prefer="zone")
    clients = {"10.9.0.2": B, "10.9.0.3": C, "127.0.0.1": A, "192.0.2.1": A}
    for _ in range(3):
        assert {client: await world.answer(client=client) for client in clients} == clients
    world.node(4, "us", "a")
    assert await world.answer(client="10.9.0.4") == C
    world.node(4, "eu", "b")
    assert await world.answer(client="10.9.0.4") == B


@pytest.mark.parametrize("type_", ["A", "AAAA", "SRV"])
@in_world
async def test_client_subnet_locates_the_client_and_scopes_the_response(
    world: World, type_: str
) -> None:
    three_zones(world)
    subnet = bytes([10, 9, 0, 3])
    for fields, scope in ({}, 0), ({"Prefer": "zone"}, 32):
        world.policy("web", **fields)
        reply = await world.ask(type_=type_, client="10.9.0.2", subnet=subnet)
        assert reply.ar[-1].rdata[0].data[3] == scope
    assert await world.answer(client="10.9.0.2", subnet=subnet) == C


@in_world
async def test_min_healthy_applies_to_zones_but_one_instance_is_enough_for_the_node(
    world: World,
) -> None:
    three_zones(world)
    world.policy("web", Prefer="zone", MinHealthy=2)
    assert await world.answer() == f"{A} {B}"
    world.policy("web", Prefer="node", MinHealthy=2)
    assert await world.answer() == A
    world.node(4, "eu", "a")
    assert await world.answer(client="10.9.0.4") == f"{A} {B}"


@in_world
async def test_instances_own_locality_overrides_its_nodes(world: World) -> None:
    three_zones(world)
    world.add(D, node=3, locality=Locality("eu", "a"))
    world.policy("web", Prefer="zone")
    assert await world.answer() == f"{A} {D}"
    world.node(1)
    assert await world.answer() == f"{A} {B} {C} {D}"


@in_world
async def test_first_stage_with_enough_instances_wins_and_otherwise_the_first_with_any(
    world: World,
) -> None:
    world.add(A)
    world.add(B, name="small")
    world.add(C, name="large")
    world.add(D, name="large")
    world.policy("web", Failover=["small", "large"], MinHealthy=2)
    assert (await world.answer(), await world.step()) == (f"{C} {D}", "failover")
    world.check("critical", D)
    assert (await world.answer(), await world.step()) == (A, "targets")


@in_world
async def test_only_passing_makes_a_warning_fail_over(world: World) -> None:
    world.add(A)
    world.add(B, name="spare")
    world.check("warning", A)
    world.policy("web", Failover=["spare"])
    assert await world.answer() == A
    world.reconfigure(only_passing=True)
    assert await world.answer() == B


@in_world
async def test_fail_open_omits_maintenance_and_failed_agents(world: World) -> None:
    three_zones(world)
    world.add(A, weight_passing=7)
    world.policy("web", FailOpen=True)
    world.check("critical", A)
    world.check("critical", B, node=2, check_id=SERVICE_MAINTENANCE_PREFIX)
    world.view.apply(NodeHealthChanged(NodeId("n3"), is_alive=False))
    assert (await world.srv_weights(), await world.step()) == ({A: 7}, "fail-open")
    world.view.apply(NodeHealthChanged(NodeId("n1"), is_alive=False))
    assert (await world.answer(), await world.step()) == ("NXDOMAIN", "none")


@in_world
async def test_name_without_instances_gets_servfail_while_the_catalog_is_partial(
    world: World,
) -> None:
    world.policy("web", Failover=["spare"])
    world.is_partial = True
    assert await world.answer() == "SERVFAIL"


@in_world
async def test_dns_token_needs_the_policys_service_and_each_instance(world: World) -> None:
    world.add(A)
    world.add(B, name="vault")
    world.check("critical", B)
    world.policy("secret", "web=1")
    world.policy("shop", "vault=1", FailOpen=True)
    assert (await world.answer("secret"), await world.answer("shop")) == (A, B)
    world.reconfigure(authorizer=Authorizer(rules("node:r:* service:r:web service:r:shop")))
    assert await world.answer("secret") == await world.answer("shop") == "NXDOMAIN"


@in_world
async def test_large_service_is_routed_like_a_small_one(world: World) -> None:
    world.node(1, "eu", "a")
    world.node(2, "eu", "b")
    for number in range(900):
        world.add(
            f"10.{1 + number % 3}.{number // 250}.{number % 250}", node=2 if number % 3 else 1
        )
    world.add("10.7.0.1", "canary", node=2)
    world.policy("web", "canary.web=1", "web=1", Prefer="zone")
    prefixes = {address[:5] for found in await world.answers(12) for address in found.split()}
    assert prefixes == {"10.1.", "10.7."}
    assert set((await world.srv_weights()).values()) <= {218, 65535}
    assert await world.step() == "targets"


@in_world
async def test_server_does_not_answer_for_a_starting_agent_if_the_name_has_a_policy(
    world: World,
) -> None:
    world.add(A, "v1")
    world.policy("web")
    endpoint = new_remote_dns_endpoint(world.view, Readiness(Sync.COMPLETE), rng=Random(1))
    handle = handler_of(endpoint.methods, LookupLocalService.METHOD)
    assert await handle(["web", None], 1.0) is None
    assert await handle(["web", "v1"], 1.0) is not None
