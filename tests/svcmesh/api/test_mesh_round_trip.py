"""Config entries, intentions and CA configurations are read back as they were written."""

import asyncio
import string
from random import Random
from typing import Any
from urllib.parse import quote

import pytest

from svcmesh.services.definitions.services import parse_service_definition
from tests.support.sampling import sampled
from tests.svcmesh.api.client import Client
from tests.svcmesh.api.fakes import FakeAgent

CA = "/v1/connect/ca/configuration"
EXACT = "/v1/connect/intentions/exact"
NAMES = ["web", "api", "Orders", "db.eu", "zeta_1"]
SEEDS = sampled(range(4), quick=1)
WRITES = 25

Json = dict[str, Any]


def text(rng: Random) -> str:
    return "".join(rng.choices(string.printable + "äß世", k=rng.randint(1, 12)))


def some_of(rng: Random, fields: Json) -> Json:
    return {name: value for name, value in fields.items() if rng.random() < 0.5}


def meta(rng: Random) -> Json:
    return some_of(rng, {"Meta": {text(rng): rng.choice(["", text(rng)]) for _ in range(2)}})


def random_entry(rng: Random) -> Json:
    modes = {"Mode": "direct", "MutualTLSMode": "strict", "MeshGateway": {"Mode": "none"}}
    kind = rng.choice(["service-defaults", "proxy-defaults", "service-intentions"])
    entry = {"Kind": kind, "Name": rng.choice(NAMES), **meta(rng)}
    if kind == "service-defaults":
        return entry | some_of(rng, {"Protocol": rng.choice(["tcp", "http", "grpc"]), **modes})
    if kind == "proxy-defaults":
        config = {"protocol": "http", "zero": 0, "ratio": 0.5, text(rng): [{"a": text(rng)}, True]}
        return entry | {"Name": "global", "Config": some_of(rng, config)} | some_of(rng, modes)
    names = rng.sample(NAMES, rng.randint(0, len(NAMES))) + rng.choice([[], ["*"]])
    sources = [
        {"Name": name, "Action": rng.choice(["allow", "deny"]), "Description": text(rng)}
        | {"Precedence": 8 if name == "*" else 9, "Type": "consul"}
        for name in names
    ]
    return entry | {"Sources": sources}


def significant(entry: Json) -> Json:
    indexes = ("CreateIndex", "ModifyIndex")
    return {name: value for name, value in entry.items() if value and name not in indexes}


@pytest.mark.parametrize("seed", SEEDS)
async def test_config_entries_are_read_back(client: Client, seed: int) -> None:
    rng = Random(seed)
    for _ in range(WRITES * 2):
        entry = random_entry(rng)
        assert (await client.put("/v1/config", json=entry)).json is True
        found = (await client.get(f"/v1/config/{entry['Kind']}/{entry['Name']}")).json
        assert significant(found) == significant(entry)
        assert found in (await client.get(f"/v1/config/{entry['Kind']}")).json


@pytest.mark.parametrize("seed", SEEDS)
async def test_intentions_are_read_back(client: Client, seed: int) -> None:
    rng = Random(seed)
    for _ in range(WRITES):
        source, destination = rng.choices([*NAMES, "*"], k=2)
        given = {"Action": rng.choice(["allow", "deny"]), **meta(rng)}
        given |= some_of(rng, {"Description": text(rng)})
        path = f"{EXACT}?source={source}&destination={destination}"
        assert (await client.put(path, json=given)).json is True
        found = (await client.get(path)).json
        written = {name: found[name] for name in ("Action", "Description", "Meta")}
        assert significant(written) == given
        assert (found["SourceName"], found["DestinationName"]) == (source, destination)


@pytest.mark.parametrize("seed", SEEDS)
async def test_ca_configurations_are_read_back(client: Client, seed: int) -> None:
    rng = Random(seed)
    for _ in range(WRITES):
        hours = rng.randint(1, 200)
        fields = {
            "LeafCertTTL": rng.choice([f"{hours}h", f"{hours * 60}m0s", hours * 3600 * 10**9]),
            "IntermediateCertTTL": "8760h",
            "RootCertTTL": f"{rng.randint(9000, 90000)}h",
            "RotationPeriod": "2160h",
            "CSRMaxPerSecond": rng.choice([0, 100, 2.5, "50"]),
            "CSRMaxConcurrent": rng.randint(0, 4),
            "PrivateKeyType": "ec",
            "PrivateKeyBits": rng.choice([256, 384, "256"]),
        }
        config = some_of(rng, fields)
        assert (await client.put(CA, json={"Provider": "consul", "Config": config})).status == 200
        assert (await client.get(CA)).json["Config"] == config


