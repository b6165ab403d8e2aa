"""Service mesh endpoints: certificates, intentions and configuration entries."""

import asyncio
import time

import pytest

from svcmesh.mesh.connection_stats import ConnectionStats
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import FakeAgent, config, member

INTENTIONS = "/v1/connect/intentions"
CONFIG = "/v1/connect/ca/configuration"


async def test_leaf_certificate_is_stable_across_requests(client: Client) -> None:
    roots = await client.get("/v1/connect/ca/roots")
    leaf = await client.get("/v1/agent/connect/ca/leaf/web")
    domain = roots.json["TrustDomain"]
    assert leaf.json["ServiceURI"] == f"spiffe://{domain}/ns/default/dc/dc1/svc/web"
    assert (await client.get("/v1/agent/connect/ca/leaf/web")).json == leaf.json
    waited = await client.get(f"/v1/agent/connect/ca/leaf/web?index={leaf.index}&wait=10ms")
    assert waited.json["SerialNumber"] == leaf.json["SerialNumber"]


async def test_roots_are_pem_only_on_request(client: Client) -> None:
    roots = (await client.get("/v1/connect/ca/roots")).json
    assert (await client.get("/v1/connect/ca/roots?pem=False")).json == roots
    assert (await client.get("/v1/connect/ca/roots?pem=1")).text == roots["Roots"][0]["RootCert"]
    assert (await client.get("/v1/connect/ca/roots?pem=maybe")).status == 400


async def test_new_private_key_rotates_the_root_and_is_never_returned(client: Client) -> None:
    before = (await client.get("/v1/connect/ca/roots")).json["ActiveRootID"]
    key = (await client.get("/v1/agent/connect/ca/leaf/x")).json["PrivateKeyPEM"]
    body = {"Provider": "consul", "Config": {"PrivateKey": key, "LeafCertTTL": "2h"}}
    assert (await client.put(CONFIG, json=body)).status == 200
    roots = (await client.get("/v1/connect/ca/roots")).json
    assert [root["ID"] == before for root in roots["Roots"]] == [False, True]
    shown = await client.get(CONFIG)
    assert shown.json["Config"]["LeafCertTTL"] == "2h"
    assert "PRIVATE" not in shown.text


async def test_distrust_old_removes_previous_roots(client: Client) -> None:
    before = (await client.get("/v1/connect/ca/roots")).json["ActiveRootID"]
    assert (await client.put(CONFIG, json={"DistrustOld": True})).status == 200
    (root,) = (await client.get("/v1/connect/ca/roots")).json["Roots"]
    assert root["ID"] != before


@pytest.mark.parametrize(
    ("config", "why"),
    [
        ({"LeafCertTTL": "5m"}, "must be greater"),
        ({"LeafCertTTL": "soon"}, "expected a duration"),
        ({"PrivateKey": "x"}, "invalid PEM key"),
        ({"RootCert": "x"}, "its PrivateKey is missing"),
    ],
)
async def test_invalid_ca_setting_is_reported(
    client: Client, config: dict[str, str], why: str
) -> None:
    answer = await client.put(CONFIG, json={"Config": config})
    assert answer.status == 500
    assert why in answer.text


async def test_authorize_denial_names_the_deciding_intention(client: Client) -> None:
    roots = (await client.get("/v1/connect/ca/roots")).json
    uri = f"spiffe://{roots['TrustDomain']}/ns/default/dc/dc9/svc/web"
    body = {"Target": "db", "ClientCertURI": uri}
    path = "/v1/agent/connect/authorize"
    assert (await client.call("POST", path, json=body)).json["Authorized"] is True
    intention = {"SourceName": "*", "DestinationName": "db", "Action": "deny"}
    id_ = (await client.call("POST", INTENTIONS, json=intention)).json["ID"]
    denied = (await client.call("POST", path, json=body)).json
    assert denied["Authorized"] is False
    assert id_ in denied["Reason"]
    foreign = {"Target": "db", "ClientCertURI": "spiffe://other.consul/ns/default/dc/dc1/svc/web"}
    answer = (await client.call("POST", path, json=foreign)).json
    assert "different trust domain" in answer["Reason"]


async def test_intention_match_supports_blocking_queries(client: Client) -> None:
    match = f"{INTENTIONS}/match?by=destination&name=db"
    await client.put(f"{INTENTIONS}/exact?source=web&destination=other", json={"Action": "deny"})
    before = await client.get(match)
    assert before.json == {"db": None}
    waiting = asyncio.create_task(client.get(f"{match}&index={before.index}&wait=5m"))
    unchanged = await client.get(f"{match}&index={before.index}&wait=50ms")
    assert (unchanged.index, waiting.done()) == (before.index, False)
    await client.put(f"{INTENTIONS}/exact?source=web&destination=db", json={"Action": "deny"})
    after = await waiting
    assert after.index > before.index
    assert [intention["SourceName"] for intention in after.json["db"]] == ["web"]


