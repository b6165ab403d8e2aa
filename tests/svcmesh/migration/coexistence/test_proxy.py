"""Routing of HTTP requests between the Consul servers and the local agent."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from random import Random
from typing import Any

import pytest

from svcmesh.config import load_config
from svcmesh.migration.coexistence import blocking as waiting_module
from svcmesh.migration.coexistence import server as server_module
from svcmesh.migration.coexistence.active_store import ActiveStore
from svcmesh.migration.coexistence.proxy import ConsulProxy
from svcmesh.net.http.messages import ApiError, Request, Response, await_result
from svcmesh.net.http.routing import split_target
from tests.support.builders import new_consul_servers
from tests.svcmesh.migration.coexistence.consul import FakeConsul, FakeRequest, FakeResponse, consul
from tests.svcmesh.migration.coexistence.tracker import FakeTracker, fine

LOCAL = Response(b"from here")


class Agent:
    """The parts of an agent that `ConsulProxy` needs."""

    def __init__(self, servers: Mapping[str, FakeConsul], default_token: str = "") -> None:
        self.active_store = FakeTracker()
        self.local_targets: list[str] = []
        self.blocks = asyncio.Event()
        self.servers = {
            name: new_consul_servers(
                [one.address],
                Random(),
                is_needed=lambda: self.active_store.current is ActiveStore.CONSUL,
            )
            for name, one in servers.items()
        }
        config = load_config({"dev": True, "node": "web-1"}, [])
        self.proxy = ConsulProxy(
            config,
            self.active_store,
            self.servers,
            default_token=lambda: default_token,
            rng=Random(),
        )

    def _answer(self, request: Request) -> Response | Awaitable[Response]:
        self.local_targets.append(request.target)
        return self._never() if "index=" in request.target else LOCAL

    async def _never(self) -> Response:
        """Block forever, like a blocking query whose result never changes."""
        self.blocks.set()
        await asyncio.Event().wait()
        return LOCAL

    async def ask(
        self, method: str, target: str, body: bytes = b"", *, token: str = ""
    ) -> Response:
        request = Request(method, target, {"user-agent": "x"}, remote="10.0.0.7", body=body)
        path, _, params = split_target(target)
        passed = self.proxy.forward(request, path, params, token, self._answer)
        answer = await await_result(self._answer(request) if passed is None else passed)
        assert isinstance(answer, Response)
        return answer


def run(
    test: Callable[[Agent, FakeConsul], Coroutine[Any, Any, None]],
    answer: Callable[[FakeRequest], Awaitable[FakeResponse]] = fine,
    default_token: str = "",
) -> None:
    async def main() -> None:
        async with consul(answer) as one:
            agent = Agent({"dc1": one}, default_token)
            try:
                await test(agent, one)
            finally:
                agent.proxy.close()
                for servers in agent.servers.values():
                    servers.close()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("target", "is_here"),
    [
        ("/v1/agent/self", True),
        ("/v1/status/domains", True),
        ("/v1/agent/services?dc=dc2", True),
        ("/v1/event/list", True),
        ("/v1/event/fire/a?dc=dc2", False),
        ("/ui/", True),
        ("/", True),
        ("/v1/operator/raft/recover", True),
        ("/v1/operator/raft/configuration", False),
        ("/v1/kv/a", False),
        ("/v1/health/service/web?dc=dc2", False),
        ("/v1/connect/ca/roots", False),
        ("/v1/whatever", False),
    ],
)
def test_only_agent_endpoints_are_served_locally(target: str, is_here: bool) -> None:
    async def test(agent: Agent, _: FakeConsul) -> None:
        assert ((await agent.ask("GET", target)) is LOCAL) is is_here

    run(test)


@pytest.mark.parametrize(
    ("method", "target"),
    [("POST", "/v1/query?preview=web"), ("GET", "/v1/kv/app/?folder"), ("GET", "/v1/kv/?locks")],
)
def test_parameter_that_consul_would_ignore_is_rejected(method: str, target: str) -> None:
    async def test(agent: Agent, one: FakeConsul) -> None:
        with pytest.raises(ApiError, match="Consul serves this request"):
            await agent.ask(method, target, b"{}")
        assert one.requests == []
        agent.active_store.become(ActiveStore.SVCMESH)
        assert await agent.ask(method, target, b"{}") is LOCAL

    run(test)


def test_redirect_from_consul_is_relayed_only_for_a_read():
    async def redirect(_):
        return FakeResponse(status=301, headers={"Location": "/v1/kv/a/b"})

    async def test(agent, _):
        assert (await agent.ask("GET", "/v1/kv/a%2F%2Fb")).status == 301
        for method in ("PUT", "DELETE"):
            with pytest.raises(ApiError, match="Nothing was written"):
                await agent.ask(method, "/v1/kv/a%2F%2Fb")

    run(test, redirect)


@pytest.mark.parametrize(
    ("given", "default", "sent"),
    [("t", "d", "t"), ("", "d", "d"), ("", "", "anonymous")],
)
def test_forwarded_request_always_has_a_token(given: str, default: str, sent: str) -> None:
    async def test(agent: Agent, one: FakeConsul) -> None:
        await agent.ask("GET", "/v1/kv/a?raw&token=&x=1;token=y", token=given)
        assert one.requests[0].headers["x-consul-token"] == sent
        assert one.requests[0].target == "/v1/kv/a?raw&x=1"

    run(test, default_token=default)


def test_line_break_in_a_token_does_not_end_its_header() -> None:
    async def test(agent: Agent, one: FakeConsul) -> None:
        await agent.ask("GET", "/v1/kv/a", token="t\r\nX-Note: a")
        assert one.requests[0].headers["x-consul-token"] == "t??X-Note: a"
        assert "x-note" not in one.requests[0].headers

    run(test)


@pytest.mark.parametrize("body", [b"null", b'{"Node": null}', b'{"node": null}'])
def test_session_with_a_null_node_belongs_to_the_local_node(body: bytes) -> None:
    async def test(agent: Agent, one: FakeConsul) -> None:
        await agent.ask("PUT", "/v1/session/create", body)
        assert json.loads(one.requests[0].body) == {"Node": "web-1"}

    run(test)


@pytest.mark.parametrize("field", ["Checks", "NodeChecks"])
def test_null_list_of_session_checks_is_forwarded(field: str) -> None:
    """Consul binds such a session to no check, but to `serfHealth` if the field is omitted."""

    async def test(agent: Agent, one: FakeConsul) -> None:
        await agent.ask("PUT", "/v1/session/create", json.dumps({field: None}).encode())
        assert json.loads(one.requests[0].body) == {"Node": "web-1", field: None}

    run(test)


def test_local_node_name_is_filled_in_for_near_and_sessions() -> None:
    async def test(agent: Agent, one: FakeConsul) -> None:
        await agent.ask("GET", "/v1/catalog/nodes?near=_agent&pretty")
        await agent.ask("GET", "/v1/query/web/execute")
        for body in (b"", b'{"TTL": "10s"}', b'{"node": "other"}', b"[1]"):
            await agent.ask("PUT", "/v1/session/create", body)
        nodes, query, *sessions = one.requests
        assert nodes.target == "/v1/catalog/nodes?near=web-1&pretty"
        assert query.headers["x-forwarded-for"] == "10.0.0.7"
        assert [json.loads(one.body) for one in sessions] == [
            {"Node": "web-1"},
            {"Node": "web-1", "TTL": "10s"},
            {"node": "other"},
            [1],
        ]

    run(test)


@pytest.mark.parametrize("store", [ActiveStore.CONSUL, ActiveStore.SVCMESH])
@pytest.mark.parametrize("marker", ["1", "dc=dc2", ""])
def test_request_forwarded_by_another_svcmesh_agent_gets_421(marker, store) -> None:
    async def test(agent: Agent, _: FakeConsul) -> None:
        agent.active_store.become(store)
        request = Request("GET", "/v1/kv/a", {"x-svcmesh-guest": marker}, body=b"")
        with pytest.raises(ApiError) as error:
            agent.proxy.forward(request, "/v1/kv/a", {}, "", lambda _: LOCAL)
        assert error.value.http_status == 421

    run(test)


def test_request_from_another_datacenter_is_served_by_the_authoritative_store() -> None:
    async def test(agent: Agent, one: FakeConsul) -> None:
        request = Request("GET", "/v1/kv/a", {"x-svcmesh-guest": "dc=dc1"}, body=b"")
        response = await agent.proxy.forward(request, "/v1/kv/a", {}, "", lambda _: LOCAL)
        assert response.body == b"from Consul"
        # No svcmesh agent would forward it a second time.
        assert one.requests[0].headers["x-svcmesh-guest"] == "1"

        agent.active_store.become(ActiveStore.SVCMESH)
        assert agent.proxy.forward(request, "/v1/kv/a", {}, "", lambda _: LOCAL) is None

    run(test)


def test_identical_blocking_queries_share_one_request() -> None:
    async def main() -> None:
        begun, changed = asyncio.Event(), asyncio.Event()

        async def answer(_: FakeRequest) -> FakeResponse:
            begun.set()
            await changed.wait()
            return FakeResponse(b"news")

        async with consul(answer) as one:
            agent = Agent({"dc1": one})
            asking = [asyncio.create_task(agent.ask("GET", "/v1/kv/a?index=3")) for _ in range(9)]
            other = asyncio.create_task(agent.ask("GET", "/v1/kv/a?index=3", token="other"))
            await begun.wait()
            asking.pop().cancel()  # the others continue
            changed.set()
            assert {(await each).body for each in (*asking, other)} == {b"news"}
            assert sorted(one.headers["x-consul-token"] for one in one.requests) == [
                "anonymous",
                "other",
            ]

    asyncio.run(main())


def test_blocking_query_beyond_the_limit_is_polled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_module, "BLOCKING_MAX", 0)
    monkeypatch.setattr(waiting_module, "POLL_S", 0.001)

    async def answer(request: FakeRequest) -> FakeResponse:
        return FakeResponse(b"", headers={"X-Consul-Index": "7" if len(targets) < 3 else "8"})

    targets: list[str] = []

    async def counted(request: FakeRequest) -> FakeResponse:
        targets.append(request.target)
        return await answer(request)

    async def test(agent: Agent, _: FakeConsul) -> None:
        found = await agent.ask("GET", "/v1/kv/a?index=7&wait=60s&raw")
        assert found.headers["X-Consul-Index"] == "8"
        assert targets == ["/v1/kv/a?raw"] * 3

    run(test, counted)


def test_cutover_pauses_writes_and_kv_reads_but_not_discovery() -> None:
    async def test(agent: Agent, one: FakeConsul) -> None:
        agent.active_store.become(ActiveStore.MIGRATING)
        held = [
            asyncio.create_task(agent.ask(method, target))
            for method, target in (("GET", "/v1/kv/a"), ("PUT", "/v1/catalog/register"))
        ]
        assert (await agent.ask("GET", "/v1/health/service/web")).body == b"from Consul"
        assert [each.target for each in one.requests] == ["/v1/health/service/web?stale"]
        assert not any(each.done() for each in held)
        agent.active_store.become(ActiveStore.SVCMESH)
        assert [await each for each in held] == [LOCAL, LOCAL]
        assert len(one.requests) == 1

    run(test)


def test_paused_requests_go_to_consul_if_the_cutover_is_aborted() -> None:
    async def test(agent: Agent, one: FakeConsul) -> None:
        agent.active_store.become(ActiveStore.MIGRATING)
        held = asyncio.create_task(agent.ask("PUT", "/v1/kv/a", b"1"))
        await asyncio.sleep(0)
        agent.active_store.become(ActiveStore.CONSUL)
        assert (await held).body == b"from Consul"
        assert [each.body for each in one.requests] == [b"1"]

    run(test)


def test_forwarded_blocking_query_is_served_locally_after_the_cutover() -> None:
    async def main() -> None:
        begun = asyncio.Event()

        async def never(_: FakeRequest) -> FakeResponse:
            begun.set()
            await asyncio.Event().wait()
            raise AssertionError

        async with consul(never) as one:
            agent = Agent({"dc1": one})
            waiting = asyncio.create_task(agent.ask("GET", "/v1/kv/a?index=3&wait=60s"))
            await begun.wait()
            agent.active_store.become(ActiveStore.SVCMESH)
            assert await waiting is LOCAL
            # Consul's index is dropped, because it would make the local query block.
            assert agent.local_targets == ["/v1/kv/a?wait=60s"]

    asyncio.run(main())


def test_rollback_serves_discovery_locally_then_forwards_to_consul() -> None:
    async def test(agent: Agent, one: FakeConsul) -> None:
        agent.active_store.become(ActiveStore.SVCMESH)
        blocked = asyncio.create_task(agent.ask("GET", "/v1/health/service/web?index=7"))
        await agent.blocks.wait()
        agent.active_store.become(ActiveStore.ROLLING_BACK)
        held = asyncio.create_task(agent.ask("PUT", "/v1/kv/a", b"1"))
        assert await agent.ask("GET", "/v1/catalog/nodes") is LOCAL
        assert (held.done(), blocked.done(), one.requests) == (False, False, [])
        agent.active_store.become(ActiveStore.CONSUL)
        assert [(await each).body for each in (held, blocked)] == [b"from Consul"] * 2
        # The blocking query returns immediately, because its result may have changed.
        assert "/v1/health/service/web" in [each.target for each in one.requests]

    run(test)


def test_kv_requests_fail_while_the_active_store_is_unknown() -> None:
    async def test(agent: Agent, one: FakeConsul) -> None:
        agent.active_store.become(ActiveStore.UNKNOWN)
        for method in ("GET", "PUT"):
            with pytest.raises(ApiError, match="does not know which store is authoritative"):
                await agent.ask(method, "/v1/kv/a")
        assert one.requests == []
        assert (await agent.ask("GET", "/v1/catalog/nodes")).body == b"from Consul"

    run(test)


def test_remote_consul_datacenter_is_queried_directly_after_the_cutover() -> None:
    async def main() -> None:
        async with consul(fine) as local, consul(fine) as other:
            agent = Agent({"dc1": local, "dc2": other})
            agent.active_store.become(ActiveStore.SVCMESH)
            assert (await agent.ask("GET", "/v1/kv/a?dc=DC2")).body == b"from Consul"
            assert await agent.ask("GET", "/v1/kv/a?dc=dc3") is LOCAL
            assert await agent.ask("GET", "/v1/kv/a") is LOCAL
            assert (len(local.requests), len(other.requests)) == (0, 1)
            headers = other.requests[0].headers
            assert (headers["x-svcmesh-guest"], headers["x-consul-token"]) == (
                "dc=dc2",
                "anonymous",
            )
            for servers in agent.servers.values():
                servers.close()

    asyncio.run(main())
