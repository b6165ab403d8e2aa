"""Only changes are written, and a Service that cannot be published affects no other."""

import asyncio

import pytest

from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.replica.sending.publishing import Publisher
from svcmesh.integrations.kubernetes import publisher
from tests.svcmesh.integrations.kubernetes.objects import Json, endpoint_slice, node, pod, service
from tests.svcmesh.integrations.kubernetes.publishing import WEB, pods, problem
from tests.svcmesh.integrations.kubernetes.world import World, in_world

DB = service("db", name="db"), endpoint_slice("db", pod("10.1.1.1"))


@in_world
async def test_change_rewrites_only_its_instance_and_an_idle_cluster_nothing(world: World) -> None:
    await world.apply(service(name="web"), pods("web", 2), node("a", "10.2.0.1"))
    agent = await world.start()
    before = agent.view.index
    await world.apply(service(name="web"), node("a", "10.2.0.2"))
    await asyncio.sleep(120)
    assert agent.view.index == before
    await world.apply(endpoint_slice("web", pod("10.1.0.1"), pod("10.1.0.2", ready=False)))
    rows = [row for one in agent.view.service("web") for row in (one, *one.checks)]
    assert [row.modify_index > before for row in rows] == [False, False, False, True]


@in_world
async def test_service_is_never_empty_or_without_checks_while_pods_are_replaced(world) -> None:
    await world.apply(service(name="web"), pods("web", 40))
    observer, _ = world.join("s1"), await world.start()
    seen = set()
    observer.view.listen(
        lambda *_: seen.add(frozenset(len(row.checks) for row in observer.view.service("web")))
    )
    await world.apply(pods("web", 40, first=100))
    assert seen == {frozenset({1})}
    assert len(observer.view.node("k1").checks) == 40 + 2
    assert min(observer.health()) == "10.1.0.100"


@in_world
async def test_instances_follow_renames_moved_slices_and_deletions(world: World) -> None:
    agent = await world.start()
    await world.apply(*WEB, DB[0])
    await world.apply(service(name="www"))
    assert (agent.health(), agent.health("www")) == ({}, {"10.1.0.1": "passing"})
    moved = endpoint_slice("db", pod("10.1.0.1"))
    moved["metadata"]["name"] = "web-a"
    await world.apply(moved)
    assert (agent.health("www"), agent.health("db")) == ({}, {"10.1.0.1": "passing"})
    await world.delete(DB[0])
    assert agent.health("db") == {}


@pytest.mark.parametrize(
    ("invalid", "reason"),
    [
        (service(sync="yes"), 'service-sync: expected true or false, got "yes"'),
        (service(name="a.b"), "service-name: expected a DNS label"),
        (service(name="a" * 64), "service-name: expected a DNS label"),
        (service(name="\x1b[2J\n" * 999), r'got "\x1b[2J\n'),
        (service(name="Consul"), "service-name: expected a name other than"),
        (service(name="kubernetes-sync"), "service-name: expected a name other than"),
        (service(port="grpc"), "service-port: expected the name of one of"),
        (service(tags="a," * 129), "service-tags: expected at most 128 tags, got 129"),
        (service(port="65536"), "service-port: expected the name of one of"),
        (service(weight="0"), "service-weight: expected a number from 1 to 65535"),
        (service(weight="\u0663"), "service-weight: expected a number from 1 to 65535"),
        (service(**{"meta-a.b": "\x1b"}), 'service-meta-a.b": Key contains invalid characters'),
        (service(meta_a="x" * 513), "Value is too long"),
        (service(**{f"meta-{n}": "" for n in range(61)}), "65 metadata pairs"),
        (service(tags="x" * 8191, meta_a="b"), "expected at most 8192 bytes in total, got 8193"),
        (service(type="ExternalName"), "ExternalName are not supported"),
        (service(type="LoadBalancer", ingress=[{"ip": "a b"}]), "expected an IP address"),
        (service(ports=[{"port": "80"}]), "$.spec.ports[0].port"),
        (endpoint_slice("web", pod("10.1.0.999")), "EndpointSlice web-a: expected an IP address"),
        (endpoint_slice("web", ports={"http": 70000}), "EndpointSlice web-a: Expected `int` <="),
    ],
)
@in_world
async def test_invalid_object_withdraws_only_its_service_until_corrected(
    world: World, invalid: Json, reason: str, caplog
) -> None:
    await world.apply(*WEB, *DB)
    agent = await world.start()
    await world.apply(invalid)
    assert list(agent.view.service_tags()) == ["db", "kubernetes-sync"]
    assert reason in problem(agent)
    assert problem(agent).isprintable()
    assert len(problem(agent)) < 400
    assert caplog.text.count("Service shop/web is not published") == 1
    await world.apply(*WEB)
    assert (agent.publishers(), agent.sync.failures) == ({"k1"}, {})


@in_world
async def test_invalid_node_is_reported_until_it_is_corrected_or_deleted(world: World) -> None:
    invalid = node("a", zone="z" * 254)
    await world.apply(WEB[0], endpoint_slice("web", pod("10.1.0.1", node="a")), invalid)
    agent = await world.start()
    assert agent.health() == {"10.1.0.1": "passing"}
    for repair in world.apply, world.delete:
        await world.apply(invalid)
        assert "length <= 253" in agent.sync.failures["Kubernetes Node a"]
        await repair(node("a"))
        assert agent.sync.failures == {}


