"""ACL resolution through the Consul servers."""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Coroutine
from datetime import UTC, datetime
from random import Random
from typing import Any
from unittest.mock import AsyncMock, MagicMock

import pytest

from svcmesh.acl.authorizer import EVERYTHING, AccessLevel, Authorizer, Resource
from svcmesh.acl.deferred_authorizer import decided
from svcmesh.acl.resolver import AclUnavailableError, ResolvedToken
from svcmesh.config import load_config
from svcmesh.migration.coexistence import servers as servers_module
from svcmesh.migration.coexistence.active_store import ActiveStore
from svcmesh.migration.coexistence.tokens import ConsulTokens
from tests.support.builders import new_consul_servers
from tests.svcmesh.migration.coexistence.consul import FakeConsul, FakeRequest, FakeResponse, consul
from tests.svcmesh.migration.coexistence.tracker import FakeTracker

NODES = [f"n{number}" for number in range(1, 601)]


def companions(_resource, is_list):
    return NODES if is_list else NODES[:2]


class ConsulAccess:
    """Mimics Consul 1.8.7's ACL endpoints, with one token that can read only node n1."""

    def __init__(self) -> None:
        self.is_up = True
        self.grants: dict[str, object] = {}
        """Additional fields of the token."""

    async def answer(self, request: FakeRequest) -> FakeResponse:
        """Respond as in recordings of Consul."""
        if not self.is_up:
            return FakeResponse(b"No cluster leader", 500)
        if request.headers["x-consul-token"] != "good":
            return FakeResponse(b"ACL not found", 403)
        if request.method == "GET":
            ends = datetime.fromtimestamp(time.time() + 3600, UTC).isoformat()
            token = {"AccessorID": "a1", "SecretID": "good", "Policies": [], "ExpirationTime": ends}
            return FakeResponse(json.dumps(token | self.grants).encode())
        if b'"mesh"' in request.body:
            return FakeResponse(b'Bad request: Invalid ACL resource requested: "mesh"', 400)
        found = [
            {**one, "Allow": one["Segment"] == "n1" and one["Access"] == "read"}
            for one in json.loads(request.body)
        ]
        return FakeResponse(json.dumps(found).encode())


def run(
    test: Callable[
        [ConsulTokens, ConsulAccess, FakeConsul, FakeTracker], Coroutine[Any, Any, None]
    ],
    *,
    down_policy: str = "extend-cache",
    ttl: str = "30s",
) -> None:
    async def main() -> None:
        access, active_store = ConsulAccess(), FakeTracker()
        async with consul(access.answer) as one:
            servers = new_consul_servers([one.address], Random())
            hcl = f'acl {{ down_policy = "{down_policy}", token_ttl = "{ttl}" }}'
            own = MagicMock()
            own.find = AsyncMock(return_value=ResolvedToken("own", EVERYTHING))
            config = load_config({"dev": True, "hcl": [hcl]}, []).acl
            tokens = ConsulTokens(own, servers, active_store, config, companions)
            try:
                await test(tokens, access, one, active_store)
            finally:
                await tokens.close()
                servers.close()

    asyncio.run(main())


def reads(authorizer: Authorizer, name: str) -> Awaitable[bool]:
    return decided(lambda: authorizer.allows(Resource.NODE, AccessLevel.READ, name))


async def authorizer_of(tokens: ConsulTokens) -> Authorizer:
    resolved = await tokens.find("good")
    assert resolved is not None
    return resolved.authorizer


@pytest.fixture(autouse=True)
def _no_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(servers_module, "HOLD_S", 0.0)


def test_token_and_decisions_are_cached() -> None:
    async def test(tokens: ConsulTokens, _: ConsulAccess, one: FakeConsul, __: FakeTracker) -> None:
        assert tokens.known("good") is None
        authorizer = await authorizer_of(tokens)
        assert [await reads(authorizer, name) for name in ("n1", "n2", "n1")] == [True, False, True]
        assert [request.target for request in one.requests] == [
            "/v1/acl/token/self",
            "/v1/internal/acl/authorize",
        ]
        assert (await tokens.find("good")) is tokens.known("good")

    run(test)


@pytest.mark.parametrize("is_in_catalog", [True, False])
def test_long_list_is_filtered_with_few_requests(is_in_catalog):
    names = NODES if is_in_catalog else ["n1", *(f"other-{name}" for name in NODES)]

    async def test(tokens, _access, one, _tracker):
        authorizer = await authorizer_of(tokens)

        def readable():
            if not is_in_catalog:
                authorizer.prefetch(Resource.NODE, names)
            return [
                name for name in names if authorizer.allows(Resource.NODE, AccessLevel.READ, name)
            ]

        assert await decided(readable) == ["n1"]
        assert len(one.requests) < 20

    run(test)


def test_requests_for_single_names_do_not_fetch_the_whole_catalog():
    async def test(tokens, _access, one, _tracker):
        authorizer = await authorizer_of(tokens)
        for name in NODES[:20]:
            await reads(authorizer, name)
        assert sum(len(json.loads(request.body)) for request in one.requests[1:]) == 20

    run(test)


