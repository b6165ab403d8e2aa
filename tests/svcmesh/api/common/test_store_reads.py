"""Reads of the state store: their headers, and authorization after a blocking query."""

from typing import Any

import pytest

from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.resolver import ResolvedToken
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as
from tests.svcmesh.api.client import serving


@pytest.mark.parametrize("change", ["token is deleted", "rules are removed"])
@pytest.mark.parametrize(
    ("path", "read"),
    [("/v1/kv/app/a?", "query"), ("/v1/kv/app/?recurse&", "query"), ("/v1/acl/policies?", "read")],
)
async def test_access_lost_during_a_blocking_query_withholds_the_result(
    path: str, read: str, change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    tokens = Tokens({"t": "key:r:* acl:r"})
    agent = agent_with_acls(tokens)
    await agent.store.write_key("app/a", b"secret")
    read_now = getattr(agent.store, read)

    async def block(*arguments: Any, **options: Any) -> Any:
        if change == "token is deleted":
            tokens.by_secret.pop("t", None)
        else:
            tokens.by_secret["t"] = ResolvedToken("of-t", Authorizer(()))
        return await read_now(*arguments, **options)

    async with serving(agent) as client:
        assert (await call_as(client, "t", "GET", path)).status == 200
        monkeypatch.setattr(agent.store, read, block)
        answer = await call_as(client, "t", "GET", f"{path}index=1&wait=1ms")
    # A list of keys is filtered instead of denied.
    is_filtered = "recurse" in path and change == "rules are removed"
    assert answer.status == (404 if is_filtered else 403)


@pytest.mark.parametrize("mode", ["", "consistent", "stale"])
async def test_only_a_stale_read_names_its_server(mode: str) -> None:
    async with serving(agent_with_acls(Tokens({"t": "key:r:*"}))) as client:
        answer = await call_as(client, "t", "GET", f"/v1/kv/a?{mode}")
    assert ("x-svcmesh-server" in map(str.lower, answer.headers)) is (mode == "stale")
