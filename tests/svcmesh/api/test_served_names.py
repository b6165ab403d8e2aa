"""A write requires permission for every name under which its result is served."""

from pathlib import Path

import pytest

from dnsserver.names import CONNECT
from svcmesh.catalog.records import PROXY_KIND, MeshServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode
from svcmesh.integrations.eureka.instances import Instance, Port
from svcmesh.integrations.eureka.registry import InstanceRegistry
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as, external
from tests.svcmesh.api.client import serving
from tests.svcmesh.integrations.eureka.story import play

TOKENS = {"web": "service:w:web*", "both": "service:w:web* service:w:db"}
PROXY = {"ID": "p", "Kind": PROXY_KIND, "Port": 1, "Proxy": {"DestinationServiceName": "db"}}
REGISTER = "/v1/agent/service/register"
ON_NODE = {"Node": "x", "Address": "10.0.0.1", "SkipNodeUpdate": True}
EXTERNAL = {**ON_NODE, "Service": {"Service": "web", **PROXY}}
CHECK = {"CheckID": "c", "Name": "c", "ServiceID": "p"}


def txn(kind: str, verb: str, record: dict[str, object]) -> list[object]:
    if kind == "Check":
        return [{kind: {"Verb": verb, kind: {"Node": "x", **record}}}]
    return [{kind: {"Verb": verb, "Node": "x", kind: record}}]


async def assert_requires_db(path: str, body: object, *, has_proxies: bool) -> None:
    agent = agent_with_acls(Tokens(TOKENS))
    async with serving(agent) as client:
        external(agent, "x")
        if has_proxies:
            local = {"Name": "web", **PROXY, "Check": {"CheckID": "c", "TTL": "9m"}}
            for route, proxy in (
                (REGISTER, local),
                ("/v1/catalog/register", {**EXTERNAL, "Check": CHECK}),
            ):
                assert (await call_as(client, "both", "PUT", route, proxy)).status == 200
        denied = await call_as(client, "web", "PUT", path, body)
        assert denied.status == (409 if path == "/v1/txn" else 403)
        assert (await call_as(client, "both", "PUT", path, body)).status == 200


@pytest.mark.parametrize(
    ("path", "body"),
    [
        (REGISTER, {"Name": "web", **PROXY}),
        (REGISTER, {"Name": "web", "Connect": {"SidecarService": {"Proxy": PROXY["Proxy"]}}}),
        ("/v1/catalog/register", EXTERNAL),
        ("/v1/txn", txn("Service", "set", {"Service": "web", **PROXY})),
    ],
)
async def test_new_proxy_requires_write_access_to_its_destination(path: str, body: object) -> None:
    await assert_requires_db(path, body, has_proxies=False)


@pytest.mark.parametrize(
    ("path", "body"),
    [
        (REGISTER, {"ID": "p", "Name": "web"}),
        ("/v1/agent/service/deregister/p", None),
        ("/v1/agent/service/maintenance/p?enable=true", None),
        ("/v1/agent/check/register", {"Name": "d", "TTL": "9m", "ServiceID": "p"}),
        ("/v1/agent/check/pass/c", None),
        ("/v1/agent/check/deregister/c", None),
        ("/v1/catalog/register", {**ON_NODE, "Service": {"ID": "p", "Service": "web"}}),
        ("/v1/catalog/register", {**ON_NODE, "Check": CHECK}),
        ("/v1/catalog/deregister", {"Node": "x", "ServiceID": "p"}),
        ("/v1/catalog/deregister", {"Node": "x", "CheckID": "c"}),
        ("/v1/txn", txn("Service", "delete", {"ID": "p", "Service": "web"})),
        ("/v1/txn", txn("Check", "set", CHECK)),
    ],
)
async def test_change_to_a_proxy_requires_write_access_to_its_destination(
    path: str, body: object
) -> None:
    await assert_requires_db(path, body, has_proxies=True)


async def test_remote_maintenance_of_a_proxy_requires_write_access_to_its_destination() -> None:
    agent = agent_with_acls(Tokens(TOKENS))
    async with serving(agent) as client:
        external(agent, "x")
        proxy = MeshServiceRecord(id="p", name="web", kind=PROXY_KIND, stands_for="db", proxy="{}")
        agent.change(ExternalNode("x"), proxy)
        path = "/v1/node/maintenance/x?enable=true&service=p"
        assert (await call_as(client, "web", "PUT", path)).status == 403


async def test_name_of_the_proxy_index_requires_write_access_to_the_service() -> None:
    async with serving(agent_with_acls(Tokens({"a": "service:w:* service:-:db"}))) as client:
        body = {"ID": "p", "Name": CONNECT.upper() + "db"}
        assert (await call_as(client, "a", "PUT", REGISTER, body)).status == 403


@pytest.mark.parametrize(
    ("rules", "status"),
    [("query:w:geo*", 200), ("query:w:geo", 403), ("query:w:* query:-:GEO-db", 403)],
)
async def test_query_template_requires_write_access_to_every_name_it_matches(
    rules: str, status: int
) -> None:
    async with serving(agent_with_acls(Tokens({"a": rules}))) as client:
        query = {"Name": "geo", "Service": {"Service": "web"}}
        body = {**query, "Template": {"Type": "name_prefix_match"}}
        assert (await call_as(client, "a", "POST", "/v1/query", body)).status == status


def test_eureka_instance_requires_write_access_to_the_holder_of_its_id(tmp_path: Path) -> None:
    async def story(registry: InstanceRegistry, *_: object) -> None:
        instance = Instance(id="1", host="h", address="10.0.0.1", port=Port(80, True))
        await registry.register("WEB:ADMIN", instance)
        colliding = "WEB", "ADMIN:1"
        assert [need.name for need in registry.write_permissions(colliding)] == ["web", "web:admin"]
        assert not await registry.renew(colliding, 0)

    play(tmp_path, story)
