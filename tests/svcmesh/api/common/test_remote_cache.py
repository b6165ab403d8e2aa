"""`?cached` requests for a datacenter that is slow or unreachable."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import Mock

import pytest

from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.cache_key import permissions_key
from svcmesh.acl.denials import PermissiveAuthorizer
from svcmesh.acl.resolver import ResolvedToken
from svcmesh.api.common import remote_cache
from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from tests.support.patience import until
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, rules
from tests.svcmesh.api.client import Answer, Client, serving
from tests.svcmesh.api.fakes import FakeAgent

NODES = "/v1/catalog/nodes?dc=dc2&cached"
DAY_S = 86_400.0


class World:
    """An agent's HTTP API, its cache's clock, and a `dc2` that responds as the test says."""

    def __init__(self, agent: FakeAgent, client: Client) -> None:
        self.agent, self._client = agent, client
        self.now = 1000.0
        self.status, self.body = 200, b"first"
        self.gate: asyncio.Event | None = None
        """If set, new requests wait for this event."""
        self.waiting = 0
        agent.remote.others["dc2"] = self._respond

    async def _respond(self, _: object, __: float) -> object:
        response = [self.status, {"X-Consul-Index": "7"}, self.body, "run"]
        self.waiting += 1
        try:
            if self.gate is not None:
                await self.gate.wait()
        finally:
            self.waiting -= 1
        return response

    async def get(
        self, path: str = NODES, *, control: str = "", token: str = "", encoding: str = "identity"
    ) -> Answer:
        headers = {"Cache-Control": control, "X-Consul-Token": token, "Accept-Encoding": encoding}
        return await self._client.get(path, **headers)

    def fail(self, after_s: float = 10.0) -> None:
        self.agent.remote.failure = UnreachableError()
        self.now += after_s


@asynccontextmanager
async def started(agent: FakeAgent | None = None) -> AsyncIterator[World]:
    agent = agent or FakeAgent()
    async with serving(agent) as client:
        world = World(agent, client)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(remote_cache, "monotonic", lambda: world.now)
            yield world


async def test_last_result_is_served_for_three_days_of_an_outage() -> None:
    async with started() as world:
        await world.get()
        world.fail(3 * DAY_S - 1)
        stale = await world.get()
        assert (stale.status, stale.body, stale.headers["Age"]) == (200, b"first", "259199")
        assert stale.headers["Warning"].startswith("111 ")
        world.now += 2
        assert (await world.get()).status == 500


@pytest.mark.parametrize(
    ("control", "status"),
    [
        ("max-age=5", 500),
        ("max-age=0", 500),
        ("must-revalidate", 500),
        ("stale-if-error=5", 500),
        ("max-age=30", 200),
        ("max-age=5, stale-if-error=30", 200),
    ],
)
async def test_cache_control_limits_the_age_in_an_outage(control: str, status: int) -> None:
    async with started() as world:
        await world.get()
        world.fail(10)
        assert (await world.get(control=control)).status == status


async def test_last_result_replaces_a_remote_server_error() -> None:
    async with started() as world:
        await world.get()
        world.now, world.status, world.body = world.now + 10, 500, b"No cluster leader"
        assert (await world.get()).body == b"first"


async def test_silent_datacenter_is_not_awaited_and_its_late_response_is_cached(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with started() as world:
        await world.get()
        world.now, world.body, world.gate = world.now + 10, b"second", asyncio.Event()
        monkeypatch.setattr(remote_cache, "stale_after_s", lambda _: 0.01)
        for _ in range(3):
            assert "Warning" in (await asyncio.wait_for(world.get(), 10)).headers
        assert len(world.agent.remote.calls) == 2, "an overdue request is not repeated"
        world.gate.set()
        await until(lambda: not world.waiting)
        late = await world.get()
        assert (late.body, late.headers["X-Cache"]) == (b"second", "HIT")


async def test_overdue_requests_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(remote_cache, "OVERDUE_MAX", 0)
    monkeypatch.setattr(remote_cache, "stale_after_s", lambda _: 0.01)
    async with started() as world:
        await world.get()
        world.now, world.gate = world.now + 10, asyncio.Event()
        assert (await world.get()).body == b"first"
        await until(lambda: not world.waiting)


async def test_wait_for_a_response_grows_with_the_round_trip_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("svcmesh.cluster.wan.calls.stale_results.RESPONSE_S", 0.0)
    async with started() as world:
        await world.get()
        world.agent.remote.round_trip_s = lambda _: 30.0
        world.now, world.body, world.gate = world.now + 10, b"second", asyncio.Event()
        asyncio.get_running_loop().call_later(0.05, world.gate.set)
        assert (await world.get()).body == b"second"


@pytest.mark.parametrize("index", [7, 2**30])
async def test_blocking_query_shares_the_cache_and_is_held_in_an_outage(index) -> None:
    async with started() as world:
        await world.get(f"{NODES}&index=3")
        world.fail()
        assert (await world.get()).body == b"first"
        assert (await world.get(f"{NODES}&index=3")).index == 7
        held = asyncio.create_task(world.get(f"{NODES}&index={index}&wait=200ms"))
        assert not (await asyncio.wait([held], timeout=0.05))[0]
        assert "Warning" in (await held).headers


async def test_response_requested_earlier_does_not_replace_a_later_one() -> None:
    async with started() as world:
        world.gate = gate = asyncio.Event()
        earlier = asyncio.create_task(world.get())
        await until(lambda: world.waiting == 1)
        world.now, world.body, world.gate = world.now + 1, b"second", None
        await world.get()
        gate.set()
        assert ((await earlier).body, (await world.get()).body) == (b"first", b"second")


@pytest.mark.parametrize("newer", ["not-found", "denied", "too-large", "no-path"])
async def test_superseded_result_is_not_served_in_an_outage(
    newer: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(remote_cache, "ANSWER_BYTES_MAX", 10)
    async with started() as world:
        await world.get()
        world.now += 10
        world.status = {"not-found": 404, "denied": 403}.get(newer, 200)
        world.body = b"x" * (11 if newer == "too-large" else 1)
        world.agent.remote.failure = NoPathError() if newer == "no-path" else None
        assert (await world.get()).body != b"first"
        world.fail()
        assert (await world.get()).status == 500


async def test_token_that_the_remote_datacenter_does_not_know_loses_all_its_results() -> None:
    async with started() as world:
        for token in "a", "b":
            await world.get(token=token)
        world.agent.remote.others["dc3"] = world.agent.remote.others["dc2"]
        await world.get(NODES.replace("dc2", "dc3"), token="a")
        world.status, world.body = 403, b"ACL not found"
        await world.get("/v1/catalog/services?dc=dc2&cached", token="a")
        world.fail()
        assert [(await world.get(token=token)).status for token in "abc"] == [500, 200, 500]
        assert (await world.get(NODES.replace("dc2", "dc3"), token="a")).status == 200


@pytest.mark.parametrize(
    "remaining", ["acl:w operator:r", "acl:w node:r:*", "acl:r operator:r node:r:*", None]
)
async def test_token_gets_no_result_in_an_outage_after_losing_a_permission(
    remaining: str | None,
) -> None:
    tokens = Tokens({"a": "acl:w operator:r node:r:*", "anonymous": ""}, slow=("a",))
    async with started(agent_with_acls(tokens, "enabled = true")) as world:
        await world.get(token="a")
        world.fail()
        assert (await world.get(token="a")).status == 200
        del tokens.by_secret["a"]
        if remaining is not None:
            tokens.by_secret["a"] = ResolvedToken("of-a", Authorizer(rules(remaining)))
        assert (await world.get(token="a")).status == 500


async def test_least_recently_used_result_is_evicted_at_the_size_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(remote_cache, "CACHE_BYTES_MAX", 12_000)
    async with started() as world:
        paths = [f"{NODES}&padding={letter * 3000}" for letter in "abc"]
        for path in paths[0], paths[1], paths[0], paths[2]:
            await world.get(path)
        # A request that cannot use the cache must not evict anything.
        await world.get(paths[1].replace("&cached", ""))
        world.fail()
        assert [(await world.get(path)).status for path in paths] == [200, 500, 200]


async def test_result_is_fresh_for_two_seconds() -> None:
    async with started() as world:
        await world.get()
        world.now, world.body = world.now + 1.9, b"second"
        assert (await world.get()).body == b"first"
        world.now += 0.2
        assert (await world.get()).body == b"second"


async def test_discovery_max_stale_applies_only_to_failed_requests_that_are_not_consistent() -> (
    None
):
    async with started() as world:
        world.agent.config = replace(world.agent.config, discovery_max_stale_s=60.0)
        paths = [f"/v1/catalog/nodes?dc=dc2{mode}" for mode in ("", "&consistent", "&leader")]
        for world.body in b"first", b"second":
            assert [(await world.get(path)).body for path in paths] == [world.body] * 3
        world.fail()
        assert [(await world.get(path)).status for path in paths] == [200, 500, 500]


async def test_result_is_not_shared_between_encodings() -> None:
    async with started() as world:
        await world.get(encoding="gzip")
        world.fail()
        assert (await world.get()).status == 500


async def test_results_of_a_token_that_only_the_remote_datacenter_knows_are_not_cached() -> None:
    async with started(agent_with_acls(Tokens({}), "enabled = true")) as world:
        assert (await world.get(token="remote")).status == 200
        world.fail()
        assert (await world.get(token="remote")).status == 500


def test_enforcing_acls_changes_the_cache_key() -> None:
    enforced = Authorizer(())
    permissive = PermissiveAuthorizer(enforced, "of-a", Mock(), version=1)
    assert permissions_key(permissive) != permissions_key(enforced)
