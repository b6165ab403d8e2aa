"""Services, EndpointSlices and Nodes become the instances that the manual describes."""

import json
from pathlib import Path

import pytest

from svcmesh.catalog.records import Locality, NamedPort, ServiceRecord, TaggedAddress
from svcmesh.routing.absence import classify
from tests.svcmesh.integrations.kubernetes.objects import endpoint_slice, node, pod, service
from tests.svcmesh.integrations.kubernetes.world import World, in_world

TWO_PORTS = [
    {"name": "metrics", "port": 90, "nodePort": 30090},
    {"name": "http", "port": 80, "nodePort": 30080},
]
POD_PORTS = {"metrics": 9090, "http": 8080}
DRAINING = {"ready": False, "serving": True, "terminating": True}


@in_world
async def test_objects_recorded_from_a_real_api_server_become_instances(world: World) -> None:
    for page in json.loads(Path(__file__).with_name("recorded-1.34.json").read_text()).values():
        kind = page["kind"].removesuffix("List")
        await world.apply(*({**one, "kind": kind} for one in page["items"]))
    agent = await world.start()
    assert agent.records()[0] == ServiceRecord(
        id="k8s:east:shop:web:web-0",
        name="web",
        tags=("k8s", "east", "v2"),
        address="10.1.0.1",
        port=8080,
        ports=(NamedPort("http", 8080, True), NamedPort("metrics", 9090, False)),
        meta={
            "external-source": "kubernetes",
            "external-k8s-ns": "shop",
            "external-k8s-cluster": "east",
            "port-http": "8080",
            "port-metrics": "9090",
        },
        locality=Locality("eu", "eu-a"),
    )
    assert [(one.record.status, one.record.output) for one in agent.view.service_checks("web")] == [
        ("passing", "Pod web-0 is ready (Service shop/web, cluster east)"),
        ("critical", "Pod web-1 is not ready (Service shop/web, cluster east)"),
    ]
    assert list(agent.view.service_tags()) == ["kubernetes-sync", "web"]


@in_world
async def test_annotations_set_tags_weight_and_metadata_but_not_the_origin(world: World) -> None:
    agent = await world.start()
    meta = {"meta_team": "sales", "meta_external_k8s_cluster": "west"}
    await world.apply(
        service(name=" Orders ", tags=r"a, b\,c,,k8s", weight="65535", **meta),
        endpoint_slice("web", pod("10.1.0.1")),
    )
    (record,) = agent.records("orders")
    assert (record.name, record.weight_passing) == ("Orders", 65535)
    assert record.tags == ("k8s", "east", "a", "b,c")
    assert (record.meta["team"], record.meta["external-k8s-cluster"]) == ("sales", "east")


@pytest.mark.parametrize(
    ("namespace", "sync", "is_published"),
    [
        ("shop", None, False),
        ("shop", "true", True),
        ("shop", "True", True),
        ("listed", None, True),
        ("listed", "false", False),
    ],
)
@in_world
async def test_annotation_overrides_the_namespace(world, namespace, sync, is_published) -> None:
    agent = await world.start("k1", 'namespaces = ["listed"]')
    await world.apply(
        service(namespace=namespace, sync=sync),
        endpoint_slice("web", pod("10.1.0.1"), namespace=namespace),
        service("alias", namespace="listed", sync=None, type="ExternalName"),
    )
    assert bool(agent.records(f"web-{namespace}")) is is_published
    assert agent.sync.failures == {}


@pytest.mark.parametrize(
    ("annotation", "port", "named"),
    [(None, 9090, ["metrics"]), ("http", 8080, ["http"]), ("80", 80, [])],
)
@in_world
async def test_default_port_is_the_first_a_name_or_a_number(world, annotation, port, named) -> None:
    agent = await world.start()
    await world.apply(
        service(name="web", ports=TWO_PORTS, port=annotation),
        endpoint_slice("web", pod("10.1.0.1"), ports=POD_PORTS),
    )
    (record,) = agent.records()
    assert (record.port, [one.name for one in record.ports if one.is_default]) == (port, named)
    assert (record.meta["port-metrics"], record.meta["port-http"]) == ("9090", "8080")


