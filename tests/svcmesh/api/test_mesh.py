"""Service mesh endpoints: certificates, intentions and configuration entries."""

import time

import pytest

from svcmesh.mesh.connection_stats import ConnectionStats
from tests.svcmesh.api.client import Client
from tests.svcmesh.api.fakes import FakeAgent

INTENTIONS = "/v1/connect/intentions"
CONFIG = "/v1/connect/ca/configuration"


async def test_a_service_gets_a_certificate_that_stays_the_same(client: Client) -> None:
    roots = await client.get("/v1/connect/ca/roots")
    leaf = await client.get("/v1/agent/connect/ca/leaf/web")
    domain = roots.json["TrustDomain"]
    assert leaf.json["ServiceURI"] == f"spiffe://{domain}/ns/default/dc/dc1/svc/web"
    assert (await client.get("/v1/agent/connect/ca/leaf/web")).json == leaf.json
    waited = await client.get(f"/v1/agent/connect/ca/leaf/web?index={leaf.index}&wait=10ms")
    assert waited.json["SerialNumber"] == leaf.json["SerialNumber"]


async def test_roots_are_in_pem_only_if_that_is_wanted(client: Client) -> None:
    roots = (await client.get("/v1/connect/ca/roots")).json
    assert (await client.get("/v1/connect/ca/roots?pem=False")).json == roots
    assert (await client.get("/v1/connect/ca/roots?pem=1")).text == roots["Roots"][0]["RootCert"]
    assert (await client.get("/v1/connect/ca/roots?pem=maybe")).status == 400


async def test_another_key_makes_another_root_and_nobody_is_shown_it(client: Client) -> None:
    before = (await client.get("/v1/connect/ca/roots")).json["ActiveRootID"]
    key = (await client.get("/v1/agent/connect/ca/leaf/x")).json["PrivateKeyPEM"]
    body = {"Provider": "consul", "Config": {"PrivateKey": key, "LeafCertTTL": "2h"}}
    assert (await client.put(CONFIG, json=body)).status == 200
    roots = (await client.get("/v1/connect/ca/roots")).json
    assert [one["ID"] == before for one in roots["Roots"]] == [False, True]
    shown = await client.get(CONFIG)
    assert shown.json["Config"]["LeafCertTTL"] == "2h"
    assert "PRIVATE" not in shown.text


async def test_after_a_theft_no_former_root_is_trusted(client: Client) -> None:
    before = (await client.get("/v1/connect/ca/roots")).json["ActiveRootID"]
    assert (await client.put(CONFIG, json={"DistrustOld": True})).status == 200
    (root,) = (await client.get("/v1/connect/ca/roots")).json["Roots"]
    assert root["ID"] != before


@pytest.mark.parametrize(
    ("config", "why"),
    [
        ({"LeafCertTTL": "5m"}, "must be greater"),
        ({"LeafCertTTL": "soon"}, "expected a duration"),
        ({"PrivateKey": "x"}, "no key in PEM"),
        ({"RootCert": "x"}, "its PrivateKey is missing"),
    ],
)
async def test_a_wrong_setting_of_the_authority_is_named(
    client: Client, config: dict[str, str], why: str
) -> None:
    answer = await client.put(CONFIG, json={"Config": config})
    assert answer.status == 500
    assert why in answer.text


async def test_an_intention_decides_and_the_refusal_names_it(client: Client) -> None:
    roots = (await client.get("/v1/connect/ca/roots")).json
    uri = f"spiffe://{roots['TrustDomain']}/ns/default/dc/dc9/svc/web"
    body = {"Target": "db", "ClientCertURI": uri}
    ask = "/v1/agent/connect/authorize"
    assert (await client.call("POST", ask, json=body)).json["Authorized"] is True
    made = {"SourceName": "*", "DestinationName": "db", "Action": "deny"}
    id_ = (await client.call("POST", INTENTIONS, json=made)).json["ID"]
    refused = (await client.call("POST", ask, json=body)).json
    assert refused["Authorized"] is False
    assert id_ in refused["Reason"]
    foreign = {"Target": "db", "ClientCertURI": "spiffe://other.consul/ns/default/dc/dc1/svc/web"}
    answer = (await client.call("POST", ask, json=foreign)).json
    assert "another trust domain" in answer["Reason"]


