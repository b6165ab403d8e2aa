"""Forwarding of HTTP requests to another datacenter."""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import replace

import pytest

from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.resolver import ResolvedToken
from svcmesh.api.common import forwarding
from svcmesh.api.common.authorization import FILTERED_HEADER
from svcmesh.catalog.records import NodeRecord
from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.net.rpc import OutcomeUnknownError, RpcError
from svcmesh.store.results import NoLeaderError
from tests.support.builders import new_http_api
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.api.client import Client, run, serving
from tests.svcmesh.api.fakes import FakeAgent, config
from tests.svcmesh.net.rpc.wire import handler_of

Scenario = Callable[[Client, FakeAgent, FakeAgent], Coroutine[None, None, None]]


def run_two(scenario: Scenario, *, is_server: bool = True) -> None:
    """Run a scenario with an API client for an agent in dc1, that agent, and a dc2 server."""

    async def main(client: Client, local: FakeAgent) -> None:
        remote = FakeAgent(config(datacenter="dc2", node="m1"))
        http = new_http_api(remote)
        local.remote.others["dc2"] = handler_of(http.remote_methods, "http")
        try:
            await scenario(client, local, remote)
        finally:
            await http.close()
            await remote.close()

    run(main, FakeAgent(config(node="asked", server=is_server)))


@pytest.mark.parametrize("name", ["dc2", "DC2"])
def test_read_is_served_by_the_remote_datacenter(name: str) -> None:
    async def scenario(client: Client, _: FakeAgent, remote: FakeAgent) -> None:
        answer = await client.get(f"/v1/catalog/nodes?dc={name}&pretty")
        assert (answer.status, answer.json[0]["Datacenter"]) == (200, "dc2")
        assert answer.index == remote.view.index
        assert answer.headers["X-Consul-KnownLeader"] == "true"
        assert answer.headers["X-Consul-LastContact"] == "0"
        assert answer.headers["X-Consul-Effective-Consistency"] == "leader"
        assert answer.body.startswith(b"[\n    {")

    run_two(scenario)


def test_local_datacenter_is_not_forwarded() -> None:
    async def scenario(client: Client, local: FakeAgent, _: FakeAgent) -> None:
        assert (await client.get("/v1/catalog/nodes?dc=DC1")).status == 200
        assert local.remote.calls == []

    run_two(scenario)


@pytest.mark.parametrize("query", ["datacenter=dc2", "dc=&datacenter=dc2", "datacenter=dc1&dc=dc2"])
def test_datacenter_parameter_stands_for_a_missing_dc(query: str) -> None:
    async def scenario(client: Client, local: FakeAgent, remote: FakeAgent) -> None:
        assert (await client.put(f"/v1/kv/a?{query}", data=b"x")).json is True
        assert (await client.get("/v1/kv/a?dc=dc2&raw")).body == b"x"
        assert (await client.get("/v1/kv/a")).status == 404

    run_two(scenario)


@pytest.mark.parametrize("name", ["namespace", "ap"])
async def test_other_spellings_of_tenants_accept_only_default(client: Client, name: str) -> None:
    assert (await client.put(f"/v1/kv/a?{name}=team", data=b"x")).status == 400
    assert (await client.put(f"/v1/kv/a?{name}=default", data=b"x")).json is True


def test_kv_requests_affect_only_the_remote_datacenter() -> None:
    async def scenario(client: Client, local: FakeAgent, remote: FakeAgent) -> None:
        assert (await client.put("/v1/kv/a/b?dc=dc2", data=b"\x00x")).json is True
        raw = await client.get("/v1/kv/a/b?dc=dc2&raw")
        assert (raw.body, raw.headers["Content-Type"]) == (b"\x00x", "text/plain")
        assert (await client.get("/v1/kv/a/b")).status == 404
        assert (await client.call("DELETE", "/v1/kv/a/b?dc=dc2")).json is True
        gone = await client.get("/v1/kv/a/b?dc=dc2")
        assert (gone.status, gone.body, "Content-Type" in gone.headers) == (404, b"", False)
        assert [is_write for _, is_write, _, _ in local.remote.calls] == [True, False, True, False]

    run_two(scenario)


