"""Reads that ACLs leave empty are recorded as denials, for each token."""

import pytest

from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, external
from tests.svcmesh.api.direct import DirectApi


@pytest.mark.parametrize("path", ["services", "nodes", "service/db", "node/FAR"])
async def test_only_tokens_that_cannot_read_the_target_get_a_denial(path):
    rules = {"all": "node:r:* service:r:*", "some": "node:r:far service:r:db", "a": "", "b": ""}
    api = DirectApi(agent_with_acls(Tokens(rules)))
    external(api.agent, "far", "db")
    found = [bool((await api.get(f"/v1/catalog/{path}", token=token)).json) for token in rules]
    assert found == [True, True, False, False]
    assert [*api.agent.acl_resolver.denials.by_token()] == ["of-a", "of-b"]
