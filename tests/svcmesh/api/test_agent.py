"""`/v1/agent/...`: the agent, its members and its services."""

from datetime import UTC, datetime
from urllib.parse import quote

import pytest

from gossip.serf.events import MemberStatus
from svcmesh.catalog.records import TaggedAddress
from svcmesh.cluster.wan.topology import DcPlace
from svcmesh.config.reloading import DefinitionChanges, Reload, SettingChange
from svcmesh.config.settings.agent import BY_PATH
from svcmesh.errors import ConfigError, NameReservedError, StorageError
from svcmesh.net.rpc import Callers
from svcmesh.revision import build_date, revision
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import NODE_ID, FakeAgent, FakePool, config, member


async def test_self_describes_config_member_and_statistics() -> None:
    async def scenario(client: Client, _: FakeAgent) -> None:
        answer = (await client.get("/v1/agent/self")).json
        assert answer["Config"] == {
            "Datacenter": "dc1",
            "PrimaryDatacenter": "dc1",
            "BuildDate": build_date(),
            "NodeName": "n1",
            "NodeID": NODE_ID,
            "Revision": revision(),
            "Server": True,
            "Version": "1.17.0+svcmesh.9.9.9",
        }
        assert answer["Coord"] is None
        assert answer["Meta"] == {"consul-network-segment": ""}
        assert answer["Member"] == {
            "Name": "n1",
            "Addr": "127.0.0.9",
            "Port": 8301,
            "Tags": {"role": "consul", "port": "8300"},
            "Status": 1,
            "ProtocolMin": 1,
            "ProtocolMax": 5,
            "ProtocolCur": 2,
            "DelegateMin": 2,
            "DelegateMax": 5,
            "DelegateCur": 4,
        }
        stats = answer["Stats"]
        assert stats["agent"]["services"] == "1"
        assert stats["consul"] == {
            "acl": "disabled",
            "known_datacenters": "1",
            "leader": "true",
            "leader_addr": "127.0.0.9:8300",
            "server": "true",
        }
        assert stats["serf_lan"] == {
            "encrypted": "false",
            "event_queue": "0",
            "failed": "1",
            "health_score": "0",
            "left": "0",
            "members": "2",
        }
        assert stats["catalog"]["applied"] == "7"
        assert stats["dns"] == {"udp_queries": "8"}
        assert stats["gossip"] == {"dropped.checksum": "9"}
        assert stats["rpc"] == {
            "refused.expired": "1",
            "connections": "0",
            "connections_plain": "0",
        }
        assert stats["build"]["version"] == "9.9.9"

    agent = FakeAgent(
        config=config(server=True),
        table=[member("n1", role="consul", port="8300"), member("n2", MemberStatus.FAILED)],
    )
    agent.store.lead("127.0.0.9")
    async with serving(agent) as client:
        await client.put("/v1/agent/service/register", {"Name": "web"})
        await scenario(client, agent)


async def test_self_hides_the_gossip_key() -> None:
    key = "AAAAAAAAAAAAAAAAAAAAAA=="
    async with serving(FakeAgent(config=config(encrypt=key))) as client:
        answer = await client.get("/v1/agent/self")
        assert answer.json["DebugConfig"]["EncryptKey"] == "hidden"
        assert b"AAAAAAAA" not in answer.body


async def test_debug_config_uses_go_duration_format(client: Client) -> None:
    shown = (await client.get("/v1/agent/self")).json["DebugConfig"]
    assert shown["ReconnectTimeoutLAN"] == "72h0m0s"
    assert shown["RetryJoinIntervalLAN"] == "30s"
    assert shown["DNSNodeTTL"] == "0s"
    assert (shown["DefaultQueryTime"], shown["MaxQueryTime"]) == ("5m0s", "10m0s")
    assert shown["SessionTTLMin"] == "10s"
    assert shown["GRPCTLSPort"] == -1
    # Consul's CLI needs the first field, and Nomad needs the others.
    assert (shown["EnableDebug"], shown["GRPCPort"], shown["ConnectEnabled"]) == (
        False,
        -1,
        False,
    )