def test_consistency_mode_is_forwarded() -> None:
    async def scenario(client: Client, _: FakeAgent, remote: FakeAgent) -> None:
        for mode in ("stale", "consistent"):
            answer = await client.get(f"/v1/kv/a?dc=dc2&{mode}")
            assert answer.headers["X-Consul-Effective-Consistency"] == mode
        assert [str(mode) for mode in remote.store.modes] == ["stale", "consistent"]

    run_two(scenario)


def test_blocking_query_blocks_remotely_with_an_extended_timeout() -> None:
    async def scenario(client: Client, local: FakeAgent, remote: FakeAgent) -> None:
        index = (await client.get("/v1/catalog/nodes?dc=dc2")).index
        waiting = asyncio.create_task(
            client.get(f"/v1/catalog/nodes?dc=dc2&index={index}&wait=160s")
        )
        await asyncio.sleep(0.05)
        assert not waiting.done()
        remote.catalog.put_external("new", _node("new"))
        assert (await waiting).index > index
        _, _, timeout_s, waits_s = local.remote.calls[-1]
        assert (waits_s, timeout_s) == (170.0, 180.0)

    run_two(scenario)


@pytest.mark.parametrize("path", ["catalog/nodes", "kv/a", "connect/ca/roots"])
def test_resent_blocking_query_waits_only_for_its_remaining_time(path: str) -> None:
    async def scenario(client: Client, local: FakeAgent, _: FakeAgent) -> None:
        serve = local.remote.others["dc2"]
        index = (await client.get(f"/v1/{path}?dc=dc2")).index
        local.remote.others["dc2"] = lambda body, _: asyncio.wait_for(serve(body, 5.0), 5.0)
        answer = await client.get(f"/v1/{path}?dc=dc2&index={index}&wait=160s")
        assert answer.index == index

    run_two(scenario)


def _node(name: str) -> NodeRecord:
    return NodeRecord(name=name, address="10.9.9.9", datacenter="dc2")


def test_session_node_defaults_to_the_originating_agent() -> None:
    async def scenario(client: Client, _: FakeAgent, __: FakeAgent) -> None:
        answer = await client.put("/v1/session/create?dc=dc2", json={"Name": "mine"})
        # As in Consul, this fails because that node is not in the remote catalog.
        assert (answer.status, answer.text) == (500, "Missing node registration")

    run_two(scenario)


@pytest.mark.parametrize("path", ["register", "deregister"])
@pytest.mark.parametrize("by", ["body", "parameter"])
def test_registration_is_forwarded_by_body_or_parameter(path: str, by: str) -> None:
    async def scenario(client: Client, local: FakeAgent, remote: FakeAgent) -> None:
        remote.catalog.put_external("ext", _node("ext"))
        body, target = {"Node": "ext", "Address": "1.2.3.4"}, f"/v1/catalog/{path}"
        if by == "body":
            body["Datacenter"] = "dc2"
        else:
            target += "?dc=dc2"
        assert (await client.put(target, json=body)).json is True
        row = remote.view.node("ext")
        assert (None if row is None else row.body.address) == (
            "1.2.3.4" if path == "register" else None
        )
        assert local.view.node("ext") is None

    run_two(scenario)


def test_events_are_fired_in_the_remote_datacenter() -> None:
    async def scenario(client: Client, local: FakeAgent, remote: FakeAgent) -> None:
        fired = await client.put("/v1/event/fire/deploy?dc=dc2", data=b"1")
        assert fired.json["Name"] == "deploy"
        assert ([e.name for e in remote.events.recent()], local.events.recent()) == (["deploy"], [])

    run_two(scenario)


