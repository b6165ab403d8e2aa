"""Responses and errors reveal neither the names that a token may not read, nor credentials."""

import logging

from tests.dnsserver.fakes import wire_name
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as
from tests.svcmesh.api.client import serving
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.diagnostics.lookups.cluster import register

CATALOG = "service:r:* node:r:*"
TOKENS = {
    "writer": "query:w:* service:w:* node:w:* agent:r:*",
    "reader": f"{CATALOG} query:r:Payroll",
    "other": CATALOG,
    "web": "agent:r:* service:r:web",
}
QUERY = {"Name": "Payroll", "Service": {"Service": "db"}}


async def test_lookups_name_a_prepared_query_only_to_its_readers() -> None:
    agent = agent_with_acls(Tokens(TOKENS))
    register(agent, "db")
    async with serving(agent) as client:
        assert (await call_as(client, "writer", "POST", "/v1/query", QUERY)).status == 200
        for name in ("payroll.query.consul", "db.service.consul"):
            agent.lookups.counts.count_dns(wire_name(name), 0, "10.7.0.7", None)
        await agent.lookups.close()
        for token, shown in (("reader", "payroll.query"), ("other", "*.query")):
            found = (await call_as(client, token, "GET", "/v1/lookups")).json["Lookups"]
            assert [row["Name"] for row in found] == ["db", shown]


async def test_denial_names_a_prepared_query_only_to_callers_that_know_the_name() -> None:
    async with serving(agent_with_acls(Tokens(TOKENS))) as client:
        created = await call_as(client, "writer", "POST", "/v1/query", QUERY)
        path = f"/v1/query/{created.json['ID']}"
        for token, request, is_named in [
            ("other", ("GET", path), False),
            ("other", ("GET", f"{path}/explain"), False),
            ("other", ("DELETE", path), False),
            ("reader", ("DELETE", path), True),
            ("other", ("POST", "/v1/query", QUERY), True),
        ]:
            denied = await call_as(client, token, *request)
            assert (denied.status, "Payroll" in denied.text) == (403, is_named)
            assert "lacks permission 'query:" in denied.text


async def test_check_results_omit_the_checks_that_the_token_cannot_read() -> None:
    check = {"TCP": "127.0.0.1:1", "Interval": "1h"}
    async with serving(agent_with_acls(Tokens(TOKENS))) as client:
        for kind, body in [
            ("service", {"Name": "web", "Check": check}),
            ("service", {"Name": "db", "Check": check}),
            ("check", {"Name": "disk", **check}),
        ]:
            await call_as(client, "writer", "PUT", f"/v1/agent/{kind}/register", body)
        for token, shown in [("web", 1), ("writer", 3)]:
            found = await call_as(client, token, "GET", "/v1/agent/check-results")
            assert set(found.json) == set(["service:web", "service:db", "disk"][:shown])


async def test_cloud_credentials_in_a_join_request_are_neither_repeated_nor_logged(caplog) -> None:
    caplog.set_level(logging.DEBUG)
    agent = FakeAgent()
    async with serving(agent) as client:
        refused = await client.put("/v1/agent/join/provider%3Daws%20secret_access_key%3Dhunter2")
        assert (await client.put("/v1/agent/join/10.0.0.9?wan=")).status == 200
    assert (refused.status, agent.joined) == (500, ["10.0.0.9"])
    assert "hunter2" not in refused.text + caplog.text
    assert "/v1/agent/join/10.0.0.9" in caplog.text