@pytest.mark.slow
async def test_key_type_and_root_lifetime_apply_to_the_next_root(client: Client) -> None:
    body = {"Config": {"PrivateKeyType": "rsa", "RootCertTTL": "17520h"}}
    for _ in range(2):
        assert (await client.put(CA, json=body)).status == 200
    new, _old = (await client.get("/v1/connect/ca/roots")).json["Roots"]
    assert (new["PrivateKeyType"], new["PrivateKeyBits"]) == ("rsa", 2048)
    assert int(new["NotAfter"][:4]) - int(new["NotBefore"][:4]) in (1, 2)
    assert (await client.get("/v1/agent/connect/ca/leaf/web")).status == 200
    assert (await client.put(CA, json={"DistrustOld": True})).status == 200
    assert (await client.get(CA)).json["Config"] == body["Config"]


@pytest.mark.parametrize(
    "config", [{"RootCertTTL": "100h"}, {"PrivateKeyBits": 2048}, {"PrivateKeyType": "dsa"}]
)
async def test_invalid_root_setting_is_named(client: Client, config: Json) -> None:
    answer = await client.put(CA, json={"Config": config})
    assert (answer.status, answer.text.partition(":")[0]) == (500, *config)


async def test_defaults_have_the_empty_blocks_that_terraform_reads(client: Client) -> None:
    await client.put("/v1/config", json={"Kind": "service-defaults", "Name": "web"})
    found = (await client.get("/v1/config/service-defaults/web")).json
    assert [found[name] for name in ("TransparentProxy", "MeshGateway", "Expose")] == [{}] * 3


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("LocalRequestTimeoutMs", 5),
        ("MutualTLSMode", "permissive"),
        ("MeshGateway", {"Mode": "local"}),
    ],
)
async def test_unsupported_field_is_rejected_by_name(
    client: Client, name: str, value: object
) -> None:
    entry = {"Kind": "service-defaults", "Name": "web", name: value}
    answer = await client.put("/v1/config", json=entry)
    assert (answer.status, answer.text.partition(":")[0]) == (400, name)
    assert "not supported" in answer.text


async def test_expose_checks_is_rejected_unless_already_persisted(client: Client) -> None:
    proxy = {"DestinationServiceName": "web", "Expose": {"Checks": True}}
    alone = {"Kind": "connect-proxy", "Name": "side", "Port": 81, "Proxy": proxy}
    nested = {"Name": "web", "Port": 80, "Connect": {"SidecarService": {"Proxy": proxy}}}
    for body in (alone, nested):
        answer = await client.put("/v1/agent/service/register", json=body)
        assert (answer.status, "Proxy.Expose.Checks: not supported" in answer.text) == (400, True)
    assert (await client.get("/v1/agent/services")).json == {}
    assert parse_service_definition(alone, where="saved", strict=False).id == "side"


async def test_delete_with_cas_requires_the_current_index(client: Client) -> None:
    path = "/v1/config/service-intentions/db"
    sources = [{"Name": name, "Action": "allow"} for name in ("web", "api")]
    entry = {"Kind": "service-intentions", "Name": "db", "Sources": sources}
    await client.put("/v1/config", json=entry)
    old = (await client.get(path)).json["ModifyIndex"]
    await client.put("/v1/config", json=entry | {"Sources": sources[:1]})
    for cas in (0, old):
        assert (await client.call("DELETE", f"{path}?cas={cas}")).json is False
    assert (await client.call("DELETE", f"{path}?cas=x")).status == 400
    current = (await client.get(path)).json["ModifyIndex"]
    assert (await client.call("DELETE", f"{path}?cas={current}")).json is True
    assert (await client.get(path)).status == 404


async def test_entry_meta_lasts_as_long_as_the_entry_has_intentions(client: Client) -> None:
    path, sources = "/v1/config/service-intentions/db", [{"Name": "web", "Action": "allow"}]
    entry = {"Kind": "service-intentions", "Name": "db", "Sources": sources, "Meta": {"a": "b"}}
    await client.put("/v1/config", json=entry)
    await client.put(f"{EXACT}?source=api&destination=db", json={"Action": "deny"})
    assert (await client.get(path)).json["Meta"] == {"a": "b"}
    for source in ("web", "api"):
        await client.call("DELETE", f"{EXACT}?source={source}&destination=db")
    assert (await client.get("/v1/config/service-intentions")).json == []