@pytest.mark.parametrize("is_server", [True, False])
@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "/v1/catalog/nodes"),
        ("GET", "/v1/health/service/web"),
        ("GET", "/v1/kv/a"),
        ("PUT", "/v1/kv/a"),
        ("GET", "/v1/session/list"),
        ("PUT", "/v1/txn"),
        ("PUT", "/v1/event/fire/x"),
        ("GET", "/v1/status/leader"),
        ("GET", "/v1/coordinate/nodes"),
        ("GET", "/v1/operator/raft/configuration"),
    ],
)
def test_unknown_datacenter_fails_with_consul_error(
    method: str, path: str, is_server: bool
) -> None:
    async def scenario(client: Client, _: FakeAgent, __: FakeAgent) -> None:
        content = b"[]" if method == "PUT" else None
        answer = await client.call(method, f"{path}?dc=dc9", data=content)
        prefix = "" if is_server else "rpc error making call: "
        assert (answer.status, answer.text) == (500, f"{prefix}No path to datacenter")
        has_index = path.startswith(("/v1/catalog", "/v1/health", "/v1/session", "/v1/coordinate"))
        assert answer.headers.get("X-Consul-KnownLeader") == ("false" if has_index else None)

    run_two(scenario, is_server=is_server)


def test_unreachable_datacenter_and_unknown_outcome_are_reported() -> None:
    async def scenario(client: Client, local: FakeAgent, _: FakeAgent) -> None:
        local.remote.failure = UnreachableError()
        answer = await client.get("/v1/catalog/nodes?dc=dc2")
        assert (answer.status, answer.text) == (
            500,
            "Remote DC has no server currently reachable",
        )
        local.remote.failure = OutcomeUnknownError("it may have happened")
        answer = await client.put("/v1/kv/a?dc=dc2", data=b"1")
        assert (answer.status, answer.text) == (500, "rpc error making call: it may have happened")

    run_two(scenario)


def test_agent_local_endpoints_ignore_the_dc_parameter() -> None:
    async def scenario(client: Client, local: FakeAgent, _: FakeAgent) -> None:
        for path in ("/v1/agent/self", "/v1/agent/services", "/v1/agent/members", "/v1/event/list"):
            assert (await client.get(f"{path}?dc=dc2")).status == 200
        assert local.remote.calls == []

    run_two(scenario)


def request(method: str, target: str, content: bytes = b"") -> list[object]:
    return [method, target, {}, content, "n1", ""]


@pytest.mark.parametrize(
    "target",
    [
        "/v1/agent/self",
        "/v1/agent/leave",
        "/v1/agent/service/register",
        "/v1/agent/metrics",
        "/v1/operator/keyring",
        "/v1/snapshot",
        "/v1/catalog/datacenters",
    ],
)
def test_agent_local_endpoints_are_unreachable_from_other_datacenters(target: str) -> None:
    async def scenario(_: Client, local: FakeAgent, remote: FakeAgent) -> None:
        for method in ("GET", "PUT"):
            try:
                answer = await local.remote.others["dc2"](request(method, target), 1.0)
            except RpcError as error:
                assert error.code == "refused"  # noqa: PT017 -- or a 405, checked below
            else:
                assert isinstance(answer, list)
                assert answer[0] == 405
        assert not remote.has_left

    run_two(scenario)


def test_forwarded_request_is_not_forwarded_again() -> None:
    async def scenario(_: Client, local: FakeAgent, remote: FakeAgent) -> None:
        remote.remote.others["dc3"] = local.remote.others["dc2"]
        body = b'{"Node": "x", "Address": "1.1.1.1", "Datacenter": "dc3"}'
        for packed in (
            request("GET", "/v1/catalog/nodes?dc=dc3"),
            request("PUT", "/v1/catalog/register", body),
        ):
            answer = await local.remote.others["dc2"](packed, 5.0)
            assert isinstance(answer, list)
            assert (answer[0], answer[2]) == (500, b"No path to datacenter")
        assert remote.remote.calls == []

    run_two(scenario)