@pytest.mark.parametrize(
    ("name", "annotation", "port", "named"),
    [
        ("www", None, 8080, (NamedPort("www", 8080, True),)),
        ("www", "81", 81, ()),
        ("", None, 8080, ()),
    ],
)
@in_world
async def test_single_port_is_published_if_it_has_a_name(world, name, annotation, port, named):
    agent = await world.start()
    await world.apply(
        service(name="web", ports=[{"name": name, "port": 80}], port=annotation),
        endpoint_slice("web", pod("10.1.0.1"), ports={name: 8080}),
    )
    assert [(one.port, one.ports) for one in agent.records()] == [(port, named)]


@in_world
async def test_endpoint_without_the_default_port_is_skipped(world: World) -> None:
    agent = await world.start()
    await world.apply(
        service(name="web", ports=TWO_PORTS, port="http"),
        endpoint_slice("web", pod("10.1.0.1"), pod("10.1.0.2"), ports={"metrics": 9090}),
        endpoint_slice("web", pod("10.1.0.2"), pod("10.1.0.3"), part="b"),
        endpoint_slice("web", pod("10.1.0.4"), part="c", ports={"http": None}),
    )
    found = [(one.address, one.port, len(one.ports)) for one in agent.records()]
    assert found == [("10.1.0.2", 8080, 2), ("10.1.0.3", 8080, 1)]


@in_world
async def test_service_with_an_unnamed_port_or_none_is_published(world: World) -> None:
    agent = await world.start()
    await world.apply(
        service("a", name="web", ports=[{"port": 80}]),
        endpoint_slice("a", pod("10.1.0.1"), ports={"": 8080}),
        service("b", name="web", ports=[]),
        endpoint_slice("b", {"addresses": ["db.example.test"]}, ports={}),
    )
    assert [(one.id, one.port, len(one.meta)) for one in agent.records()] == [
        ("k8s:east:shop:a:pod-1", 8080, 3),
        ("k8s:east:shop:b:db.example.test", 0, 3),
    ]


@in_world
async def test_pod_in_several_slices_is_one_instance(world: World) -> None:
    agent = await world.start()
    await world.apply(
        service(name="web"),
        endpoint_slice("web", pod("fd00:0::1", "dual"), part="a"),
        endpoint_slice("web", pod("10.1.0.1", "dual"), pod("10.1.0.2", "x", **DRAINING), part="b"),
        endpoint_slice("web", pod("10.1.0.1", "dual"), pod("10.1.0.3", "x"), part="c"),
    )
    assert agent.health() == {"10.1.0.1": "passing", "10.1.0.3": "passing"}
    assert [one.tagged_addresses for one in agent.records()] == [
        {"lan_ipv4": TaggedAddress("10.1.0.1", 8080), "lan_ipv6": TaggedAddress("fd00::1", 8080)},
        {},
    ]


@in_world
async def test_reference_that_is_not_a_pod_name_stays_out_of_the_id(world: World) -> None:
    agent = await world.start()
    machine = pod("10.1.0.2") | {"targetRef": {"kind": "Machine", "name": "m"}}
    await world.apply(service(name="web"), endpoint_slice("web", pod("10.1.0.1", "\x1b["), machine))
    assert [one.id.rpartition(":")[2] for one in agent.records()] == ["10.1.0.1", "10.1.0.2"]


@in_world
async def test_terminating_pod_is_used_only_while_it_serves_and_none_is_ready(world: World) -> None:
    agent = await world.start()
    others = (
        pod("10.1.0.2", **DRAINING),
        pod("10.1.0.3", ready=False, serving=False, terminating=True),
        pod("10.1.0.4", ready=False, serving=True),
    )
    await world.apply(service(name="web"), endpoint_slice("web", *others))
    assert [*agent.health().values()] == ["warning", "critical", "critical"]
    await world.apply(endpoint_slice("web", pod("10.1.0.1"), part="b"))
    assert [*agent.health().values()] == ["passing", "critical", "critical", "critical"]


@in_world
async def test_terminating_pod_without_a_serving_condition_is_serving(world: World) -> None:
    agent = await world.start()
    terminating = pod("10.1.0.2", ready=False, terminating=True)
    await world.apply(service(name="web"), endpoint_slice("web", terminating))
    assert [*agent.health().values()] == ["warning"]


