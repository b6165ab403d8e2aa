from unittest.mock import MagicMock

import pytest

from svcmesh.acl.authorizer import (
    AccessLevel,
    Authorizer,
    RequiredAccess,
    RequiredPrefixAccess,
    Resource,
    Rule,
)
from svcmesh.api.common.authorization import (
    Permission,
    is_token_unresolved,
    reauthorize,
    require_all,
)
from svcmesh.api.common.endpoints import DcForwarding
from svcmesh.net.http.messages import ApiError
from svcmesh.net.http.responses import json_response
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.api.direct import DirectApi


def test_require_all_checks_every_name_under_a_prefix() -> None:
    call = MagicMock()
    call.request.method, call.request.target, call.origin = "PUT", "/v1/kv/app/", None
    call.identity.token.authorizer = Authorizer(
        [
            Rule(Resource.KEY, "app/", True, AccessLevel.WRITE),
            Rule(Resource.KEY, "app/secret", False, AccessLevel.DENY),
        ]
    )
    require_all(call, [RequiredAccess(Resource.KEY, AccessLevel.WRITE, "app/")])
    with pytest.raises(ApiError) as caught:
        require_all(call, [RequiredPrefixAccess(Resource.KEY, AccessLevel.WRITE, "app/")])
    assert caught.value.http_status == 403


async def test_token_counts_as_unresolved_only_until_a_server_responds() -> None:
    async def handler(call):
        before, tokens.is_unavailable = is_token_unresolved(call), False
        await reauthorize(call)
        return await json_response(call, [before, is_token_unresolved(call)])

    tokens = Tokens({"a": ""}, slow=("a",))
    tokens.is_unavailable = True
    for api, was_unresolved in (DirectApi(agent_with_acls(tokens)), True), (DirectApi(), False):
        permission = Permission(runs_without_servers=True)
        api.endpoints.add("GET", "/test", handler, permission, DcForwarding.LOCAL)
        assert (await api.get("/test", token="a")).json == [was_unresolved, False]


async def test_denial_of_an_ordinary_client_is_not_a_failed_backup() -> None:
    api = DirectApi(agent_with_acls(Tokens({"a": ""})))
    assert (await api.get("/v1/agent/self", token="a")).status == 403
    assert api.agent.denied_backup_count == 0