async def test_members_are_listed_by_name_with_their_status() -> None:
    table = [
        member("n4", MemberStatus.LEAVING),
        member("n1"),
        member("n3", MemberStatus.LEFT),
        member("n2", MemberStatus.FAILED),
    ]
    async with serving(FakeAgent(table=table)) as client:
        table = (await client.get("/v1/agent/members?segment=_all")).json
        assert [(row["Name"], row["Status"]) for row in table] == [
            ("n1", 1),
            ("n2", 4),
            ("n3", 3),
            ("n4", 2),
        ]


async def test_members_can_be_filtered() -> None:
    table = [member("n1", role="consul"), member("n2", MemberStatus.FAILED, role="consul")]
    async with serving(FakeAgent(table=[*table, member("n3")])) as client:

        async def found(expression: str) -> object:
            answer = await client.get(f"/v1/agent/members?filter={quote(expression)}")
            return [row["Name"] for row in answer.json] if answer.status == 200 else answer.text

        assert await found('Tags.role == "consul" and Status == 1') == ["n1"]
        assert await found('Name matches "^n[23]$" and "role" in Tags') == ["n2"]
        assert "Selector" in str(await found("Node == n1"))


async def test_invalid_utf8_in_member_is_shown_with_replacement_characters() -> None:
    async with serving(FakeAgent(table=[member("a\udcff", k="\udcfe")])) as client:
        (row,) = (await client.get("/v1/agent/members")).json
        assert (row["Name"], row["Tags"]) == ("a\ufffd", {"k": "\ufffd"})


async def test_the_wan_pool_is_listed_by_name(client: Client, agent: FakeAgent) -> None:
    assert (await client.get("/v1/agent/members?wan=1")).json == []
    agent.wan.table = [member("n2.dc2"), member("n1.dc1")]
    listed = (await client.get("/v1/agent/members?wan=1")).json
    assert [row["Name"] for row in listed] == ["n1.dc1", "n2.dc2"]


async def test_self_reports_separate_wan_pool_statistics(client: Client, agent: FakeAgent) -> None:
    assert "serf_wan" not in (await client.get("/v1/agent/self")).json["Stats"]
    agent.wan.pool = FakePool()
    agent.wan.table = [member("n1.dc1"), member("n2.dc2", MemberStatus.FAILED)]
    agent.wan.found = [DcPlace("dc1", ()), DcPlace("dc2", ())]
    stats = (await client.get("/v1/agent/self")).json["Stats"]
    assert stats["consul"]["known_datacenters"] == "2"
    assert stats["serf_wan"] == {
        "encrypted": "false",
        "failed": "1",
        "health_score": "0",
        "left": "0",
        "members": "2",
    }


async def test_joining_over_the_wan_needs_a_server(client: Client, agent: FakeAgent) -> None:
    answer = await client.put("/v1/agent/join/10.2.0.1?wan=1")
    assert (answer.status, answer.text) == (500, "Must be a server to join WAN cluster")
    agent.wan.pool = FakePool()
    assert (await client.put("/v1/agent/join/10.2.0.1?wan=1")).status == 200
    assert (agent.wan.joined, agent.joined) == (["10.2.0.1"], [])


async def test_network_segments_are_rejected(client: Client) -> None:
    answer = await client.get("/v1/agent/members?segment=x")
    assert (answer.status, answer.text) == (500, "Network segments are not supported")


async def test_a_registered_service_is_echoed_with_its_defaults(client: Client) -> None:
    answer = await client.put("/v1/agent/service/register", {"Name": "web"})
    assert (answer.status, answer.body) == (200, b"")
    assert (await client.get("/v1/agent/services")).json == {
        "web": {
            "ID": "web",
            "Service": "web",
            "Tags": [],
            "Meta": {},
            "Port": 0,
            "Address": "",
            "Weights": {"Passing": 1, "Warning": 1},
            "EnableTagOverride": False,
            "Datacenter": "dc1",
        }
    }


