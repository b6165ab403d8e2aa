"""Fuzz tests: no request causes an internal error, and a rejected request changes nothing.

The seeds are valid bodies, in which Hypothesis mutates values, types and field names. Consul
responds to many client errors with 500, so internal errors are recognized by their text.
"""

import asyncio
import json
import logging
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

import pytest
from hypothesis import strategies as st

from tests.support.sampling import given_sampled
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.api.fuzzing import (
    AGENT_SERVICE,
    COORDINATE,
    DEREGISTRATION,
    PARAMETERS,
    REGISTRATION,
    change,
    filled,
)

INTERNAL_ERROR = "Internal error"

CHECK = {
    "ID": "c", "Name": "c", "ServiceID": "web", "Notes": "n", "Status": "passing", "TTL": "10s",
    "HTTP": "http://127.0.0.1:1/", "Header": {"a": ["b"]}, "Method": "GET", "Body": "b",
    "Interval": "10s", "Timeout": "1s", "TLSSkipVerify": False, "TCP": "127.0.0.1:1",
    "SuccessBeforePassing": 1, "FailuresBeforeCritical": 1, "OutputMaxSize": 4096,
    "DeregisterCriticalServiceAfter": "1h", "AliasService": "web", "ScriptArgs": ["true"],
}  # fmt: skip

BODIES: list[tuple[str, object]] = [
    ("/v1/catalog/register", REGISTRATION),
    ("/v1/catalog/deregister", DEREGISTRATION),
    ("/v1/agent/service/register", AGENT_SERVICE),
    ("/v1/coordinate/update", COORDINATE),
    ("/v1/event/fire/x", {"any": "thing"}),
]

WITH_CHECKS: list[tuple[str, object]] = [
    ("/v1/agent/service/register", {**AGENT_SERVICE, "Check": CHECK, "Checks": [{"TTL": "5s"}]}),
    ("/v1/agent/check/register", CHECK),
    ("/v1/agent/check/register", {"Name": "t", "TTL": "10s"}),
    ("/v1/agent/check/update/t", {"Status": "passing", "Output": "o"}),
]

READS = [
    "/v1/catalog/nodes", "/v1/catalog/services", "/v1/catalog/service/web", "/v1/catalog/node/fx",
    "/v1/catalog/node-services/fx", "/v1/catalog/datacenters", "/v1/catalog/connect/web",
    "/v1/health/service/web", "/v1/health/node/fx", "/v1/health/checks/web", "/v1/health/state/any",
    "/v1/health/connect/web", "/v1/agent/services", "/v1/agent/members", "/v1/agent/self",
    "/v1/agent/metrics", "/v1/status/leader", "/v1/internal/ui/services", "/v1/internal/ui/nodes",
    "/v1/coordinate/nodes", "/v1/event/list",
]  # fmt: skip


@st.composite
def changed_bodies(draw: st.DrawFn, seeds: list[tuple[str, object]]) -> tuple[str, bytes]:
    path, seed = draw(st.sampled_from(seeds))
    body = json.dumps(change(draw, seed)).encode()
    if draw(st.integers(0, 9)) == 0:
        cut = draw(st.integers(0, len(body)))
        body = body[:cut] + draw(st.binary(max_size=4)) + body[cut + 1 :]
    return path, body


@st.composite
def odd_queries(draw: st.DrawFn) -> str:
    values = st.one_of(
        st.text(max_size=8).map(lambda text: quote(text, safe="")),
        st.sampled_from(["0", "1", "-1", "99999999999999999999", "1s", "5", "_agent", "a:b", "%",
                         "%zz", "Service+==+web", "Nope", "Node+matches+%22(%22", "(" * 70]),
    )  # fmt: skip
    pairs = draw(st.lists(st.tuples(st.sampled_from(PARAMETERS), values), max_size=4))
    # Keep blocking queries short.
    return (
        draw(st.sampled_from(READS))
        + "?"
        + "&".join([f"{name}={value}" for name, value in pairs if name != "wait"] + ["wait=1ms"])
    )


