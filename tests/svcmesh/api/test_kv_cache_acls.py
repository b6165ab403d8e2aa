"""Cached KV responses are served only to tokens that may read the key now."""

import pytest

from svcmesh.api import kv
from tests.svcmesh.agent.acl_server import ROOT, acl_server

KEY = "/v1/kv/a"
READ = 'key "a" { policy = "read" }'


async def cache_key_for_a_reader(server):
    await server.put(KEY, "value")
    token = await server.create_token(READ)
    for _ in range(2):
        assert (await server.http("GET", KEY, token=token)).status == 200
    return token


async def test_allowed_read_does_not_run_the_handler(monkeypatch):
    async with acl_server() as server:
        token = await cache_key_for_a_reader(server)
        monkeypatch.delattr(kv, "_entry")
        assert (await server.http("GET", KEY, token=token)).json[0]["Key"] == "a"


@pytest.mark.parametrize("change", ["no token", "narrowed policy", "deleted token"])
async def test_cached_key_is_denied_immediately(change):
    async with acl_server() as server:
        token = await cache_key_for_a_reader(server)
        own = (await server.http("GET", "/v1/acl/token/self", token=token)).json
        if change == "no token":
            token = ""
        elif change == "narrowed policy":
            policy = own["Policies"][0]
            await server.put(f"/v1/acl/policy/{policy['ID']}", {**policy, "Rules": ""})
        else:
            await server.http("DELETE", f"/v1/acl/token/{own['AccessorID']}")
        assert (await server.http("GET", KEY, token=token)).status == 403


async def test_default_token_does_not_replace_one_that_is_given_another_way():
    async with acl_server(f'acl {{ tokens {{ default = "{ROOT}" }} }}') as server:
        await cache_key_for_a_reader(server)
        narrow = await server.create_token("")
        bearer = {"Authorization": f"Bearer {narrow}"}
        assert (await server._client.call("GET", KEY, headers=bearer)).status == 403
        assert (await server._client.call("GET", f"{KEY}?token={narrow}")).status == 403


async def test_denial_of_a_cached_key_is_recorded_while_acls_are_not_enforced():
    async with acl_server("acl { enforce = false }") as server:
        await cache_key_for_a_reader(server)
        assert (await server.http("GET", KEY, token="")).status == 200
        assert r"key \"a\"" in (await server.http("GET", "/v1/acl/denied")).text