def test_consul_decides_for_a_token_with_only_a_templated_policy() -> None:
    async def test(
        tokens: ConsulTokens, access: ConsulAccess, _: FakeConsul, __: FakeTracker
    ) -> None:
        use = {"TemplateName": "builtin/node", "TemplateVariables": {"Name": "n1"}}
        access.grants = {"TemplatedPolicies": [use]}
        authorizer = await authorizer_of(tokens)
        assert [await reads(authorizer, name) for name in ("n1", "n2")] == [True, False]

    run(test)


def test_operator_is_checked_if_consul_does_not_know_mesh() -> None:
    async def test(tokens: ConsulTokens, _: ConsulAccess, one: FakeConsul, __: FakeTracker) -> None:
        authorizer = await authorizer_of(tokens)
        assert not await decided(lambda: authorizer.allows(Resource.MESH, AccessLevel.WRITE))
        asked = [json.loads(request.body)[0]["Resource"] for request in one.requests[1:]]
        assert asked == ["mesh", "operator"]

    run(test)


def test_unknown_token_resolves_to_none() -> None:
    async def test(tokens: ConsulTokens, _: ConsulAccess, __: FakeConsul, ___: FakeTracker) -> None:
        assert await tokens.find("bad") is None

    run(test)


def test_non_waiting_caller_is_denied_until_consul_allows() -> None:
    async def test(tokens: ConsulTokens, _: ConsulAccess, __: FakeConsul, ___: FakeTracker) -> None:
        before = await authorizer_of(tokens)
        assert not before.allows(Resource.NODE, AccessLevel.READ, "n1")
        async with asyncio.timeout(30):
            while (authorizer := await authorizer_of(tokens)) is before:  # noqa: ASYNC110 -- polled
                await asyncio.sleep(0.001)
        assert authorizer.allows(Resource.NODE, AccessLevel.READ, "n1")

    run(test)


def test_background_decisions_are_fetched_in_one_request() -> None:
    async def test(tokens: ConsulTokens, _: ConsulAccess, one: FakeConsul, __: FakeTracker) -> None:
        before = await authorizer_of(tokens)
        assert not any(
            before.allows(Resource.NODE, AccessLevel.READ, name) for name in ("n2", "n1")
        )
        async with asyncio.timeout(30):
            while (authorizer := await authorizer_of(tokens)) is before:  # noqa: ASYNC110 -- polled
                await asyncio.sleep(0.001)
        assert authorizer.allows(Resource.NODE, AccessLevel.READ, "n1")
        await tokens.close()
        assert [request.method for request in one.requests] == ["GET", "POST"]

    run(test)


@pytest.mark.parametrize(("down_policy", "is_known"), [("extend-cache", True), ("deny", False)])
def test_down_policy_applies_while_consul_has_no_leader(down_policy: str, is_known: bool) -> None:
    async def test(
        tokens: ConsulTokens, access: ConsulAccess, _: FakeConsul, __: FakeTracker
    ) -> None:
        assert await reads(await authorizer_of(tokens), "n1")
        access.is_up = False
        if is_known:
            assert await reads(await authorizer_of(tokens), "n1")
        else:
            with pytest.raises(AclUnavailableError):
                await tokens.find("good")
        with pytest.raises(AclUnavailableError):
            await tokens.find("other")

    run(test, down_policy=down_policy, ttl="0s")


@pytest.mark.parametrize("is_up", [True, False])
def test_expired_token_is_not_served_from_the_cache(
    monkeypatch: pytest.MonkeyPatch, is_up: bool
) -> None:
    async def test(
        tokens: ConsulTokens, access: ConsulAccess, _: FakeConsul, __: FakeTracker
    ) -> None:
        assert await tokens.find("good") is not None
        access.is_up = is_up
        later = time.time() + 3601
        monkeypatch.setattr(time, "time", lambda: later)
        assert tokens.known("good") is None
        assert await tokens.find("good") is None

    run(test, ttl="30s" if is_up else "0s")


def test_tokens_are_resolved_by_svcmesh_after_the_cutover() -> None:
    async def test(
        tokens: ConsulTokens, _: ConsulAccess, one: FakeConsul, active_store: FakeTracker
    ) -> None:
        active_store.become(ActiveStore.SVCMESH)
        assert await tokens.find("good") == ResolvedToken("own", EVERYTHING)
        assert one.requests == []

    run(test)


def test_repeated_check_that_cannot_wait_asks_consul_once() -> None:
    async def test(tokens: ConsulTokens, _: ConsulAccess, one: FakeConsul, __: FakeTracker) -> None:
        authorizer, before = await authorizer_of(tokens), asyncio.all_tasks()
        for _attempt in range(2):
            assert not authorizer.allows(Resource.NODE, AccessLevel.READ, "n1")
        await asyncio.gather(*asyncio.all_tasks() - before)
        assert authorizer.allows(Resource.NODE, AccessLevel.READ, "n1")
        assert sum(request.method == "POST" for request in one.requests) == 1

    run(test)
