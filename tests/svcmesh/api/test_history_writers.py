"""The history has prepared queries, and names the agent that wrote a record without an owner."""

import pytest

from cli.commands.changes import report_lines
from svcmesh.catalog.history.change_log import DETAILED, Change, ChangeKind
from tests.support.builders import new_change_log
from tests.svcmesh.agent.acl_server import ROOT, acl_server

QUERY = {"Name": "geo", "Service": {"Service": "db"}}


async def lines(server, parameters, token=ROOT):
    answer = await server.http("GET", f"/v1/agent/history?{parameters}", token=token)
    found = [line for line in report_lines(answer.json) if line.startswith("  ")]
    return [line.split(maxsplit=1)[1] for line in reversed(found)]


async def test_writer_is_named_for_policies_queries_and_external_nodes():
    async with acl_server() as server:
        await server.put("/v1/agent/service/register", {"Name": "web"})
        await server.put("/v1/kv/a")
        node = {"Node": "Ext", "Address": "10.0.0.9", "Service": {"Service": "db"}}
        await server.put("/v1/catalog/register", node)
        await server.put("/v1/routing/db", {"Prefer": "zone"})
        query_id = (await server.http("POST", "/v1/query", QUERY)).json["ID"]
        await server.put(f"/v1/query/{query_id}", {**QUERY, "Token": ROOT})
        await server.http("DELETE", f"/v1/query/{query_id}")
        assert await lines(server, "writer=N1") == [
            "ext joined, written by agent n1",
            "db registered on ext, written by agent n1",
            "db routing policy none → prefer zone, written by agent n1",
            "prepared query geo none → service db, written by agent n1",
            "prepared query geo adds token, written by agent n1",
            "prepared query geo service db, token → none, written by agent n1",
        ]
        assert await lines(server, "writer=n2") == []


async def test_narrow_token_sees_no_other_query_and_no_hidden_writer():
    async with acl_server() as server:
        token = await server.create_token(
            'query_prefix "" { policy = "read" } query "secret" { policy = "deny" }'
        )
        session = (await server.put("/v1/session/create")).json["ID"]
        for name in ("", "secret"):
            body = {"Name": name, "Session": session, "Service": {"Service": "vault"}}
            query_id = (await server.http("POST", "/v1/query", body)).json["ID"]
        await server.put(f"/v1/query/{query_id}", QUERY)
        assert len(await lines(server, "about=queries")) == 4
        assert await lines(server, "", token) == ["prepared query geo none → service db"]
        assert await lines(server, "writer=n1", token) == []
        for endpoint in ("history", "changes", "overview"):
            whole = (await server.http("GET", f"/v1/agent/{endpoint}")).text
            narrow = (await server.http("GET", f"/v1/agent/{endpoint}", token=token)).text
            assert ("vault" in whole, query_id in whole, "vault" in narrow) == (True, False, False)


@pytest.mark.parametrize("field", ["writer", "text"])
def test_compaction_keeps_each_writer_and_query_name(field):
    log = new_change_log(started_utc=0)
    for value in "aab" + "c" * DETAILED:
        log.add(Change(1, ChangeKind.QUERY, "", service_id="id", **{field: value}))
    log.settle(through=log.last_number, now_utc=2, age_s_max=60)
    assert "".join(getattr(one, field) for one in log.between(0, 2)) == "ab" + "c" * DETAILED


async def test_each_setting_of_a_query_is_described():
    settings = {
        "tag v2": {"Tags": ["v2"]},
        "nearest 1, failover dc2": {"Failover": {"NearestN": 1, "Datacenters": ["dc2"]}},
        "near _ip, only passing": {"Near": "_ip", "OnlyPassing": True},
        "ignore disk": {"IgnoreCheckIDs": ["disk"]},
        "node meta a=b, meta c=d": {"NodeMeta": {"a": "b"}, "ServiceMeta": {"c": "d"}},
    }
    async with acl_server() as server:
        for number, (text, fields) in enumerate(settings.items()):
            body = {"Name": f"q{number}", "Service": {"Service": "db", **fields}}
            await server.http("POST", "/v1/query", body)
            assert f"service db, {text}, written" in (await lines(server, "about=queries"))[-1]