@pytest.mark.parametrize("prefix", ["default/", "default/default/"])
async def test_default_partition_and_namespace_are_not_part_of_a_queried_name(
    client: Client, prefix: str
) -> None:
    await client.put(f"{INTENTIONS}/exact?source=web&destination=db", json={"Action": "deny"})
    pair = f"source={prefix}web&destination={prefix}db"
    assert (await client.get(f"{INTENTIONS}/check?{pair}")).json == {"Allowed": False}
    matched = (await client.get(f"{INTENTIONS}/match?by=destination&name={prefix}db")).json
    assert [intention["SourceName"] for intention in matched[f"{prefix}db"]] == ["web"]


async def test_intentions_of_a_destination_are_also_a_config_entry(client: Client) -> None:
    entry = {
        "Kind": "service-intentions",
        "Name": "db",
        "Sources": [{"Name": "web", "Action": "allow"}, {"Name": "*", "Action": "deny"}],
    }
    assert (await client.put("/v1/config", json=entry)).json is True
    found = (await client.get(INTENTIONS)).json
    assert [(intention["SourceName"], intention["Action"]) for intention in found] == [
        ("web", "allow"),
        ("*", "deny"),
    ]
    entry["Sources"] = [{"Name": "web", "Action": "allow"}]
    assert (await client.put("/v1/config", json=entry)).json is True
    (left,) = (await client.get(INTENTIONS)).json
    assert left == found[0]
    assert (await client.put("/v1/config", json=entry | {"Meta": {"by": "me"}})).json is True
    assert (await client.get("/v1/config/service-intentions/db")).json["Meta"] == {"by": "me"}
    assert (await client.call("DELETE", "/v1/config/service-intentions/db")).status == 200
    assert (await client.get(INTENTIONS)).json == []


@pytest.mark.parametrize(
    ("entry", "why"),
    [
        ({"Kind": "service-router", "Name": "web"}, "are not supported"),
        ({"Kind": "teapot", "Name": "web"}, "invalid config entry kind"),
        ({"Kind": "service-defaults"}, "requires a name"),
        ({"Kind": "service-defaults", "Name": "a", "Protocol": "ftp"}, "Protocol: expected one of"),
        ({"Kind": "service-defaults", "Name": "a", "Mode": "transparent"}, "transparent proxies"),
    ],
)
async def test_invalid_or_unsupported_config_entry_is_rejected(
    client: Client, agent: FakeAgent, entry: dict[str, str], why: str
) -> None:
    answer = await client.put("/v1/config", json=entry)
    assert answer.status == 400
    assert why in answer.text
    assert agent.mesh.known.table.every() == []


async def test_sidecar_is_registered_and_deregistered_with_its_service(client: Client) -> None:
    web = {"Name": "web", "Port": 80, "Connect": {"SidecarService": {"Checks": [{"TTL": "1m"}]}}}
    register = "/v1/agent/service/register"
    assert (await client.put(register, json=web)).status == 200
    assert (await client.put(register, json={"Name": "web2", "Port": 81})).status == 200
    own = (await client.get("/v1/agent/services")).json
    assert own["web-sidecar-proxy"]["Port"] == 21000
    assert own["web-sidecar-proxy"]["Proxy"]["DestinationServiceName"] == "web"
    # Registering again without a sidecar keeps the existing sidecar.
    assert (await client.put(register, json={"Name": "web", "Port": 82})).status == 200
    assert "web-sidecar-proxy" in (await client.get("/v1/agent/services")).json
    assert (await client.put("/v1/agent/service/deregister/web")).status == 200
    assert [*(await client.get("/v1/agent/services")).json] == ["web2"]


async def test_proposed_intention_is_evaluated_against_observed_connections(
    client: Client, agent: FakeAgent
) -> None:
    agent.mesh.seen.own.note("web", "db", ConnectionStats(3, time.time()))
    (row,) = (await client.get(f"{INTENTIONS}/seen")).json
    assert (row["Source"], row["Destination"], row["Calls"]) == ("web", "db", 3)
    tried = f"{INTENTIONS}/seen?source=*&destination=db&action="
    assert [row["Source"] for row in (await client.get(tried + "deny")).json] == ["web"]
    assert (await client.get(tried + "allow")).json == []
    assert (await client.get(INTENTIONS)).json == []
    why = (await client.get(f"{INTENTIONS}/why?source=web&destination=db")).json
    assert (why["Allowed"], why["Intention"]) == (True, None)


async def test_query_parameters_override_names_in_the_body(client: Client) -> None:
    body = {"SourceName": "other", "Action": "deny"}
    address = f"{INTENTIONS}/exact?source=web&destination=db"
    assert (await client.put(address, json=body)).status == 200
    assert (await client.get(address)).json["SourceName"] == "web"