@in_world
async def test_service_at_the_limits_of_tags_and_metadata_is_published(world: World) -> None:
    meta = {f"meta-{n:02}": "" for n in range(60)}
    await world.apply(service(name="web", tags="x" * (8192 - 120), **meta), WEB[1])
    assert len((await world.start()).records()[0].meta) == 64


@in_world
async def test_problem_ends_when_the_service_is_deleted(world: World) -> None:
    await world.apply(service(weight="x"))
    agent = await world.start()
    assert problem(agent)
    await world.delete(service())
    assert agent.sync.failures == {}


@in_world
async def test_instances_that_do_not_fit_wait_for_room(world: World, monkeypatch) -> None:
    monkeypatch.setattr(publisher, "RECORDS_MAX", 24)
    agent = await world.start()
    agent.local_records = 4
    await world.apply(service(name="web"), pods("web", 6))
    await world.apply(DB[0], pods("db", 5))
    assert (len(agent.records()), len(agent.records("db"))) == (6, 4)
    assert "record limit" in problem(agent, "db")
    await world.apply(pods("web", 5))
    assert (len(agent.records()), len(agent.records("db")), agent.sync.failures) == (5, 5, {})


@in_world
async def test_pods_can_be_replaced_at_the_record_limit(world: World, monkeypatch, caplog) -> None:
    monkeypatch.setattr(publisher, "RECORDS_MAX", 20)
    monkeypatch.setattr(Publisher, "_records_max", 23)
    await world.apply(service(name="web"), pods("web", 10))
    agent = await world.start()
    await world.apply(pods("web", 10, first=100))
    assert len(agent.records()) == 10
    assert "is not published" not in caplog.text


@in_world
async def test_published_service_stays_when_local_services_take_its_room(world: World) -> None:
    await world.apply(*WEB)
    agent = await world.start()
    agent.local_records = publisher.RECORDS_MAX
    await world.apply(pods("web", 1, first=2))
    assert agent.health() == {"10.1.0.2": "passing"}


@in_world
async def test_full_catalog_leaves_no_part_of_a_service(world: World, monkeypatch) -> None:
    monkeypatch.setattr(publisher, "RECORDS_MAX", 20)
    monkeypatch.setattr(Publisher, "_records_max", 23)
    await world.apply(service(name="web"), pods("web", 10))
    active, standby = await world.start("k1"), await world.start("k2")
    standby.catalog.put_own(ServiceRecord("local", "local"))
    standby.local_records = 1
    await world.kill(active.name)
    world.isolate(active.name)
    await asyncio.sleep(1)
    assert (standby.publishers(), len(standby.view.node("k2").checks)) == (set(), 2)
    assert "record limit" in problem(standby)


@in_world
async def test_agent_token_limits_the_names_and_changed_rules_apply(world: World) -> None:
    await world.apply(*WEB, *DB)
    agent = await world.start(rules="kubernetes-sync web")
    assert (agent.publishers(), agent.publishers("db")) == ({"k1"}, set())
    assert 'lacks service:write on "db"' in problem(agent, "db")
    await agent.allow("kubernetes-sync", "db")
    assert (agent.publishers(), agent.publishers("db")) == (set(), {"k1"})
    assert list(agent.sync.failures) == ["Kubernetes Service shop/web"]


@in_world
async def test_nothing_is_published_without_write_access_to_kubernetes_sync(world: World) -> None:
    await world.apply(*WEB)
    agent = await world.start(rules="web")
    assert agent.view.service_tags() == {}
    assert '"kubernetes-sync"' in agent.sync.failures["kubernetes.cluster"]
    await agent.allow("web", "kubernetes-sync")
    assert (agent.publishers(), agent.sync.failures) == ({"k1"}, {})
    await agent.allow("web")
    assert agent.view.service_tags() == {}


@in_world
async def test_deleted_agent_token_withdraws_everything(world: World) -> None:
    await world.apply(*WEB)
    agent = await world.start(rules="kubernetes-sync web")
    del agent.tokens.by_secret["own"]
    await agent.resolver.refresh()
    await asyncio.sleep(1)
    assert agent.view.service_tags() == {}
    assert "does not exist" in agent.sync.failures["kubernetes.cluster"]


@in_world
async def test_unresolved_token_updates_and_takes_over_but_adds_no_name(world: World) -> None:
    await world.apply(*WEB, service("old", name="web"), pods("old", 1, first=9))
    await world.start("k1", rules="kubernetes-sync web db")
    standby = await world.start("k2", rules="kubernetes-sync web db")
    standby.tokens.is_unavailable, standby.tokens.slow = True, ("own",)
    await standby.resolver.refresh()
    await world.kill("k1")
    standby.catalog.member_gone("k1")
    await world.apply(*DB, pods("web", 1, first=2), service("old", name="db"))
    assert (standby.health(), standby.health("db")) == ({"10.1.0.2": "passing"}, {})
    assert "waiting for a server" in problem(standby, "db")
    standby.tokens.is_unavailable = False
    await standby.allow("kubernetes-sync", "web", "db")
    assert len(standby.records("db")) == 2


@in_world
async def test_only_allowed_namespaces_publish_and_others_that_ask_are_named(world: World) -> None:
    copy = service(name="web", namespace="preview"), service("db", namespace="preview", sync=None)
    await world.apply(*WEB, *copy, endpoint_slice("web", pod("10.1.9.9"), namespace="preview"))
    agent = await world.start(settings='allow_namespaces = ["shop"]')
    assert agent.health() == {"10.1.0.1": "passing"}
    assert list(agent.sync.failures) == ["Kubernetes Service preview/web"]
    assert "allow_namespaces" in agent.sync.failures["Kubernetes Service preview/web"]
