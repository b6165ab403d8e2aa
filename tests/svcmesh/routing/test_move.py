"""A default policy with targets, which moves healthy services to another datacenter."""

import asyncio

import pytest

from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.catalog.records import Kind, NamedPort, ServiceRecord, is_move
from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.routing.definition import PolicyError, parse_policy, policy_json
from svcmesh.routing.router import DIRECT_ROWS_MAX, UNRESTRICTED
from tests.svcmesh.api.acl_fakes import rules
from tests.svcmesh.routing.fakes import delete_policy
from tests.svcmesh.routing.world import World, in_world

LOCAL, REMOTE = "10.1.0.1", "10.0.0.1"
AWAY = "*.service.dc2=1"


async def is_moved(world: World, name: str = "web", port: str | None = None) -> bool:
    """Return whether the callers other than DNS get another answer than without a policy."""
    policy = world.router.policy(name, None, EVERYTHING)
    return policy is not None and not (await world.router.route(policy, UNRESTRICTED, port)).is_idle


@in_world
async def test_cached_answers_follow_a_move_and_its_end(world: World):
    world.add(LOCAL)
    for change, expected in [
        (lambda: world.policy("*", NearestN=1), LOCAL),
        (lambda: world.policy("*", AWAY), REMOTE),
        (lambda: world.policy("web"), LOCAL),
        (lambda: delete_policy(world.view, "web"), REMOTE),
        (lambda: world.check("critical", LOCAL), REMOTE),
        (lambda: world.check("passing", LOCAL), REMOTE),
        (lambda: world.policy("*", "*=1", "*.service.dc2=0"), LOCAL),
        (lambda: world.policy("*", AWAY), REMOTE),
        (lambda: delete_policy(world.view, "*"), LOCAL),
    ]:
        change()
        assert await world.answers(3) == {expected: 3}


@in_world
async def test_weights_divide_the_traffic(world: World):
    world.add(LOCAL)
    world.policy("*", "*=75", "*.service.dc2=25")
    assert 70 < (await world.answers(400))[REMOTE] < 130
    assert await world.srv_weights() == {LOCAL: 65535, REMOTE: 21845}
    assert not world.view.routing.has_failed_over("web")


@pytest.mark.parametrize("name", ["solo", "blue.web", "consul", "web.service.dc1.consul."])
@in_world
async def test_name_that_cannot_move_keeps_its_local_instances(world: World, name: str):
    world.there.put(Kind.SERVICE, "consul", ServiceRecord("consul", "consul"))
    for service in "web", "solo", "consul":
        world.put(1, ServiceRecord(service, service, ("blue",), 80, LOCAL))
    world.policy("*", AWAY)
    assert await world.answer(name) == LOCAL
    assert [await is_moved(world, one) for one in ("web", "solo", "consul")] == [True, False, False]


@in_world
async def test_traffic_returns_while_the_other_datacenter_is_lost(world: World):
    world.add(LOCAL)
    world.policy("*", AWAY)
    for failure, expected in (None, REMOTE), (UnreachableError(), LOCAL), (None, REMOTE):
        world.there.disconnect(failure) if failure else setattr(world.there, "failure", None)
        await asyncio.sleep(5)
        assert (await world.answer(), await is_moved(world)) == (expected, failure is None)
        assert await world.answer("typo") == "NXDOMAIN"


@pytest.mark.parametrize(
    ("port", "expected"), [("http", REMOTE), ("admin", LOCAL), ("other", "NXDOMAIN")]
)
@in_world
async def test_named_port_moves_only_if_the_other_datacenter_has_it(world: World, port, expected):
    http, admin = NamedPort("http", 80, True), NamedPort("admin", 90, False)
    world.add(LOCAL, ports=(http, admin))
    world.there.put(Kind.SERVICE, "web-1", ServiceRecord("web-1", "web", (), 80, ports=(http,)))
    world.policy("*", AWAY)
    assert await world.answer(f"web.service.{port}.port.consul.") == expected
    assert await is_moved(world, port=port) == (expected == REMOTE)


@pytest.mark.parametrize("count", [1, DIRECT_ROWS_MAX + 1])
@in_world
async def test_name_that_the_token_cannot_read_does_not_move(world: World, count: int):
    for number in range(count):
        world.add(f"10.1.{number // 200}.{number % 200}")
    world.policy("*", AWAY)
    world.reconfigure(authorizer=Authorizer(rules("node:r:* service:r:db")))
    assert (await world.answer(), world.there.calls) == ("NXDOMAIN", [])


@in_world
async def test_large_service_moves_although_only_its_last_instance_is_healthy(world: World):
    failing = [f"10.2.{number // 200}.{number % 200}" for number in range(DIRECT_ROWS_MAX)]
    for address in *failing, LOCAL:
        world.add(address)
    world.check("critical", *failing)
    world.policy("*", AWAY)
    assert (await world.answer(), await is_moved(world)) == (REMOTE, True)
    world.check("critical", LOCAL)
    assert not is_move(world.router.policy("web", None, EVERYTHING))


@in_world
async def test_service_that_exists_only_here_is_watched_instead_of_fetched_again(world: World):
    world.add(LOCAL, name="solo")
    world.policy("*", AWAY)
    for _ in range(5):
        assert await world.answer("solo") == LOCAL
        await asyncio.sleep(3)
    assert world.names.counters()["fetched"] == 1
    world.there.put(Kind.SERVICE, "solo", ServiceRecord("solo", "solo"))
    await asyncio.sleep(0.2)
    assert await world.answer("solo") == REMOTE


@in_world
async def test_service_that_stays_here_has_not_failed_over(world: World):
    world.add(LOCAL, name="solo")
    world.policy("*", AWAY)
    assert await world.answer("solo") == LOCAL
    assert not world.view.routing.was_found_elsewhere("solo")


@in_world
async def test_move_fails_over_to_the_local_instances_and_then_to_unused_datacenters(world: World):
    world.policy("*", AWAY, "*.service.dc3=0", Failover=["*.service.dc3"])
    assert world.view.routing.moved("web", None).failover == ("web", "web.service.dc3")


def test_remote_targets_are_stored_as_the_first_failovers():
    targets = [{"Name": "*"}, {"Name": "*.service.DC2"}, {"Name": "*.service.dc4", "Weight": 0}]
    policy = parse_policy("*", {"Targets": targets, "Failover": ["*.service.dc3", "*.service.dc2"]})
    assert policy.failover == ("*.service.dc2", "*.service.dc3")
    assert parse_policy("*", {**policy_json(policy), "Failover": [*policy.failover]}) == policy


def test_targets_count_toward_the_limit_of_failovers():
    failover = [f"*.service.x{number}" for number in range(8)]
    with pytest.raises(PolicyError, match="at most 8 entries, got 9"):
        parse_policy("*", {"Targets": [{"Name": "*.service.dc2"}], "Failover": failover})