@pytest.mark.parametrize("field", ["SourceNS", "SourcePartition", "SourcePeer"])
async def test_intention_with_namespace_partition_or_peer_is_rejected(
    client: Client, field: str
) -> None:
    body = {"SourceName": "web", "DestinationName": "db", "Action": "allow", field: "team-a"}
    answer = await client.call("POST", INTENTIONS, json=body)
    assert answer.status == 400
    assert field in answer.text


async def test_intention_check_rejects_unsupported_source_type(client: Client) -> None:
    path = f"{INTENTIONS}/check?source=a&destination=b&source-type="
    assert (await client.get(f"{path}consul")).json == {"Allowed": True}
    refused = await client.get(f"{path}vm")
    assert (refused.status, refused.text) == (500, 'unsupported SourceType: "vm"')


async def test_denial_applies_to_service_names_in_any_case(
    client: Client, agent: FakeAgent
) -> None:
    denial = {"SourceName": "web", "DestinationName": "orders", "Action": "deny"}
    await client.call("POST", INTENTIONS, json=denial)
    uri = (await client.get("/v1/agent/connect/ca/leaf/Web")).json["ServiceURI"]
    body = {"Target": "Orders", "ClientCertURI": uri}
    verdict = await client.call("POST", "/v1/agent/connect/authorize", json=body)
    assert verdict.json["Authorized"] is False
    agent.mesh.seen.own.note("Web", "Orders", ConnectionStats(3, time.time()))
    why = (await client.get(f"{INTENTIONS}/why?source=web&destination=ORDERS")).json
    assert (why["Allowed"], why["Calls"]) == (False, 3)


async def test_second_spelling_of_an_intention_is_a_duplicate(client: Client) -> None:
    denial = {"SourceName": "web", "DestinationName": "orders", "Action": "deny"}
    await client.call("POST", INTENTIONS, json=denial)
    again = await client.call("POST", INTENTIONS, json=denial | {"DestinationName": "Orders"})
    assert (again.status, again.text.split(":")[0]) == (500, "duplicate intention found")
    sources = [{"Name": "Web", "Action": "allow"}]
    entry = {"Kind": "service-intentions", "Name": "Orders", "Sources": sources}
    await client.put("/v1/config", json=entry)
    assert [intention["Action"] for intention in (await client.get(INTENTIONS)).json] == ["allow"]


async def test_configuration_entry_replaces_another_spelling_of_its_name(client: Client) -> None:
    for name, protocol in (("orders", "tcp"), ("Orders", "http")):
        entry = {"Kind": "service-defaults", "Name": name, "Protocol": protocol}
        await client.put("/v1/config", json=entry)
    (stored,) = (await client.get("/v1/config/service-defaults")).json
    assert (stored["Name"], stored["Protocol"]) == ("Orders", "http")
    await client.call("DELETE", "/v1/config/service-defaults/ORDERS")
    assert (await client.get("/v1/config/service-defaults")).json == []


async def test_service_resolver_error_suggests_prepared_queries(client: Client) -> None:
    answer = await client.put("/v1/config", json={"Kind": "service-resolver", "Name": "db"})
    assert (answer.status, "prepared query" in answer.text) == (400, True)


async def test_grpc_endpoint_returns_the_xds_port(client: Client, agent: FakeAgent) -> None:
    shown = (await client.get("/v1/agent/connect/grpc/web")).json
    assert shown == {
        "Addresses": [*agent.config.grpc_addrs],
        "Port": agent.config.ports.grpc,
        "TLSAddresses": [*agent.config.grpc_tls_addrs],
        "TLSPort": agent.config.ports.grpc_tls,
    }


async def test_self_lists_envoy_versions_only_if_grpc_is_enabled(client: Client) -> None:
    assert "xDS" not in (await client.get("/v1/agent/self")).json
    async with serving(FakeAgent(config=config(**{"grpc-port": 8502}))) as with_grpc:
        assert (await with_grpc.get("/v1/agent/self")).json["xDS"] == {
            "SupportedProxies": {"envoy": ["1.40.2"]},
            "Port": 8502,
            "Ports": {"Plaintext": 8502, "TLS": -1},
        }


async def test_why_lists_the_destinations_nodes_that_reach_no_server(
    client: Client, agent: FakeAgent
) -> None:
    await client.put("/v1/agent/service/register", json={"Name": "db"})
    path, name = f"{INTENTIONS}/why?source=web&destination=db", agent.table[0].name
    assert (await client.get(path)).json["UnreachableNodes"] == []
    agent.table = [member(name, cut_off="silent"), member("other", cut_off="silent")]
    assert (await client.get(path)).json["UnreachableNodes"] == [name]
