"""Endpoints, parameters and headers that Consul added after 1.8."""

import asyncio

import pytest

from tests.svcmesh.api.client import Client

REGISTER = "/v1/agent/service/register"
UPSTREAMS = [{"DestinationName": "db", "LocalBindPort": 5432}]
SIDECAR = {"Checks": [{"TTL": "1m"}], "Proxy": {"Config": {"own": 1}, "Upstreams": UPSTREAMS}}
WEB = {"Name": "web", "Port": 80, "Connect": {"SidecarService": SIDECAR}}


async def set_protocol(client: Client, service: str, protocol: str) -> None:
    entry = {"Kind": "service-defaults", "Name": service, "Protocol": protocol}
    await client.put("/v1/config", json=entry)


async def test_version_matches_that_of_self(client: Client) -> None:
    config = (await client.get("/v1/agent/self")).json["Config"]
    found = (await client.get("/v1/agent/version")).json
    assert (found["HumanVersion"], found["SHA"]) == (config["Version"], config["Revision"])


@pytest.mark.parametrize("query", ["", "?global"])
async def test_usage_does_not_bill_proxies(client: Client, query: str) -> None:
    await client.put(REGISTER, json=WEB)
    await client.put(REGISTER, json={"ID": "2", "Name": "web", "Connect": {"Native": True}})
    answer = await client.get(f"/v1/operator/usage{query}")
    usage = answer.json["Usage"]["dc1"]
    mesh = usage.pop("ConnectServiceInstances")
    assert usage == {
        "Nodes": 1,
        "Services": 2,
        "ServiceInstances": 3,
        "BillableServiceInstances": 2,
    }
    assert (mesh["connect-native"], mesh["connect-proxy"], mesh["mesh-gateway"]) == (1, 1, 0)
    assert answer.json["Index"] == answer.index


async def test_there_are_no_peerings_and_none_can_be_created(client: Client) -> None:
    for path in ("/v1/peerings", "/v1/exported-services", "/v1/peerings?index=1&wait=10ms"):
        answer = await client.get(path)
        assert (answer.json, answer.index) == ([], 1)
    assert (await client.get("/v1/peering/east")).status == 404
    assert (await client.call("POST", "/v1/peering/token", json={})).status == 501
    assert (await client.call("DELETE", "/v1/peering/east")).status == 501


async def test_unknown_path_has_the_text_that_terraform_looks_for(client: Client) -> None:
    answer = await client.get("/v1/namespaces")
    assert (answer.status, answer.text.partition(":")[0]) == (404, "Invalid URL path")
    assert answer.headers["X-Consul-Default-ACL-Policy"] == "allow"
    assert "X-Consul-Query-Backend" not in answer.headers


async def test_response_with_an_index_names_its_backend(client: Client) -> None:
    answer = await client.get("/v1/catalog/nodes")
    assert answer.headers["X-Consul-Query-Backend"] == "blocking-query"


async def test_registration_takes_precedence_over_merged_config_entries(client: Client) -> None:
    await client.put(REGISTER, json=WEB)
    config = {"protocol": "grpc", "own": 0, "central": 2}
    await client.put("/v1/config", json={"Kind": "proxy-defaults", "Config": config})
    await set_protocol(client, "web", "http")
    (row,) = (await client.get("/v1/health/connect/web?merge-central-config")).json
    proxy = row["Service"]["Proxy"]
    assert proxy["Config"] == {"protocol": "http", "own": 1, "central": 2}
    assert proxy["Upstreams"][0]["Config"] == {"protocol": "grpc"}
    (row,) = (await client.get("/v1/health/connect/web")).json
    assert row["Service"]["Proxy"]["Config"] == {"own": 1}


async def test_merged_blocking_query_returns_when_a_config_entry_changes(client: Client) -> None:
    await client.put(REGISTER, json=WEB)
    path = "/v1/health/connect/web?merge-central-config"
    index = (await client.get(path)).index
    waiting = asyncio.ensure_future(client.get(f"{path}&index={index}&wait=30s"))
    await asyncio.sleep(0.05)
    await set_protocol(client, "web", "http2")
    answer = await waiting
    assert answer.index > index
    assert answer.json[0]["Service"]["Proxy"]["Config"]["protocol"] == "http2"


async def test_sameness_group_is_rejected_under_the_name_that_go_clients_send(
    client: Client,
) -> None:
    answer = await client.get("/v1/health/service/web?sameness-group=east")
    assert (answer.status, "sameness-group" in answer.text) == (400, True)


async def test_openmetrics_client_gets_the_prometheus_format(client: Client) -> None:
    accept = {"Accept": "application/openmetrics-text; version=1.0.0"}
    assert "# TYPE" in (await client.get("/v1/agent/metrics", **accept)).text


async def test_catalog_reads_merge_config_entries(client: Client) -> None:
    await client.put(REGISTER, json=WEB)
    await set_protocol(client, "web", "http")
    for path in ("connect/web", "service/web-sidecar-proxy"):
        (row,) = (await client.get(f"/v1/catalog/{path}?merge-central-config")).json
        assert row["ServiceProxy"]["Config"]["protocol"] == "http"
    node = (await client.get("/v1/catalog/node-services/n1?merge-central-config")).json
    configs = [service["Proxy"].get("Config") for service in node["Services"]]
    assert configs == [None, {"protocol": "http", "own": 1}]
    missing = await client.get("/v1/catalog/node-services/gone?merge-central-config")
    assert missing.json["Services"] is None
