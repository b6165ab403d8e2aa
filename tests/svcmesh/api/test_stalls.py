"""Large catalog requests must not block the event loop for long."""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace

import pytest

from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.acl.denials import Denials
from svcmesh.acl.reports import DenialReport
from svcmesh.acl.resolver import UNKNOWN
from svcmesh.catalog.history.change_log import Change, ChangeKind
from svcmesh.catalog.records import Body, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.catalog.replica.changes import ExternalNode, RecordChanged
from svcmesh.mesh.connection_stats import ConnectionStats
from svcmesh.mesh.records import Intention
from tests.support.stalls import max_lines_per_iteration
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls, call_as
from tests.svcmesh.api.client import serving
from tests.svcmesh.api.fakes import FakeAgent
from tests.svcmesh.net.http.wire import wired

NODES = 300
SERVICES = 40
"""Services per node."""

CHANGES = 2000

LINES_MAX = 20_000
"""Lines executed per event loop iteration. Without yielding, these take 30,000 to 200,000."""


def fill(agent: FakeAgent, in_web: int = 3, on_first: int = SERVICES) -> None:
    """Fill the catalog. `in_web` is how many of each node's instances belong to `web`."""

    def added(node: str, body: Body) -> RecordChanged:
        key = body_key(body)
        return RecordChanged(ExternalNode(node), key.kind, key.id, None, body)

    for node in map("n{}".format, range(NODES)):
        instances = [
            ServiceRecord(str(number), "web" if number < in_web else f"s{number}", tags=("v1",))
            for number in range(on_first if node == "n0" else SERVICES)
        ]
        body = NodeRecord(node, "10.0.0.1", "dc1", meta={"rack": "1"})
        agent.view.apply(added(node, body), *(added(node, instance) for instance in instances))
    for number in range(CHANGES):
        agent.mesh.seen.own.note("web", f"s{number}", ConnectionStats(1, time.time()))
        agent.changes.add(
            Change(time.time(), ChangeKind.HEALTH, f"n{number}", service="web", service_id="1",
                   check_id="c", old="passing", new="critical", text=f"no disk {number}")
        )  # fmt: skip


@pytest.mark.parametrize(
    "target",
    [
        pytest.param(
            "/v1/catalog/services?filter=ServiceName+matches+%22(a%7Cb%7Cs).*[0-9]$%22",
            marks=pytest.mark.slow,
        ),
        "/v1/catalog/services?node-meta=rack:1",
        pytest.param("/v1/agent/why/service/web", marks=pytest.mark.slow),
        pytest.param("/v1/agent/why/dns/web?type=AAAA", marks=pytest.mark.slow),
        "/v1/health/service/web?near=n7",
        "/v1/catalog/service/web?filter=ServiceTags+contains+v1",
        pytest.param("/v1/internal/ui/services", marks=pytest.mark.slow),
        pytest.param("/v1/agent/find?text=10.0.0.1:80+v1", marks=pytest.mark.slow),
        pytest.param("/v1/agent/find?text=s1", marks=pytest.mark.slow),
        pytest.param("/v1/agent/history", marks=pytest.mark.slow),
        "/v1/agent/changes",
        "/v1/connect/intentions/seen",
    ],
)
def test_large_read_does_not_stall_the_loop(target: str) -> None:
    assert max_lines_per_iteration(partial(fill_and_get, target, 3)) < LINES_MAX


@pytest.mark.slow
def test_large_service_summary_does_not_stall_the_loop() -> None:
    assert (
        max_lines_per_iteration(partial(fill_and_get, "/v1/internal/ui/services", SERVICES // 2))
        < LINES_MAX
    )


@pytest.mark.slow
def test_node_with_many_services_does_not_stall_the_loop() -> None:
    assert (
        max_lines_per_iteration(partial(fill_and_get, "/v1/internal/ui/node/n0", 3, on_first=4000))
        < LINES_MAX
    )


def test_denial_reports_of_many_agents_do_not_stall_the_loop() -> None:
    denials = Denials(lambda: 1.0)
    for number in range(SERVICES):
        denials.record(
            UNKNOWN.accessor, RequiredAccess(Resource.KEY, AccessLevel.READ, f"{number % 10}/a")
        )
    reports = {
        node: DenialReport("n1", False, denials.pack()) for node in map("n{}".format, range(NODES))
    }

    async def work(watch: Callable[[], None]) -> None:
        agent = agent_with_acls(Tokens({"root": "acl:w:*"}))
        agent.denied = SimpleNamespace(reports=lambda: reports)
        async with serving(agent) as client:
            watch()
            (token,) = (await call_as(client, "root", "GET", "/v1/acl/denied")).json["Tokens"]
            assert (len(token["Nodes"]), token["Count"]) == (NODES, NODES * SERVICES)

    assert max_lines_per_iteration(work) < LINES_MAX


@pytest.mark.slow
@pytest.mark.parametrize("target", ["/v1/connect/intentions", "/v1/config/service-intentions"])
def test_thousands_of_intentions_do_not_stall_the_loop(target: str) -> None:
    every = [Intention(f"{number}", "web", f"s{number}", "allow") for number in range(2000)]

    async def work(watch: Callable[[], None]) -> None:
        agent = FakeAgent()
        async with serving(agent) as client:
            await agent.mesh.known.change(every)
            watch()
            assert len((await client.get(target)).json) == len(every)

    assert max_lines_per_iteration(work) < LINES_MAX


async def fill_and_get(
    target: str, in_web: int, watch: Callable[[], None], on_first: int = SERVICES
) -> None:
    agent = FakeAgent()
    async with wired(agent) as wire:
        fill(agent, in_web, on_first)
        await asyncio.sleep(0)
        watch()
        head, body = await wire.exchange(
            f"GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()
        )
        assert head.startswith(b"HTTP/1.1 200 OK")
        assert len(body) > 2
