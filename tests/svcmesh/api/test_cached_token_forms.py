"""However a request carries its token, it never gets a response that was cached for another."""

import pytest

from svcmesh.api.common import authorization
from tests.svcmesh.agent.acl_server import ROOT, acl_server

PATHS = ["/v1/kv/secret", "/v1/health/service/secret"]
REPEATS = 3


def forms(token, ignored):
    """Return the query strings and headers that present `token`, and may also carry `ignored`."""
    return [
        ("", {"X-Consul-Token": token}),
        ("", {"x-consul-token": f"{token} ", "Connection": "keep-alive"}),
        ("", {"Authorization": f"Bearer {token}"}),
        ("", {"authorization": f"bEARER   {token} {ignored}"}),
        ("", {"X-Consul-Token": token, "Authorization": f"Bearer {ignored}"}),
        ("", {"X-Consul-Token": "", "Authorization": f"Bearer {token}"}),
        (f"?token={token}", {"Authorization": f"Bearer {ignored}"}),
        (f"?%74oken={token}", {"X-Consul-Token": ignored}),
    ]


async def store_secrets(server):
    await server.put("/v1/kv/secret", "value")
    await server.put("/v1/agent/service/register", {"Name": "secret"})


async def is_shown(server, target, headers):
    response = await server._client.call("GET", target, headers=headers)
    return response.status == 200 and "secret" in response.text


@pytest.mark.parametrize("has_default_token", [False, True])
async def test_each_form_of_token_gets_its_own_response(has_default_token):
    settings = f'acl {{ tokens {{ default = "{ROOT}" }} }}' if has_default_token else ""
    async with acl_server(settings) as server:
        await store_secrets(server)
        narrow = await server.create_token("")
        for path in PATHS:
            for token, ignored in [(ROOT, narrow), (narrow, ROOT), (ROOT, narrow)]:
                for query, headers in forms(token, ignored):
                    shown = {await is_shown(server, path + query, headers) for _ in range(REPEATS)}
                    assert shown == {token == ROOT}, (path, query, headers)
            for no_token in [{}, {"Authorization": f"Basic {ROOT}"}, {"Authorization": "Bearer"}]:
                assert await is_shown(server, path, no_token) == has_default_token


@pytest.mark.parametrize("path", PATHS)
async def test_bearer_token_gets_a_cached_response_without_the_handler(path, monkeypatch):
    async with acl_server() as server:
        await store_secrets(server)
        headers = {"Authorization": f"Bearer {ROOT}"}
        for _ in range(REPEATS):
            await is_shown(server, path, headers)
        monkeypatch.delattr(authorization, "secret_in")
        assert await is_shown(server, path, headers)