@in_world
async def test_locality_comes_from_the_endpoint_the_node_and_the_agents_region(
    world: World,
) -> None:
    agent = await world.start(hcl='locality { region = "own" zone = "own-a" }')
    pods = pod("10.1.0.1", node="a", zone="eu-x"), pod("10.1.0.2", node="a"), pod("10.1.0.3")
    await world.apply(service(name="web"), endpoint_slice("web", *pods))
    await world.apply(node("a", region="eu", zone="eu-a"))
    assert [one.locality for one in agent.records()] == [
        Locality("eu", "eu-x"),
        Locality("eu", "eu-a"),
        Locality("own", ""),
    ]


@in_world
async def test_node_port_service_has_the_best_state_of_each_nodes_pods(world: World) -> None:
    agent = await world.start()
    pods = (
        pod("10.1.0.1", node="a"),
        pod("10.1.0.2", node="a", ready=False),
        pod("10.1.0.3", node="b", **DRAINING),
        pod("10.1.0.4", node="unknown"),
    )
    await world.apply(
        node("a", "fd00::a", "10.2.0.1", region="eu", zone="eu-a"),
        node("b", "10.2.0.2"),
        node("c", "10.2.0.3"),
        service(name="web", type="NodePort", ports=TWO_PORTS, port="http"),
        endpoint_slice("web", *pods, ports=POD_PORTS),
    )
    assert agent.health() == {"10.2.0.1": "passing", "10.2.0.2": "critical"}
    first = agent.records()[0]
    assert (first.id, first.port) == ("k8s:east:shop:web:a", 30080)
    assert (first.locality, len(first.tagged_addresses)) == (Locality("eu", "eu-a"), 2)
    await world.delete(node("a"))
    assert agent.health() == {"10.2.0.2": "critical"}


@in_world
async def test_load_balancer_has_the_best_state_of_its_pods(world: World) -> None:
    agent = await world.start()
    ingress = [{"ip": "10.3.0.1"}, {"hostname": "lb.example.test"}, {}]
    await world.apply(service(name="web", type="LoadBalancer", ingress=ingress))
    assert agent.health() == {"10.3.0.1": "critical", "lb.example.test": "critical"}
    assert {one.port for one in agent.records()} == {80}
    pods = pod("10.1.0.1", ready=False), pod("10.1.0.2", **DRAINING)
    await world.apply(endpoint_slice("web", *pods))
    assert {*agent.health().values()} == {"warning"}
    await world.apply(endpoint_slice("web", *pods, pod("10.1.0.3")))
    assert {*agent.health().values()} == {"passing"}


@pytest.mark.parametrize("type", ["NodePort", "LoadBalancer"])
@in_world
async def test_pod_addresses_applies_to_every_type(world: World, type: str) -> None:
    agent = await world.start("k1", "pod_addresses = true")
    await world.apply(service(name="web", type=type), endpoint_slice("web", pod("10.1.0.1")))
    assert [(one.address, one.port) for one in agent.records()] == [("10.1.0.1", 8080)]


@in_world
async def test_underscores_empty_annotations_and_the_most_tags_are_accepted(world: World) -> None:
    tags = ",".join(map(str, range(128)))
    annotated = service(name="my_web", weight="", port=" ", tags=tags)
    await world.apply(annotated, endpoint_slice("web", pod("10.1.0.1")))
    (record,) = (await world.start()).records("my_web")
    assert (record.weight_passing, record.port, len(record.tags)) == (1, 8080, 2 + 128)


@pytest.mark.parametrize("was_ready", [True, False])
@pytest.mark.parametrize("is_balanced", [True, False])
def test_terminating_pod_is_withdrawn_unless_it_had_failed(was_ready, is_balanced) -> None:
    @in_world
    async def scenario(world: World) -> None:
        agent, web = await world.start(), service(name="web")
        if is_balanced:
            web["spec"]["type"] = "LoadBalancer"
            web["status"] = {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}
        await world.apply(web, endpoint_slice("web", pod("10.1.0.1", ready=was_ready)))
        log, expected = agent.catalog.change_log, "withdrawn" if was_ready else "outage"
        for pods in [pod("10.1.0.1", ready=False, serving=False, terminating=True)], []:
            await world.apply(endpoint_slice("web", *pods))
            rows = agent.view.service("web")
            assert classify(rows, log.departure("web", None), log) == expected
        await world.apply(endpoint_slice("web", pod("10.1.0.1")))
        assert [*agent.health().values()] == ["passing"]

    scenario()