@pytest.mark.parametrize("is_moved", [False, True])
@pytest.mark.parametrize("as_entry", [False, True])
async def test_removing_a_source_fails_a_pending_cas(
    client: Client, as_entry: bool, is_moved: bool
) -> None:
    path, names = "/v1/config/service-intentions/db", ["web", "api", "zeta"]
    sources = [{"Name": name, "Action": "allow"} for name in names]
    entry = {"Kind": "service-intentions", "Name": "db", "Sources": sources}
    for name in names:
        await client.put(f"{EXACT}?source={name}&destination=db", json={"Action": "allow"})
    if as_entry:
        await client.put("/v1/config", json=entry | {"Meta": {"a": "b"}})
    before = (await client.get(path)).json
    if is_moved:
        listed = (await client.get("/v1/connect/intentions")).json
        (id_,) = (one["ID"] for one in listed if one["SourceName"] == "api")
        body = {"SourceName": "api", "DestinationName": "cache", "Action": "allow"}
        assert (await client.put(f"/v1/connect/intentions/{id_}", json=body)).status == 200
        assert (await client.get(f"{EXACT}?source=api&destination=cache")).status == 200
    else:
        await client.call("DELETE", f"{EXACT}?source=api&destination=db")
    assert (await client.put(f"/v1/config?cas={before['ModifyIndex']}", json=entry)).json is False
    after = (await client.get(path)).json
    assert after["ModifyIndex"] > before["ModifyIndex"]
    remaining = [one for one in before["Sources"] if one["Name"] != "api"]
    assert significant(after) == significant(before) | {"Sources": remaining}


async def test_sources_can_be_deleted_concurrently(
    client: Client, agent: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    paths = [f"{EXACT}?source={name}&destination=db" for name in NAMES]
    for path in paths:
        await client.put(path, json={"Action": "allow"})
    delay_commits(agent, monkeypatch)
    answers = await asyncio.gather(*(client.call("DELETE", path) for path in paths))
    assert {answer.status for answer in answers} == {200}
    assert (await client.get("/v1/config/service-intentions")).json == []


async def test_config_entries_can_be_filtered(client: Client) -> None:
    for name, protocol in (("web", "http"), ("db", "tcp")):
        entry = {"Kind": "service-defaults", "Name": name, "Protocol": protocol}
        await client.put("/v1/config", json=entry)
    path = "/v1/config/service-defaults?filter="
    (found,) = (await client.get(path + quote('Protocol == "http"'))).json
    assert found["Name"] == "web"
    assert (await client.get(path + quote('Color == "red"'))).status == 400


async def test_stale_reads_need_no_leader(client: Client, agent: FakeAgent) -> None:
    await client.put(f"{EXACT}?source=web&destination=db", json={"Action": "deny"})
    agent.store.is_leader = False
    for path in ("/v1/config/service-intentions", "/v1/connect/intentions"):
        answer = await client.get(f"{path}?stale")
        assert (len(answer.json), answer.headers["X-Consul-Effective-Consistency"]) == (1, "stale")


def delay_commits(agent: FakeAgent, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make mesh writes take time, as a Raft commit does, so that concurrent ones conflict."""
    assert agent.mesh.store is not None
    change = agent.mesh.store.change

    async def delayed(*arguments: Any) -> bool:
        await asyncio.sleep(0.01)
        return await change(*arguments)

    monkeypatch.setattr(agent.mesh.store, "change", delayed)


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "db", "Protocol": "http"}),
        ("PUT", f"{EXACT}?source=web&destination=db", {"Action": "allow"}),
        ("DELETE", "/v1/config/service-intentions/db", None),
        ("DELETE", f"{EXACT}?source=web&destination=db", None),
    ],
)
async def test_concurrent_writes_of_one_record_all_succeed(
    client: Client,
    agent: FakeAgent,
    monkeypatch: pytest.MonkeyPatch,
    method: str,
    path: str,
    body: object,
) -> None:
    await client.put(f"{EXACT}?source=web&destination=db", json={"Action": "deny"})
    delay_commits(agent, monkeypatch)
    answers = await asyncio.gather(*(client.call(method, path, json=body) for _ in range(5)))
    assert [answer.status for answer in answers] == [200] * 5


async def test_only_one_concurrent_check_and_set_succeeds(
    client: Client, agent: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    delay_commits(agent, monkeypatch)
    entry = {"Kind": "service-defaults", "Name": "db"}
    answers = await asyncio.gather(*(client.put("/v1/config?cas=0", json=entry) for _ in range(3)))
    assert sorted(answer.json for answer in answers) == [False, False, True]