async def test_intentions_of_a_destination_are_a_config_entry_too(client: Client) -> None:
    entry = {
        "Kind": "service-intentions",
        "Name": "db",
        "Sources": [{"Name": "web", "Action": "allow"}, {"Name": "*", "Action": "deny"}],
    }
    assert (await client.put("/v1/config", json=entry)).json is True
    found = (await client.get(INTENTIONS)).json
    assert [(one["SourceName"], one["Action"]) for one in found] == [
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
        ({"Kind": "service-router", "Name": "web"}, "are not built"),
        ({"Kind": "teapot", "Name": "web"}, "invalid config entry kind"),
        ({"Kind": "service-defaults"}, "needs one"),
        ({"Kind": "service-defaults", "Name": "a", "Protocol": "ftp"}, "Protocol: expected one of"),
        ({"Kind": "service-defaults", "Name": "a", "Mode": "transparent"}, "transparent proxies"),
    ],
)
async def test_an_entry_that_is_not_built_is_refused_by_name(
    client: Client, agent: FakeAgent, entry: dict[str, str], why: str
) -> None:
    answer = await client.put("/v1/config", json=entry)
    assert answer.status == 400
    assert why in answer.text
    assert agent.mesh.known.table.every() == []


async def test_a_sidecar_is_found_in_place_of_its_service_and_goes_with_it(client: Client) -> None:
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


async def test_a_new_intention_can_be_tried_on_the_calls_that_were_seen(
    client: Client, agent: FakeAgent
) -> None:
    agent.mesh.seen.own.note("web", "db", ConnectionStats(3, time.time()))
    (one,) = (await client.get(f"{INTENTIONS}/seen")).json
    assert (one["Source"], one["Destination"], one["Calls"]) == ("web", "db", 3)
    tried = f"{INTENTIONS}/seen?source=*&destination=db&action="
    assert [one["Source"] for one in (await client.get(tried + "deny")).json] == ["web"]
    assert (await client.get(tried + "allow")).json == []
    assert (await client.get(INTENTIONS)).json == []
    why = (await client.get(f"{INTENTIONS}/why?source=web&destination=db")).json
    assert (why["Allowed"], why["Intention"]) == (True, None)


async def test_the_names_in_the_address_count_before_those_in_the_body(client: Client) -> None:
    body = {"SourceName": "other", "Action": "deny"}
    address = f"{INTENTIONS}/exact?source=web&destination=db"
    assert (await client.put(address, json=body)).status == 200
    assert (await client.get(address)).json["SourceName"] == "web"


@pytest.mark.parametrize("field", ["SourceNS", "SourcePartition", "SourcePeer"])
async def test_an_intention_about_another_cluster_or_tenant_is_refused(
    client: Client, field: str
) -> None:
    body = {"SourceName": "web", "DestinationName": "db", "Action": "allow", field: "team-a"}
    answer = await client.call("POST", INTENTIONS, json=body)
    assert answer.status == 400
    assert field in answer.text


async def test_a_caller_of_another_kind_is_not_judged_as_a_service(client: Client) -> None:
    asked = f"{INTENTIONS}/check?source=a&destination=b&source-type="
    assert (await client.get(f"{asked}consul")).json == {"Allowed": True}
    refused = await client.get(f"{asked}vm")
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
    assert [one["Action"] for one in (await client.get(INTENTIONS)).json] == ["allow"]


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
    assert shown == {"Addresses": [*agent.config.grpc_addrs], "Port": agent.config.ports.grpc}
