"""Routing policies on an agent that is still syncing or is alone, and the names above them."""

from random import Random

import pytest

from dnsserver import DnsConfig, DnsCounters, Responder
from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import CheckRecord, NodeId
from svcmesh.catalog.replica.changes import NodeBound, NodeHealthChanged
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.dns.readiness import DnsReadiness
from svcmesh.dns.startup import StartupLookups
from svcmesh.net.rpc import Rpc
from tests.support.builders import new_catalog_directory, new_remote_dns_endpoint
from tests.svcmesh.net.rpc.wire import handler_of, received
from tests.svcmesh.routing.fakes import delete_policy
from tests.svcmesh.routing.world import World, in_world

A, B, C = "10.0.0.1", "10.0.0.2", "10.0.0.3"


class StartingAgent(World):
    """A client agent in the zone `eu/b` that has not synced, and asks `server`."""

    def __init__(self, server: World) -> None:
        super().__init__()
        self.node(1, "eu", "b")
        endpoint = new_remote_dns_endpoint(
            server.view, Readiness(Sync.COMPLETE), rng=Random(1), remote_targets=server.remote
        )
        self._methods = endpoint.methods
        readiness = DnsReadiness(Readiness(Sync.SYNCING), None)
        lookups = StartupLookups(
            self.view, self, readiness, authorizer=lambda: EVERYTHING, token=None,
            only_passing=lambda: False, offers_own=lambda: True, rng=Random(1),
        )  # fmt: skip
        directory = new_catalog_directory(
            self.view, is_ready=readiness.is_ready, when_ready=readiness.wait, rng=Random(1),
            remote_targets=self.remote, before_sync=lookups,
        )  # fmt: skip
        self.responder = Responder(directory, DnsConfig(), DnsCounters(), Random(1))

    async def call(self, _: str, request: Rpc, *, timeout_s: float) -> object:
        handle = handler_of(self._methods, request.METHOD)
        return request.response_untrusted(await handle(received(request.body()), timeout_s))


@in_world
@pytest.mark.parametrize("has_saved_policy", [False, True])
async def test_starting_agent_follows_the_servers_policy(
    world: World, has_saved_policy: bool
) -> None:
    world.add(A)
    world.add(B, "canary")
    world.policy("web", "canary.web=0", "web=1")
    agent = StartingAgent(world)
    if has_saved_policy:
        agent.policy("web", "canary.web=1")
    assert await agent.answer() == A
    assert await agent.answer("canary.web") == B
    assert await agent.answer("web.service.dc1.consul.") == f"{A} {B}"


@in_world
async def test_starting_agent_gets_the_same_shares_as_the_server(world: World) -> None:
    world.add(A)
    world.add(B, "canary")
    world.policy("web", "canary.web=1", "web=3")
    agent = StartingAgent(world)
    assert await agent.srv_weights() == await world.srv_weights()
    assert 20 < (await agent.answers(200))[B] < 80


@in_world
async def test_starting_agent_prefers_its_own_zone_and_that_of_a_known_client(world: World) -> None:
    for number, zone in (2, "a"), (3, "b"):
        world.node(number, "eu", zone)
    world.add(A, node=2)
    world.add(B, node=3)
    world.policy("web", Prefer="zone")
    agent = StartingAgent(world)
    assert (await agent.answer(), await agent.answer(client="10.9.0.2")) == (B, A)


@in_world
async def test_starting_agent_fails_over_and_fails_open(world: World) -> None:
    world.add(A, name="db")
    world.check("critical", A)
    world.policy("web", Failover=["web.service.dc2"])
    world.policy("db", FailOpen=True)
    world.policy("none", Failover=["db"])
    world.policy("mine", Failover=["own"])
    agent = StartingAgent(world)
    agent.add(C, name="own")
    answers = [await agent.answer(name) for name in ("web", "db", "none", "mine")]
    assert answers == ["10.0.0.1", A, "NXDOMAIN", C]


@in_world
async def test_fail_open_includes_lost_peers_except_maintenance_and_weight_0(world: World) -> None:
    for number in (2, 3):
        world.node(number)
        world.view.apply(NodeHealthChanged(NodeId(f"n{number}"), is_alive=False))
    world.add(A, node=2)
    world.add(B, node=3)
    world.add(C, "canary", node=2)
    world.add("10.0.0.4", node=2)
    world.put(
        2, CheckRecord("_service_maintenance:10.0.0.4", "m", "critical", service_id="10.0.0.4")
    )
    world.policy("web", "canary.web=0", "web=1", FailOpen=True)
    assert await world.answer() == "NXDOMAIN"
    world.view.mark_lost("n2", is_lost=True)
    assert (await world.answer(), await world.step()) == (A, "fail-open")
    world.view.mark_lost("n2", is_lost=False)
    assert await world.answer() == "NXDOMAIN"


@in_world
@pytest.mark.parametrize("has_failing_instance", [False, True])
async def test_names_above_a_routed_name_exist_while_its_policy_does(
    world: World, has_failing_instance: bool
) -> None:
    world.add(A, name="standby")
    if has_failing_instance:
        world.add(B, "b", name="db")
        world.check("critical", B)

    async def parents(agent: World = world) -> set[str]:
        return {await agent.answer("db"), await agent.answer("b.db")}

    assert await parents() == {"NXDOMAIN"}
    world.policy("a.b.db", "standby=1")
    assert await parents() == await parents(StartingAgent(world)) == {"NOERROR"}
    for other in ("c.db", "db.service.dc1.consul.", "_db._tcp"):
        assert await world.answer(other) == "NXDOMAIN"
    world.reconfigure(authorizer=Authorizer(()))
    assert await parents() == {"NXDOMAIN"}
    world.reconfigure()
    delete_policy(world.view, "a.b.db")
    assert await parents() == {"NXDOMAIN"}


@in_world
async def test_routed_name_without_instances_exists_while_one_of_its_tags_resolves(
    world: World,
) -> None:
    world.policy("web", "elsewhere=1")
    assert await world.answer() == "NXDOMAIN"
    world.add(A, "v1")
    assert await world.answer() == await StartingAgent(world).answer() == "NOERROR"
    world.check("critical", A)
    assert await world.answer() == await StartingAgent(world).answer() == "NXDOMAIN"


@in_world
async def test_names_above_a_dotted_tag_or_node_exist_in_another_datacenter(world: World) -> None:
    world.there.service("web-1", tags=("v1.2",))
    world.there.view.apply(NodeBound(world.there.view.local_node_id, "n1.example", is_alive=True))
    for name, rcode in {
        "2.web.service": "NOERROR", "3.web.service": "NXDOMAIN",
        "example.node": "NOERROR", "other.node": "NXDOMAIN",
    }.items():  # fmt: skip
        assert await world.answer(f"{name}.dc2.consul.") == rcode
