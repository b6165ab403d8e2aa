"""Raft and autopilot endpoints. Expected messages were recorded from Consul 1.8.7."""

from urllib.parse import quote

import pytest

from svcmesh.cluster.wan.topology import DcPlace
from svcmesh.store.results import NoLeaderError, StoreError
from tests.svcmesh.api.client import Client
from tests.svcmesh.api.fakes import FakeAgent

CONFIG = "/v1/operator/autopilot/configuration"


async def test_raft_configuration_uses_the_requested_consistency_mode(
    client: Client, agent: FakeAgent
) -> None:
    answer = await client.get("/v1/operator/raft/configuration")
    assert answer.json["Servers"][1] == {
        "ID": "b", "Node": "n-b", "Address": "127.0.0.9:8300", "Leader": False,
        "ProtocolVersion": "3", "Voter": False,
    }  # fmt: skip
    await client.get("/v1/operator/raft/configuration?stale")
    assert agent.store.operator.calls == [
        ("configuration", "default"), ("configuration", "stale"),
    ]  # fmt: skip
    agent.store.operator.failure = NoLeaderError()
    answer = await client.get("/v1/operator/raft/configuration")
    assert (answer.status, answer.text) == (500, "No cluster leader")


@pytest.mark.parametrize(
    ("query", "status", "text"),
    [
        (
            "",
            400,
            "Bad request: Must specify either ?id with the server's ID or ?address with IP:port of "
            "peer to remove",
        ),
        ("?id=x&address=y", 400, "Bad request: Must specify only one of ?id or ?address"),
        ("?id=x", 500, 'id "x" was not found in the Raft configuration'),
    ],
)
async def test_invalid_peer_removal_returns_an_error(
    client: Client, agent: FakeAgent, query: str, status: int, text: str
) -> None:
    agent.store.operator.failure = StoreError('id "x" was not found in the Raft configuration')
    answer = await client.call("DELETE", f"/v1/operator/raft/peer{query}")
    assert (answer.status, answer.text) == (status, text)


async def test_remove_peer_and_transfer_leadership(client: Client, agent: FakeAgent) -> None:
    path = "/v1/operator/raft/peer?address=127.0.0.9:8300"
    assert (await client.call("DELETE", path)).status == 200
    assert agent.store.operator.calls == [("remove", "address", "127.0.0.9:8300")]
    answer = await client.put("/v1/operator/raft/transfer-leader?id=a")
    assert answer.json == {"Success": True}
    answer = await client.put("/v1/operator/raft/transfer-leader?id=b")
    assert answer.json == {"Success": False}


async def test_unhealthy_server_makes_health_429_but_state_200(client: Client) -> None:
    answer = await client.get("/v1/operator/autopilot/health")
    assert answer.status == 429
    unhealthy = answer.json["Servers"][1]
    assert (unhealthy["Healthy"], unhealthy["LastContact"], unhealthy["Leader"]) == (
        False,
        "1.5s",
        False,
    )
    answer = await client.get("/v1/operator/autopilot/state")
    assert (answer.status, answer.json["Healthy"]) == (200, False)
    assert answer.json["Voters"] == ["a"]
    assert answer.json["Servers"]["b"]["Status"] == "non-voter"


async def test_omitted_autopilot_settings_get_their_defaults(client: Client) -> None:
    body = {"minquorum": 2, "LastContactThreshold": 5_000_000, "RedundancyZoneTag": "z"}
    assert (await client.put(CONFIG, body)).json is True
    settings = (await client.get(CONFIG)).json
    assert {name: value for name, value in settings.items() if "Index" not in name} == {
        "CleanupDeadServers": True, "LastContactThreshold": "5ms", "MaxTrailingLogs": 250,
        "MinQuorum": 2, "ServerStabilizationTime": "10s", "RedundancyZoneTag": "z",
        "DisableUpgradeMigration": False, "UpgradeVersionTag": "",
    }  # fmt: skip
    index = settings["ModifyIndex"]
    assert (await client.put(f"{CONFIG}?cas={index + 1}", {})).json is False
    assert (await client.put(f"{CONFIG}?cas={index}", {})).json is True


async def test_autopilot_settings_can_be_set_to_zero(client: Client) -> None:
    body = {"CleanupDeadServers": False, "MaxTrailingLogs": 0, "ServerStabilizationTime": "0s"}
    assert (await client.put(CONFIG, body)).json is True
    assert body.items() <= (await client.get(CONFIG)).json.items()


@pytest.mark.parametrize(
    "body",
    [
        {"Bogus": 1}, {"CleanupDeadServers": 1}, {"MaxTrailingLogs": -1}, {"MaxTrailingLogs": "3"},
        {"LastContactThreshold": "x"}, {"LastContactThreshold": True}, [],
    ],
)  # fmt: skip
async def test_invalid_autopilot_configuration_is_rejected(client: Client, body: object) -> None:
    assert (await client.put(CONFIG, body)).status == 400


@pytest.mark.parametrize("cas", ["x", "-1", "\u00b2", "18446744073709551616", "9" * 5000])
async def test_invalid_cas_index_is_rejected(client: Client, cas: str) -> None:
    answer = await client.put(f"{CONFIG}?cas={quote(cas)}", {})
    assert answer.status == 400
    assert "Error parsing cas value: strconv.ParseUint" in answer.text


async def test_settings_that_were_read_can_be_written_back(client: Client) -> None:
    settings = (await client.get(CONFIG)).json
    assert "ModifyIndex" in settings
    settings["MaxTrailingLogs"] = 77
    path = f"{CONFIG}?cas={settings['ModifyIndex']}"
    assert (await client.put(path, json=settings)).json is True
    assert (await client.get(CONFIG)).json["MaxTrailingLogs"] == 77


@pytest.mark.parametrize("duration", [1, -1, 1.5, 1_099_511_627_776, "1ns", "-1s"])
async def test_every_accepted_duration_can_be_read_back(client: Client, duration: object) -> None:
    assert (await client.put(CONFIG, json={"LastContactThreshold": duration})).json is True
    assert (await client.get(CONFIG)).status == 200


@pytest.mark.parametrize(
    "path", ["/v1/operator/autopilot/health", "/v1/status/leader", "/v1/status/peers"]
)
@pytest.mark.parametrize("query", ["index=x", "stale&consistent", "consistent&max_stale=1s"])
async def test_invalid_read_options_are_rejected(client: Client, path: str, query: str) -> None:
    assert (await client.get(f"{path}?{query}")).status == 400


async def test_raft_recovery_is_not_forwarded_to_another_datacenter(
    client: Client, agent: FakeAgent
) -> None:
    agent.wan.found = [DcPlace("dc1", ()), DcPlace("other", ())]
    assert (await client.put("/v1/operator/raft/recover?dc=other")).status == 501
    assert agent.store.operator.calls == []