@pytest.mark.parametrize(
    "body",
    [
        None,
        [],
        request("GET", "/v1/kv/" + "a" * 70_000),
        request("PUT", "/v1/kv/a", b"x" * (3 * 1024 * 1024 + 1)),
        ["GET", "/v1/kv/a", {"Accept-Encoding": "gzip\r\nX: y"}, b"", "n1", ""],
        ["GET", "/v1/kv/a", {}, "text", "n1", ""],
    ],
)
def test_malformed_or_oversized_request_is_rejected(body: object) -> None:
    async def scenario(_: Client, local: FakeAgent, __: FakeAgent) -> None:
        with pytest.raises(RpcError) as refused:
            await local.remote.others["dc2"](body, 1.0)
        assert refused.value.code == "refused"

    run_two(scenario)


@pytest.mark.parametrize(
    "answer",
    [None, [200], [200, {}, "text", ""], [99, {}, b"", ""], [200, {"A\r\nB": "c"}, b"", ""]],
)
def test_malformed_response_is_an_error(answer: object) -> None:
    async def scenario(client: Client, local: FakeAgent, _: FakeAgent) -> None:
        async def respond(_: object, __: float) -> object:
            return answer

        local.remote.others["dc2"] = respond
        assert (await client.get("/v1/catalog/nodes?dc=dc2")).status == 500

    run_two(scenario)


def test_oversized_response_reports_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forwarding, "ANSWER_BYTES_MAX", 10)

    async def scenario(client: Client, _: FakeAgent, __: FakeAgent) -> None:
        answer = await client.get("/v1/catalog/nodes?dc=dc2")
        assert answer.status == 500
        assert "the limit between datacenters is 10" in answer.text

    run_two(scenario)


def test_write_with_an_oversized_response_is_not_reported_as_failed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(forwarding, "ANSWER_BYTES_MAX", 1)

    async def scenario(client: Client, _: FakeAgent, __: FakeAgent) -> None:
        answer = await client.put("/v1/kv/a?dc=dc2", data=b"1")
        assert "did not confirm the write, which may have happened" in answer.text

    run_two(scenario)


def test_unknown_outcome_in_the_remote_store_has_the_documented_text() -> None:
    async def scenario(client: Client, _: FakeAgent, remote: FakeAgent) -> None:
        remote.store.failure = OutcomeUnknownError("timed out waiting for a quorum")
        answer = await client.put("/v1/kv/a?dc=dc2", data=b"1")
        assert answer.status == 500
        assert "did not confirm the write, which may have happened" in answer.text

    run_two(scenario)


def test_forwarded_write_waits_for_a_leader_election() -> None:
    async def scenario(client: Client, _: FakeAgent, remote: FakeAgent) -> None:
        remote.store.failure = NoLeaderError()
        writing = asyncio.create_task(client.put("/v1/kv/a?dc=dc2", data=b"1"))
        await asyncio.sleep(0.15)
        assert not writing.done()
        remote.store.failure = None
        assert (await writing).json is True

    run_two(scenario)


def test_response_is_compressed_if_the_client_accepts_gzip() -> None:
    async def scenario(client: Client, _: FakeAgent, remote: FakeAgent) -> None:
        for number in range(40):
            remote.catalog.put_external(f"ext{number}", _node(f"ext{number}"))
        answer = await client.get("/v1/catalog/nodes?dc=dc2", **{"Accept-Encoding": "gzip"})
        assert answer.headers["Content-Encoding"] == "gzip"
        assert (await client.get("/v1/catalog/nodes?dc=dc2")).json

    run_two(scenario)


