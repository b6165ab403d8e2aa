"""The verdicts on instances in other datacenters, and with the agent's ACL token for DNS."""

from dnsserver.wire.records import AAAA
from svcmesh.acl.authorizer import EVERYTHING, AccessLevel, Authorizer, Resource, Rule
from svcmesh.routing.explanation import DnsExplainer, DnsRules, Explanation
from tests.svcmesh.routing.world import World, in_world

A, B = "10.1.0.1", "10.1.0.2"


def explainer(world: World, client: str = "", **rules: object) -> DnsExplainer:
    return DnsExplainer(
        world.view, world.router, DnsRules(**{"authorizer": EVERYTHING, **rules}), client
    )


def reasons(found: Explanation) -> dict[str, list[str]]:
    return {row.record.id: verdict.reasons for row, verdict in found.local.items()}


@in_world
async def test_instances_of_a_remote_failover_are_listed(world: World) -> None:
    world.add(A)
    world.check("critical", A)
    world.policy("web", Failover=["web.service.dc2"])
    found = await explainer(world).explain("Web")
    assert reasons(found) == {A: [f"check c{A} is critical"]}
    ((datacenter, instance, verdict),) = found.remote
    assert (datacenter, instance.node.address) == ("dc2", await world.answer())
    assert (verdict.is_returned, verdict.target) == (True, "web.service.dc2")
    ((_, _, verdict),) = (await explainer(world).explain("web", None, AAAA)).remote
    assert (verdict.is_returned, verdict.reasons) == (False, ["it has no IPv6 address"])


@in_world
async def test_verdict_depends_on_the_zone_of_the_client(world: World) -> None:
    for node, (address, zone) in enumerate([(A, "a"), (B, "b")], 1):
        world.node(node, "eu", zone)
        world.add(address, node=node)
    world.policy("web", Prefer="zone")
    assert reasons(await explainer(world, "10.9.0.2").explain("web")) == {
        A: ["in zone eu/a"],
        B: [],
    }
    assert reasons(await explainer(world, follows_policies=False).explain("web")) == {A: [], B: []}


@in_world
async def test_policy_fails_over_if_the_token_for_dns_cannot_read_its_target(world: World) -> None:
    world.add(A, name="secret")
    world.add(B)
    world.policy("web", "secret=1", Failover=["web"])
    names = (Resource.SERVICE, "web"), (Resource.NODE, "n1")
    token = Authorizer([Rule(*name, False, AccessLevel.READ) for name in names])
    assert reasons(await explainer(world, authorizer=token).explain("web")) == {
        A: ['the agent\'s ACL token for DNS lacks service:read on "secret"'],
        B: [],
    }
    assert reasons(await explainer(world, authorizer=None).explain("web")) == {
        B: ["the agent's ACL token for DNS cannot be resolved"]
    }


@in_world
async def test_name_without_a_policy_leaves_out_instances_without_its_tag(world: World) -> None:
    world.add(A, "Blue")
    world.add(B)
    world.add("not..valid", "blue")
    assert reasons(await explainer(world).explain("web", "BLUE")) == {
        A: [],
        B: ["it has no tag blue"],
        "not..valid": ["its address is neither an IP address nor a host name"],
    }
