"""Fuzzes every route with unusual path arguments, parameters and bodies.

The route list comes from the router, so a new route is covered automatically. A valid body in
`SEEDS` improves its coverage. No request may cause an internal error, and a rejected request must
change nothing.
"""

import asyncio
import json
import logging
from typing import NamedTuple
from urllib.parse import quote

import pytest
from hypothesis import Phase
from hypothesis import strategies as st

from svcmesh.api import unsupported
from svcmesh.store.state.reads import AutopilotGet, KvList, SessionList
from tests.support.builders import new_http_api
from tests.support.sampling import given_sampled
from tests.svcmesh.api import fuzzing as seeds
from tests.svcmesh.api.client import Client, serving
from tests.svcmesh.api.fakes import FakeAgent, config
from tests.svcmesh.api.route_seeds import (
    ENDLESS,
    SEEDS,
    UUID,
)
from tests.svcmesh.store.state.logs import run_query

ROUTES = sorted(new_http_api(FakeAgent()).endpoints.declared)
TRIED = [(method, path) for method, path in ROUTES if path not in ENDLESS]
BUILT = [route for route in TRIED if route[1] not in unsupported.UNSUPPORTED]
"""Implemented routes get most of the cases, because the others reject every request."""

ARGUMENTS = st.one_of(
    st.sampled_from([
        "", "web", "n1", "fx", "w", "c", "t", "k", "q", "plain/execute", "q-web/explain", "execute",
        "any", "passing", "service/web", UUID, UUID.upper(), UUID[:-1], "nosuch", "n1/", "a/b/c",
        "%00", "%0d%0a", "%ff", "%F0%9F%98%80", "..", ".", "%2f", "x" * 300, "127.0.0.1:1", "%",
    ]),
    st.text(max_size=6).map(lambda text: quote(text, safe="")),
)  # fmt: skip
PARAMETERS = [
    *seeds.PARAMETERS, "acquire", "address", "cas", "changes", "connect", "enable", "flags",
    "global", "id", "keys", "limit", "local-only", "logjson", "loglevel", "node", "note", "prune",
    "raw", "reason", "recurse", "relay-factor", "release", "replace-existing-checks", "report",
    "revision", "separator", "sequence", "service", "status",
]  # fmt: skip
VALUES = st.one_of(
    st.sampled_from([
        "", "0", "1", "-1", "true", "false", "99999999999999999999", "1s", "-5m", "_agent", "_ip",
        "a:b", "%", "%zz", "%ff", UUID, "(", "Service+==+web", "Node+matches+%22(%22", "dc1", "x",
        "n1", "web", "1.5", "%E2%80%A8", "/",
    ]),
    st.text(max_size=5).map(lambda text: quote(text, safe="")),
)  # fmt: skip


class Case(NamedTuple):
    method: str
    path: str
    body: bytes | None


@st.composite
def cases(draw: st.DrawFn) -> Case:
    method, route = draw(st.sampled_from(BUILT if draw(st.integers(0, 9)) else TRIED))
    path = route + (draw(ARGUMENTS) if route.endswith("/") else "")
    pairs = draw(st.lists(st.tuples(st.sampled_from(PARAMETERS), VALUES), max_size=3))
    if pairs:
        path += "?" + "&".join(f"{name}={value}" for name, value in pairs)
    if method == "GET" or draw(st.integers(0, 9)) == 0:
        return Case(method, path, None)
    seed = draw(st.sampled_from(SEEDS[route])) if route in SEEDS else None
    value = draw(seeds.ODD) if seed is None else seeds.change(draw, seed)
    body = json.dumps(value).encode()
    if draw(st.integers(0, 9)) == 0:
        cut = draw(st.integers(0, len(body)))
        body = body[:cut] + draw(st.binary(max_size=4)) + body[cut + 1 :]
    return Case(method, path, body)


