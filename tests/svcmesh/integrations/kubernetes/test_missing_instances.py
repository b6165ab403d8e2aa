"""A Service keeps the instances that it can have, and `doctor` explains the others."""

import asyncio

import pytest

from svcmesh.diagnostics.detectors.failures import failure_problems
from svcmesh.diagnostics.headline import headline
from svcmesh.integrations.kubernetes import publisher
from tests.svcmesh.integrations.kubernetes.objects import endpoint_slice, node, pod, service
from tests.svcmesh.integrations.kubernetes.publishing import WEB, pods, problem
from tests.svcmesh.integrations.kubernetes.world import in_world

ON_A = endpoint_slice("web", pod("10.1.0.1", node="a"))
ON_UNKNOWN_NODE = endpoint_slice("web", pod("10.1.0.2", node="b"), part="b")
WITHOUT_PORT = endpoint_slice("web", pod("10.1.0.2"), part="b", ports={})
EXTERNAL_IPS = service(spec={"externalIPs": ["192.0.2.1"]})
RENAMED = (
    service(name="web", ports=[{"name": "www", "port": 80}]),
    endpoint_slice("web", pod("10.1.0.1"), ports={"www": 8080}),
)


def node_port(*families):
    ports = [{"name": "http", "port": 80, "nodePort": 30080}]
    return service(name="web", type="NodePort", ports=ports, spec={"ipFamilies": families})


@pytest.mark.parametrize(
    ("objects", "severity", "text"),
    [
        ([service()], "maintenance", "not published: it has no endpoints"),
        ([service(), WITHOUT_PORT], "degraded", 'without its default port "http"'),
        ([service(), ON_A, WITHOUT_PORT], "warning", "published, but endpoints without"),
        ([service(type="LoadBalancer"), ON_A], "degraded", "load balancer has no address"),
        ([node_port("IPv6"), ON_A], "degraded", "no InternalIP"),
        ([node_port("IPv4"), ON_A, ON_UNKNOWN_NODE], "warning", "node is unknown"),
        ([EXTERNAL_IPS, ON_A], "warning", "externalIPs are not supported"),
    ],
)
@in_world
async def test_missing_instances_are_explained(world, objects, severity, text, caplog):
    await world.apply(node("a", "10.2.0.1"), *objects)
    (found,) = failure_problems((await world.start()).sync.failures, "k1")
    assert found.severity == severity
    assert text in found.text
    assert (headline([found]) == "All is well") is (severity == "maintenance")
    assert caplog.text.count(text) == (severity != "maintenance")


@pytest.mark.parametrize(
    ("objects", "settings"),
    [
        ([service(sync=None)], 'namespaces = ["shop"]'),
        ([EXTERNAL_IPS, ON_A], "pod_addresses = true"),
        ([service(type="LoadBalancer", ingress=[{"ip": "192.0.2.1"}])], ""),
    ],
)
@in_world
async def test_expected_result_is_not_reported(world, objects, settings):
    await world.apply(*objects)
    assert (await world.start(settings=settings)).sync.failures == {}


@pytest.mark.parametrize(
    ("families", "address", "tagged_count"),
    [(["IPv4"], "10.2.0.1", 0), (["IPv6"], "fd00::1", 0), (["IPv6", "IPv4"], "10.2.0.1", 2)],
)
@in_world
async def test_node_port_has_only_the_services_ip_families(world, families, address, tagged_count):
    await world.apply(node("a", "fd00::1", "10.2.0.1"), node_port(*families), ON_A)
    agent = await world.start()
    (record,) = agent.records()
    assert (record.address, len(record.tagged_addresses)) == (address, tagged_count)
    assert agent.sync.failures == {}


@in_world
async def test_service_beyond_the_limit_keeps_its_healthy_instances(world, monkeypatch):
    monkeypatch.setattr(publisher, "RECORDS_MAX", 4)
    await world.apply(WEB[0], pods("web", 2, first=8))
    agent = await world.start()
    ready = (pod(f"10.1.0.{n}") for n in (1, 2, 9))
    await world.apply(endpoint_slice("web", pod("10.1.0.8", ready=False), *ready))
    assert agent.health() == {"10.1.0.1": "passing", "10.1.0.9": "passing"}
    assert "published, but the node's record limit" in problem(agent)


@pytest.mark.parametrize("order", [1, -1])
@in_world
async def test_renaming_a_port_never_withdraws_the_instances(world, order):
    await world.apply(*WEB)
    agent = await world.start()
    for objects, name in ((RENAMED, "www"), (WEB, "http")):
        for one in objects[::order]:
            await world.apply(one)
            assert (agent.publishers(), agent.sync.failures) == ({"k1"}, {})
        assert f"port-{name}" in agent.records()[0].meta
        await asyncio.sleep(10)


@in_world
async def test_port_that_the_endpoints_never_get_withdraws_them(world):
    # Another Service's wait, which has already expired, must not delay this one's.
    await world.apply(*WEB, service("db"), endpoint_slice("db", ports={"other": 1}))
    agent = await world.start()
    await asyncio.sleep(10)
    await world.apply(RENAMED[0])
    await asyncio.sleep(2)
    assert agent.records() == []
    assert 'default port "www"' in problem(agent)


NEW_FIRST_PORT = (
    service(name="web", ports=[{"name": "admin", "port": 81}, {"name": "http", "port": 80}]),
    endpoint_slice("web", pod("10.1.0.1"), ports={"admin": 8081, "http": 8080}),
)


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("other", [WITHOUT_PORT, endpoint_slice("web", part="b", ports={})])
@in_world
async def test_new_first_port_never_withdraws_the_instances(world, order, other):
    await world.apply(*WEB, other)
    agent = await world.start()
    await asyncio.sleep(10)
    for one in NEW_FIRST_PORT[::order]:
        await world.apply(one)
        assert len(agent.records()) == 1
    assert agent.records()[0].port == 8081


@in_world
async def test_new_first_port_that_no_endpoint_gets_withdraws_them_after_the_wait(world):
    await world.apply(*WEB, endpoint_slice("web", part="b", ports={"admin": 8081}))
    agent = await world.start()
    await world.apply(endpoint_slice("web", part="b", ports={}))
    await world.apply(NEW_FIRST_PORT[0])
    assert agent.records()
    await asyncio.sleep(2)
    assert agent.records() == []


@in_world
async def test_service_that_loses_its_endpoints_is_withdrawn_at_once(world):
    await world.apply(*WEB)
    agent = await world.start()
    await world.apply(endpoint_slice("web", ports={}))
    assert agent.records() == []


@in_world
async def test_rename_keeps_the_pods_of_a_slice_that_is_updated_later(world):
    await world.apply(*WEB, endpoint_slice("web", pod("10.1.0.2"), part="b"))
    agent = await world.start()
    for one in RENAMED:
        await world.apply(one)
        assert len(agent.records()) == 2
