"""`/v1/internal/ui/...`; expected bodies are Consul 1.8's."""

from urllib.parse import quote

import pytest

from svcmesh.catalog.records import CheckRecord, MeshServiceRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from tests.svcmesh.api.catalogs import with_web
from tests.svcmesh.api.client import Client, serving


async def test_service_summary_counts_node_checks_once_per_instance() -> None:
    async with serving(with_web()) as client:
        answer = await client.get("/v1/internal/ui/services")
        assert answer.json == [
            {
                "Name": "web", "Tags": ["x", "y", "z"], "Nodes": ["fx", "fx"], "InstanceCount": 2,
                "HealthyCount": 1,
                "ChecksPassing": 2, "ChecksWarning": 0, "ChecksCritical": 1,
                "ExternalSources": None, "GatewayConfig": {},
            }
        ]  # fmt: skip
        assert answer.index > 0


async def test_service_summary_lists_external_sources_and_proxied_services() -> None:
    agent, owner = with_web(), ExternalNode("fx")
    for id_, source in (("s1", "nomad"), ("s2", "kubernetes"), ("s3", "nomad")):
        agent.change(owner, ServiceRecord(id_, "web", meta={"external-source": source}))
    for id_, service in (("p1", "web"), ("p2", "db")):
        proxy = MeshServiceRecord(id_, "proxy", kind="connect-proxy", stands_for=service)
        agent.change(owner, proxy)
    async with serving(agent) as client:
        proxy, web = (await client.get("/v1/internal/ui/services")).json
        assert (proxy["Kind"], proxy["ProxyFor"]) == ("connect-proxy", ["db", "web"])
        assert web["ExternalSources"] == ["kubernetes", "nomad"]
        assert proxy["ExternalSources"] is None


async def test_service_summary_updates_with_instances_and_node_checks() -> None:
    agent = with_web()
    async with serving(agent) as client:
        owner = ExternalNode("fx")
        for change in (
            CheckRecord(id="c2", name="c2", status="warning"),
            ServiceRecord(id="s2", name="web", tags=("new",)),
        ):
            await client.get("/v1/internal/ui/services")
            agent.change(owner, change)
        (web,) = (await client.get("/v1/internal/ui/services")).json
        assert (web["ChecksWarning"], web["Tags"]) == (2, ["new", "x", "y"])


async def test_nodes_include_services_and_checks() -> None:
    async with serving(with_web()) as client:
        first, second = (await client.get("/v1/internal/ui/nodes")).json
        assert (first["Node"], len(first["Services"]), len(first["Checks"])) == ("fx", 2, 2)
        assert (second["Node"], second["Checks"][0]["CheckID"]) == ("n1", "serfHealth")
        assert (await client.get("/v1/internal/ui/node/FX")).json == first


async def test_an_unknown_node_is_not_found(client: Client) -> None:
    assert (await client.get("/v1/internal/ui/node/none")).status == 404
    assert (await client.get("/v1/internal/ui/node/")).status == 400


@pytest.mark.parametrize(
    ("expression", "names"),
    [
        ("Services.Tags contains z", ["fx"]),
        ("Services is empty", ["n1"]),
        ("Checks.Status == critical", ["fx"]),
        ("Meta is not empty", ["n1"]),
    ],
)
async def test_nodes_can_be_filtered_by_services_and_checks(
    expression: str, names: list[str]
) -> None:
    async with serving(with_web()) as client:
        answer = await client.get(f"/v1/internal/ui/nodes?filter={quote(expression)}")
        assert [node["Node"] for node in answer.json] == names


async def test_service_without_matching_instances_is_omitted() -> None:
    async with serving(with_web()) as client:
        path = "/v1/internal/ui/services?filter="
        (web,) = (await client.get(path + quote("Service.Tags contains z"))).json
        assert (web["Name"], web["InstanceCount"]) == ("web", 1)
        assert (await client.get(path + quote("Service.Tags contains none"))).json == []