def state_of(agent: FakeAgent) -> object:
    """Return all state that requests can change, except for check results."""
    view, state = agent.view, agent.store.state
    return (
        [(node.body, sorted(node.services), sorted(node.checks)) for node in view.nodes()],
        [row.record for row in view.queries],
        dict(agent.local.running.services),
        set(agent.local.running.table),
        repr(run_query(state, KvList("")).value),
        repr(run_query(state, SessionList()).value),
        repr(run_query(state, AutopilotGet()).value),
        len(agent.events.recent()),
        list(agent.store.snapshots.restored),
        (list(agent.joined), agent.has_left, agent.reloading.reloads),
    )


class Errors(logging.Handler):
    """Collects error-level log messages."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.texts.append(self.format(record))


async def try_all(requests: list[Case]) -> None:
    """Send all requests to one agent, because starting an agent costs more than the requests."""
    brief = config(**{"default-query-time": "1ms", "max-query-time": "1ms"})
    agent = seeds.filled(brief)
    errors = Errors()
    root = logging.getLogger()
    root.addHandler(errors)
    try:
        async with asyncio.timeout(120), serving(agent) as client:
            await _make_state(client)
            for case in requests:
                await _try(client, agent, case, errors)
    finally:
        root.removeHandler(errors)


async def _make_state(client: Client) -> None:
    """Create one object of each type for the requests to act on."""
    await client.put("/v1/agent/service/register", json={"ID": "s", "Name": "web"})
    ok = {"ID": "ok", "Name": "ok", "ServiceID": "s", "TTL": "10m", "Status": "passing"}
    await client.put("/v1/agent/check/register", json=ok)
    await client.put("/v1/agent/check/register", json={"Name": "t", "TTL": "10m"})
    await client.put("/v1/kv/k", data=b"v")
    await client.put("/v1/session/create", json={})
    for body in SEEDS["/v1/query"]:
        await client.call("POST", "/v1/query", json=body)


async def _try(client: Client, agent: FakeAgent, case: Case, errors: Errors) -> None:
    before = state_of(agent)
    answer = await client.call(case.method, case.path, data=case.body)
    # 503 reports a critical service, and 501 an unsupported feature.
    assert answer.status in {500, 501, 503} or answer.status < 500, case
    assert not errors.texts, (case, errors.texts)
    assert b"Internal error" not in answer.body, case
    if answer.headers.get("Content-Type") == "application/json":
        json.loads(answer.body)
    if answer.status >= 400:
        assert state_of(agent) == before, case


# Skip shrinking, which would take minutes. Forty requests are few enough to read.
@given_sampled(
    st.lists(cases(), min_size=40, max_size=40), quick=6, slow=25, phases=[Phase.generate]
)
def test_every_route_survives_fuzzing_and_rejections_change_nothing(
    requests: list[Case],
) -> None:
    asyncio.run(try_all(requests))


async def test_every_seed_is_accepted_by_its_route() -> None:
    """A seed that is rejected outright would exercise none of its handler."""
    for method, route in TRIED:
        if method not in {"PUT", "POST"}:
            continue
        for body in SEEDS.get(route, ()):
            async with asyncio.timeout(30), serving(seeds.filled()) as client:
                if route != "/v1/query":  # its seeds would duplicate the setup's queries
                    await _make_state(client)
                query = "?source=a&destination=b" if route.endswith("/exact") else ""
                answer = await client.call(method, route + query, json=body)
                assert b"decode" not in answer.body, (method, route, answer)
                if not route.endswith("/"):  # the other routes also need a path argument
                    assert answer.status == 200, (method, route, answer)


async def test_oracle_detects_errors_and_state_changes() -> None:
    agent, errors = seeds.filled(), Errors()
    async with asyncio.timeout(30), serving(agent) as client:
        before = state_of(agent)
        await client.put("/v1/kv/k", data=b"v")
        assert state_of(agent) != before
        agent.table = []
        logging.getLogger().addHandler(errors)
        try:
            with pytest.raises(AssertionError):
                await _try(client, agent, Case("GET", "/v1/agent/self", None), errors)
        finally:
            logging.getLogger().removeHandler(errors)
