"""Guarantees of `docs/operate/security.md` and `docs/operate/acl.md` that the HTTP API enforces."""

import time

import pytest

from svcmesh.acl.logins import LoginConfig, LoginError, identify
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN
from tests.svcmesh.api import logins
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as
from tests.svcmesh.api.client import http_api, serving
from tests.svcmesh.api.fakes import FakeAgent, config
from tests.svcmesh.api.secured import KEY, Caller, run_as_root, signed
from tests.svcmesh.net.rpc.wire import handler_of


@pytest.mark.parametrize(
    ("setting", "status"),
    [
        ('block_endpoints = ["/v1/kv"]', 403),
        ('block_endpoints = ["/v1/txn"]', 200),
        ('allow_write_http_from = ["192.0.2.0/24"]', 403),
        ('allow_write_http_from = ["127.0.0.0/8"]', 200),
    ],
)
async def test_http_restrictions_apply_to_a_write(setting: str, status: int) -> None:
    async with serving(FakeAgent(config(hcl=[f"http_config {{ {setting} }}"]))) as client:
        assert (await client.call("PUT", "/v1/kv/k", data=b"1")).status == status


async def test_web_page_of_another_origin_cannot_post() -> None:
    async with serving(FakeAgent()) as client:
        body = b'{"Name": "q", "Service": {"Service": "web"}}'
        for origin, status in ("http://other.example", 403), (client.base, 200):
            headers = {"Origin": origin, "Content-Type": "text/plain"}
            answer = await client.call("POST", "/v1/query", data=body, headers=headers)
            assert answer.status == status


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "/v1/snapshot"),
        ("PUT", "/v1/snapshot"),
        ("POST", "/v1/operator/keyring"),
        ("PUT", "/v1/operator/keyring"),
        ("DELETE", "/v1/operator/keyring"),
    ],
)
async def test_snapshots_and_key_changes_require_write_access(method: str, path: str) -> None:
    async with serving(agent_with_acls(Tokens({"a": "acl:r keyring:r operator:w"}))) as client:
        assert (await call_as(client, "a", method, path, {})).status == 403


async def test_default_token_does_not_apply_to_a_forwarded_request() -> None:
    agent = agent_with_acls(Tokens({"own": "key:w:*", ANONYMOUS: ""}), 'tokens { default = "own" }')
    api = http_api(agent)
    for token, expected in (None, 403), (ANONYMOUS, 403), ("own", 200):
        TOKEN.set(token)
        status, *_ = await handler_of(api.remote_methods, "http")(
            ["PUT", "/v1/kv/k", {}, b"1", "n2", ""], 5.0
        )
        assert status == expected
    await api.close()
    await agent.close()


async def test_leaf_certificate_is_requested_with_the_token_that_allowed_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def find(service: str, token: str) -> None:
        raise SvcmeshError(f"requested with {token!r}")

    agent = agent_with_acls(Tokens({"own": "service:w:web"}), 'tokens { default = "own" }')
    async with serving(agent) as client:
        monkeypatch.setattr(agent.mesh.leaves, "find", find)
        answer = await client.call("GET", "/v1/agent/connect/ca/leaf/web")
        assert "requested with 'own'" in answer.text


def test_login_token_is_local_by_default() -> None:
    async def scenario(call: Caller) -> None:
        await logins.add_auth_method(call)
        body = {"AuthMethod": "people", "BearerToken": signed()}
        assert (await call("POST", "login", body, token="")).json["Local"] is True

    run_as_root(scenario)


@pytest.mark.parametrize(
    ("login", "claims", "error"),
    [
        (LoginConfig(bound_audiences=("mesh",)), {"aud": "other"}, "aud claim"),
        (LoginConfig(bound_audiences=("mesh",)), {}, "aud claim"),
        (LoginConfig(bound_issuer="ours"), {"iss": "other"}, "invalid issuer"),
        (LoginConfig(jwt_supported_algs=("RS256",)), {}, "alg"),
    ],
)
def test_jwt_must_match_the_auth_method(
    login: LoginConfig, claims: dict[str, str], error: str
) -> None:
    jwt, keys = signed(**claims), [KEY.public_key()]
    with pytest.raises(LoginError, match=error):
        identify(jwt, login, keys, now_utc=time.time())