@pytest.mark.parametrize("ahead", [0, 5000])
def test_index_from_a_different_remote_server_gets_a_higher_one(
    monkeypatch: pytest.MonkeyPatch, ahead: int
) -> None:
    monkeypatch.setattr("svcmesh.api.common.foreign_indexes.PACED_WAIT_S", 0.01)

    async def scenario(client: Client, local: FakeAgent, remote: FakeAgent) -> None:
        index = (await client.get("/v1/catalog/nodes?dc=dc2")).index + ahead
        other = new_http_api(remote)
        local.remote.others["dc2"] = handler_of(other.remote_methods, "http")
        answer = await client.get(f"/v1/catalog/nodes?dc=dc2&index={index}&wait=5m")
        assert answer.status == 200
        assert answer.index > index
        index = answer.index
        waiting = asyncio.create_task(client.get(f"/v1/catalog/nodes?dc=dc2&index={index}&wait=5m"))
        await asyncio.sleep(0.05)
        assert not waiting.done(), "the index now belongs to the new server"
        remote.catalog.put_external("ext", _node("ext"))
        assert (await waiting).index > index
        await other.close()

    run_two(scenario)


def test_equal_index_from_an_unknown_server_blocks_only_briefly(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(forwarding, "PACED_WAIT_S", 0.01)

    async def scenario(client: Client, _: FakeAgent, remote: FakeAgent) -> None:
        # The server has returned this index, but for a different query.
        index = (await client.get("/v1/catalog/nodes?dc=dc2&pretty")).index
        async with asyncio.timeout(30):
            answer = await client.get(f"/v1/catalog/nodes?dc=dc2&index={index}&wait=5m")
        assert (answer.status, answer.index) == (200, index)

    run_two(scenario)


def test_fresh_cached_response_is_served_with_its_age() -> None:
    async def scenario(client: Client, local: FakeAgent, _: FakeAgent) -> None:
        first = await client.get("/v1/catalog/nodes?dc=dc2&cached")
        assert (first.headers["X-Cache"], "Age" in first.headers) == ("MISS", False)
        again = await client.get("/v1/catalog/nodes?dc=dc2&cached")
        assert (again.headers["X-Cache"], again.headers["Age"]) == ("HIT", "0")
        assert (again.json, len(local.remote.calls)) == (first.json, 1)
        for headers in ({"Cache-Control": "max-age=0"}, {"Cache-Control": "must-revalidate"}):
            refetched = await client.get("/v1/catalog/nodes?dc=dc2&cached", **headers)
            assert refetched.headers["X-Cache"] == "MISS"
        assert "X-Cache" not in (await client.get("/v1/catalog/nodes?dc=dc2")).headers
        assert len(local.remote.calls) == 4

    run_two(scenario)


def test_expired_cached_response_is_not_served(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [1000.0]
    monkeypatch.setattr("svcmesh.api.common.remote_cache.monotonic", lambda: now[0])

    async def scenario(client: Client, _: FakeAgent, __: FakeAgent) -> None:
        path = "/v1/catalog/nodes?dc=dc2&cached"
        await client.get(path)
        now[0] += 7.0
        old = await client.get(path, **{"Cache-Control": "max-age=30"})
        assert (old.headers["X-Cache"], old.headers["Age"]) == ("HIT", "7")
        assert (await client.get(path)).headers["X-Cache"] == "MISS"

    run_two(scenario)


async def test_revoked_token_gets_no_cached_response() -> None:
    tokens = Tokens({"a": "node:r:*", "anonymous": ""})
    local = agent_with_acls(tokens)
    remote = agent_with_acls(tokens)
    remote.view.datacenter = "dc2"
    async with serving(local) as client:
        http = new_http_api(remote)
        local.remote.others["dc2"] = handler_of(http.remote_methods, "http")
        path, headers = "/v1/catalog/nodes?dc=dc2&cached", {"X-Consul-Token": "a"}
        assert [(await client.get(path, **headers)).headers["X-Cache"] for _ in range(2)] == [
            "MISS",
            "HIT",
        ]
        tokens.by_secret["a"] = ResolvedToken("of-a", Authorizer(()))
        assert (await client.get(path, **headers)).json == []
        del tokens.by_secret["a"]
        assert (await client.get(path, **headers)).status == 403
        await http.close()


async def test_filtered_header_is_omitted_without_a_token() -> None:
    tokens = Tokens({"a": "node:r:x", "anonymous": ""})
    remote = agent_with_acls(tokens)
    remote.view.datacenter = "dc2"
    local = agent_with_acls(tokens, 'tokens { default = "a" }')
    async with serving(local) as client:
        http = new_http_api(remote)
        local.remote.others["dc2"] = handler_of(http.remote_methods, "http")
        path = "/v1/catalog/nodes?dc=dc2"
        for headers, has_header in (({"X-Consul-Token": "a"}, True), ({}, False)):
            answer = await client.get(path, **headers)
            assert (answer.json, FILTERED_HEADER in answer.headers) == ([], has_header)
        await http.close()


def test_kv_reads_are_never_cached() -> None:
    async def scenario(client: Client, local: FakeAgent, _: FakeAgent) -> None:
        for _ in range(2):
            answer = await client.get("/v1/kv/a?dc=dc2&cached")
            assert "X-Cache" not in answer.headers
        local.remote.failure = UnreachableError()
        assert (await client.get("/v1/kv/a?dc=dc2&cached")).status == 500

    run_two(scenario)


@pytest.mark.parametrize("by", ["setting", "header"])
def test_stale_response_is_served_during_an_outage_if_allowed(
    by: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [1000.0]
    monkeypatch.setattr("svcmesh.api.common.remote_cache.monotonic", lambda: now[0])

    async def scenario(client: Client, local: FakeAgent, _: FakeAgent) -> None:
        path = "/v1/catalog/nodes?dc=dc2"
        headers = {}
        if by == "setting":
            local.config = replace(local.config, discovery_max_stale_s=60.0)
        else:
            path += "&cached"
            headers["Cache-Control"] = "stale-if-error=60"
        good = await client.get(path, **headers)
        local.remote.failure = UnreachableError()
        now[0] += 50.0
        stale = await client.get(path, **headers)
        assert (stale.status, stale.json) == (200, good.json)
        assert stale.headers["Age"] == "50"
        assert stale.headers["Warning"].startswith("111 ")
        assert stale.headers["X-Consul-KnownLeader"] == "false"
        assert stale.headers["X-Consul-LastContact"] == "50000"
        assert stale.headers["X-Consul-Effective-Consistency"] == "stale"
        assert (await client.get(path + "&consistent", **headers)).status in (400, 500)
        now[0] += 11.0
        assert (await client.get(path, **headers)).status == 500

    run_two(scenario)


def test_stale_response_is_not_served_by_default() -> None:
    async def scenario(client: Client, local: FakeAgent, _: FakeAgent) -> None:
        await client.get("/v1/catalog/nodes?dc=dc2")
        local.remote.failure = UnreachableError()
        assert (await client.get("/v1/catalog/nodes?dc=dc2")).status == 500

    run_two(scenario)


def test_unsynced_remote_server_counts_as_unreachable() -> None:
    async def scenario(client: Client, _: FakeAgent, remote: FakeAgent) -> None:
        remote.is_ready = False
        for path in ("/v1/health/service/none", "/v1/query/none/execute", "/v1/catalog/nodes"):
            answer = await client.get(f"{path}?dc=dc2")
            assert (answer.status, answer.text) == (500, str(UnreachableError()))

    run_two(scenario)


@pytest.mark.parametrize(
    ("method", "path"), [("GET", "acl/replication"), ("POST", "internal/acl/authorize")]
)
def test_acl_status_is_that_of_the_named_datacenter(method: str, path: str) -> None:
    async def scenario(client: Client, local: FakeAgent, _: FakeAgent) -> None:
        answer = await client.call(method, f"/v1/{path}?dc=dc2")
        assert (answer.text, len(local.remote.calls)) == ("ACL support disabled", 1)

    run_two(scenario)