@st.composite
def odd_requests(draw: st.DrawFn) -> tuple[str, str]:
    method = draw(st.sampled_from(["GET", "PUT", "POST", "DELETE", "HEAD", "OPTIONS", "PATCH"]))
    parts = draw(st.lists(
        st.one_of(
            st.sampled_from(["v1", "catalog", "health", "agent", "service", "node", "..", ".", "",
                             "%2f", "%00", "%0d%0a", "state", "any", "kv", "internal", "ui"]),
            st.text(max_size=4).map(lambda text: quote(text, safe="")),
        ),
        max_size=6,
    ))  # fmt: skip
    return method, "/" + "/".join(parts)


def run_cases(cases: list[Any], send: Callable[[Client, FakeAgent, Any], Any]) -> None:
    """Send all cases to one server, because starting a server costs more than the requests."""

    async def main() -> None:
        agent = filled()
        async with asyncio.timeout(60), serving(agent) as client:
            for case in cases:
                await send(client, agent, case)

    asyncio.run(main())


CASES = 40


@given_sampled(st.lists(changed_bodies(BODIES), min_size=CASES, max_size=CASES), quick=5, slow=25)
def test_fuzzed_body_is_accepted_or_rejected_without_changes(
    bodies: list[tuple[str, bytes]],
) -> None:
    async def send(client: Client, agent: FakeAgent, case: tuple[str, bytes]) -> None:
        path, body = case
        before = agent.view.index
        answer = await client.put(path, data=body)
        assert answer.status in (200, 400, 404, 500), case
        assert INTERNAL_ERROR not in answer.text, case
        if answer.status != 200:
            assert agent.view.index == before, case

    run_cases(bodies, send)


@given_sampled(
    st.lists(changed_bodies(WITH_CHECKS), min_size=CASES, max_size=CASES), quick=5, slow=25
)
def test_fuzzed_check_is_accepted_or_rejected_without_changes(
    bodies: list[tuple[str, bytes]],
) -> None:
    async def send(client: Client, agent: FakeAgent, case: tuple[str, bytes]) -> None:
        path, body = case
        # Do not compare the catalog index: accepted checks run and can change it at any time.
        before = (dict(agent.local.running.services), set(agent.local.running.table))
        answer = await client.put(path, data=body)
        assert answer.status in (200, 400, 404, 500), case
        assert INTERNAL_ERROR not in answer.text, case
        if answer.status != 200:
            assert (dict(agent.local.running.services), set(agent.local.running.table)) == before, (
                case
            )

    run_cases(bodies, send)


@given_sampled(st.lists(odd_queries(), min_size=CASES, max_size=CASES), quick=5, slow=25)
def test_fuzzed_query_causes_no_internal_error(queries: list[str]) -> None:
    async def send(client: Client, agent: FakeAgent, query: str) -> None:
        before = agent.view.index
        answer = await client.get(query)
        assert answer.status in (200, 400, 404, 500), query
        assert INTERNAL_ERROR not in answer.body.decode("utf-8", "replace"), query
        if answer.headers.get("Content-Type") == "application/json":
            json.loads(answer.body)
        assert agent.view.index == before

    run_cases(queries, send)


@given_sampled(st.lists(odd_requests(), min_size=CASES, max_size=CASES), quick=5, slow=25)
def test_fuzzed_path_causes_no_internal_error(requests: list[tuple[str, str]]) -> None:
    async def send(client: Client, agent: FakeAgent, case: tuple[str, str]) -> None:
        before = agent.view.index
        answer = await client.call(*case)
        assert answer.status < 500 or answer.status in (500, 501), case
        assert INTERNAL_ERROR not in answer.body.decode("utf-8", "replace"), case
        assert agent.view.index == before

    run_cases(requests, send)


def test_oracle_detects_an_internal_error(caplog: pytest.LogCaptureFixture) -> None:
    async def send(client: Client, agent: FakeAgent, _: None) -> None:
        agent.table = []
        assert INTERNAL_ERROR in (await client.get("/v1/agent/self")).text

    with caplog.at_level(logging.CRITICAL):
        run_cases([None], send)