async def test_service_list_reflects_every_change(client: Client) -> None:
    for port in range(3):
        await client.put("/v1/agent/service/register", {"Name": "web", "Port": port})
        for path in ("/v1/agent/services", "/v1/agent/services?pretty"):
            assert (await client.get(path)).json["web"]["Port"] == port
    await client.put("/v1/agent/service/deregister/web")
    assert (await client.get("/v1/agent/services")).json == {}


async def test_a_full_definition_is_echoed_with_addresses_by_family(
    client: Client, agent: FakeAgent
) -> None:
    body = {
        "id": "web-1",
        "name": "web",
        "tags": ["a"],
        "address": "10.0.0.9",
        "port": 80,
        "meta": {"v": "1"},
        "weights": {"passing": 10, "warning": 2},
        "enable_tag_override": True,
        "tagged_addresses": {"wan": {"address": "198.51.100.7", "port": 81}},
    }
    await client.put("/v1/agent/service/register", body)
    own = {"Address": "10.0.0.9", "Port": 80}
    answer = await client.get("/v1/agent/service/web-1")
    assert answer.json == {
        "ID": "web-1",
        "Service": "web",
        "Tags": ["a"],
        "Meta": {"v": "1"},
        "Port": 80,
        "Address": "10.0.0.9",
        "TaggedAddresses": {
            "wan": {"Address": "198.51.100.7", "Port": 81},
            "lan_ipv4": own,
            "wan_ipv4": own,
        },
        "Weights": {"Passing": 10, "Warning": 2},
        "EnableTagOverride": True,
        "Datacenter": "dc1",
        "ContentHash": answer.headers["X-Consul-ContentHash"],
    }
    tagged = agent.local.running.services["web-1"].record.tagged_addresses
    assert tagged == {"wan": TaggedAddress("198.51.100.7", 81)}


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"", "Request decode failed: EOF"),
        (b'{"Port":1}', "Missing service name"),
        (b'{"Name":"x","Foo":1}', 'Request decode failed: json: unknown field "Foo"'),
        (
            b'{"Name":"x","Weights":{"Passing":-1,"Warning":1}}',
            "Invalid Weights: Passing must be greater than 0",
        ),
        (b'{"Name":"x","Check":{"Name":"y"}}', "Invalid check: TTL must be > 0 for TTL checks"),
    ],
)
async def test_invalid_service_definition_is_rejected(
    client: Client, agent: FakeAgent, body: bytes, text: str
) -> None:
    answer = await client.put("/v1/agent/service/register", data=body)
    assert (answer.status, answer.text) == (400, text)
    assert agent.local.running.services == {}


async def test_non_json_body_is_rejected(client: Client) -> None:
    answer = await client.put("/v1/agent/service/register", data=b"nope")
    assert answer.status == 400
    assert answer.text.startswith("Request decode failed: ")


async def test_oversized_body_is_rejected(client: Client) -> None:
    answer = await client.put("/v1/agent/service/register", data=b" " * (512 * 1024 + 1))
    assert (answer.status, answer.text) == (
        413,
        "Request body(524289 bytes) too large, max size: 524288 bytes",
    )


@pytest.mark.parametrize(
    ("failure", "text"),
    [
        (NameReservedError("n1", "other"), 'node name "n1" is reserved by node other'),
        (StorageError("disk full"), "disk full"),
    ],
)
async def test_failed_registration_is_a_server_error(
    client: Client, agent: FakeAgent, failure: Exception, text: str
) -> None:
    agent.failure = failure
    answer = await client.put("/v1/agent/service/register", {"Name": "web"})
    assert (answer.status, answer.text) == (500, text)


@pytest.mark.parametrize(("service_id", "path"), [("web", "web"), ("a/b c", "a%2Fb%20c")])
async def test_a_service_is_deregistered_by_id(
    client: Client, agent: FakeAgent, service_id: str, path: str
) -> None:
    await client.put("/v1/agent/service/register", {"Name": "web", "ID": service_id})
    assert (await client.get(f"/v1/agent/service/{path}")).json["ID"] == service_id
    for _ in range(2):
        answer = await client.put(f"/v1/agent/service/deregister/{path}")
        assert (answer.status, answer.body) == (200, b"")
    assert agent.local.running.services == {}


@pytest.mark.parametrize("kind", ["service", "check"])
async def test_deregistration_that_removes_nothing_is_logged_once(
    client: Client, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    await client.put("/v1/agent/service/register", {"Name": "web"})
    await client.put("/v1/agent/check/register", {"Name": "web", "TTL": "1m"})
    warning_counts = []
    for _ in range(3):
        assert (await client.put(f"/v1/agent/{kind}/deregister/web")).status == 200
        warning_counts.append(caplog.text.count(f"has no {kind} with the ID 'web'"))
    assert warning_counts == [0, 1, 1]


async def test_deregistering_without_an_id_is_a_server_error(client: Client) -> None:
    answer = await client.put("/v1/agent/service/deregister/")
    assert (answer.status, answer.text) == (500, "ServiceID missing")


async def test_an_unknown_service_is_not_found(client: Client) -> None:
    answer = await client.get("/v1/agent/service/nope")
    assert (answer.status, answer.text) == (404, "unknown service ID: nope")


async def test_services_can_be_filtered(client: Client) -> None:
    for name in ("web", "db"):
        await client.put("/v1/agent/service/register", {"Name": name, "Tags": [name]})
    assert list((await client.get("/v1/agent/services?filter=web+in+Tags")).json) == ["web"]
    assert (await client.get("/v1/agent/services?filter=Nope==1")).status == 500


async def test_join_accepts_address_with_or_without_port(client: Client, agent: FakeAgent) -> None:
    for address in ("10.0.0.1", "10.0.0.1:8301", "[::1]:8301"):
        assert (await client.put(f"/v1/agent/join/{address}")).status == 200
    assert agent.joined == ["10.0.0.1", "10.0.0.1:8301", "[::1]:8301"]


async def test_failed_join_reports_the_reason(client: Client) -> None:
    answer = await client.put("/v1/agent/join/down")
    assert (answer.status, answer.text) == (
        500,
        "1 error occurred:\n\t* Failed to join down: refused\n\n",
    )
    assert (await client.put("/v1/agent/join/")).status == 500


async def test_leave_responds_after_leaving(client: Client, agent: FakeAgent) -> None:
    answer = await client.put("/v1/agent/leave")
    assert (answer.status, answer.body, agent.has_left) == (200, b"", True)


async def test_reloading_reports_a_broken_configuration(client: Client, agent: FakeAgent) -> None:
    answer = await client.put("/v1/agent/reload")
    assert (answer.status, answer.body) == (200, b""), "as in Consul"
    agent.reloading.failure = ConfigError("broken")
    answer = await client.put("/v1/agent/reload")
    assert (answer.status, answer.text, agent.reloading.reloads) == (500, "broken", 1)


async def test_reload_report_lists_applied_and_pending_changes(
    client: Client, agent: FakeAgent
) -> None:
    level, port = BY_PATH["log_level"], BY_PATH["ports.http"]
    agent.reloading.found = Reload(
        config(),
        applied=(SettingChange(level, "INFO", "DEBUG"),),
        needs_restart=(SettingChange(port, "8500", "8501"),),
        services=DefinitionChanges(added=("web",), removed=("db",)),
    )
    answer = await client.put("/v1/agent/reload?report=1")
    assert answer.json == {
        "Applied": ["log_level: INFO -> DEBUG", "service web: added", "service db: removed"],
        "NeedsRestart": ["ports.http: 8500 -> 8501"],
        "Warnings": [],
    }


async def test_stats_report_plaintext_rpc_clients_and_certificate_expiry(
    client: Client, agent: FakeAgent
) -> None:
    agent.calls.found = Callers(5, ("10.0.0.2", "10.0.0.3", "10.0.0.3"))
    agent.calls.certificate_expires_utc = datetime(2027, 1, 2, 3, 4, 5, tzinfo=UTC)
    stats = (await client.get("/v1/agent/self")).json["Stats"]["rpc"]
    assert (stats["connections"], stats["connections_plain"]) == ("5", "3")
    assert stats["plain_from"] == "10.0.0.3, 10.0.0.2"
    assert stats["certificate_expires"] == "2027-01-02T03:04:05Z"
