"""A client agent that has not synced yet asks a server."""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from dnsserver import DnsConfig, DnsCounters, Responder
from dnsserver.responder.pending import LookUp
from svcmesh.acl.authorizer import EVERYTHING, Authorizer
from svcmesh.catalog.readiness import Contact, Readiness, State
from svcmesh.catalog.records import HealthStatus, Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import ExternalNode, RecordChanged
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.dns.readiness import UNREADY_S_MAX, WAIT_S, DnsReadiness
from svcmesh.dns.startup import StartupLookups
from svcmesh.net.rpc import ErrorCode, RpcError
from svcmesh.net.rpc.token_context import TOKEN
from tests.dnsserver.fakes import NOW_UTC, decode, query
from tests.support.builders import new_catalog_directory
from tests.support.virtual import in_virtual_time
from tests.svcmesh.dns.remote_datacenter import A, RemoteDatacenter


class Server(RemoteDatacenter):
    async def call(self, *args: Any, **options: Any) -> Any:
        assert TOKEN.get() == "dns-token"
        return await super().call(*args, **options)


class StartingAgent:
    def __init__(self) -> None:
        self.server, self.catalog = Server(), Readiness(Sync.SYNCING)
        self.view = CatalogView(local_node_id=A, datacenter="dc2", index_start=1)
        self.authorizer: Authorizer | None = EVERYTHING
        self.only_passing = False
        readiness = DnsReadiness(self.catalog, None)
        self.lookups = StartupLookups(
            self.view, self.server, readiness, authorizer=lambda: self.authorizer,
            token=lambda: "dns-token", only_passing=lambda: self.only_passing,
            offers_own=lambda: True, rng=Random(1),
        )  # fmt: skip
        directory = new_catalog_directory(
            self.view, is_ready=readiness.is_ready, when_ready=readiness.wait, rng=Random(1),
            before_sync=self.lookups,
        )  # fmt: skip
        self._responder = Responder(directory, DnsConfig(), DnsCounters(), Random(1))

    def add_local(self, service: str) -> None:
        node = ExternalNode("own")
        record = ServiceRecord(id=service, name=service, port=1)
        self.view.apply(
            RecordChanged(node, Kind.NODE, "", None, NodeRecord("own", "10.0.0.9", "dc2"))
        )
        self.view.apply(RecordChanged(node, Kind.SERVICE, service, None, record))

    def after(self, delay_s: float, call: Callable[[], object]) -> None:
        asyncio.get_running_loop().call_later(delay_s, call)

    def sync(self) -> None:
        self.catalog.change(Sync.COMPLETE)

    async def ask(self, name: str = "web.service") -> tuple[str, float]:
        """Return the address or else the response code, and the seconds that the query took."""
        loop = asyncio.get_running_loop()
        started_at = loop.time()
        response = self._responder.respond_udp(query(f"{name}.consul"), NOW_UTC)
        if isinstance(response, LookUp):
            response = self._responder.finish_look_up(response, await response.awaited.plan())
        assert isinstance(response, bytes)
        seen = decode(response)
        found = seen.answer[0].split()[-1] if seen.answer else seen.rcode
        return found, round(loop.time() - started_at, 1)


@in_virtual_time
async def test_server_answers_until_the_agent_has_synced() -> None:
    agent = StartingAgent()
    for name in ("web.service", "blue.web.service.dc2", "n1.node"):
        assert await agent.ask(name) == ("10.0.0.1", 0)
    assert await agent.ask("nope.service") == ("NXDOMAIN", 0)
    await asyncio.sleep(UNREADY_S_MAX + 1)
    assert await agent.ask() == ("10.0.0.1", 0)
    agent.add_local("web")
    agent.sync()
    assert await agent.ask() == ("10.0.0.9", 0)


@in_virtual_time
@pytest.mark.parametrize(
    "state",
    [
        {"state": State(Sync.SYNCING, Contact.CONNECTED)},
        {"state": State(Sync.PARTIAL, Contact.CONNECTED)},
        {"state": State(Sync.COMPLETE, Contact.ALONE)},
        {"silent": True},
        {"failure": UnreachableError()},
        {"failure": RpcError(ErrorCode.UNKNOWN_METHOD, "an earlier release")},
    ],
)
async def test_query_waits_and_fails_if_no_synced_server_answers(state: dict[str, object]) -> None:
    agent = StartingAgent()
    vars(agent.server.readiness if "state" in state else agent.server).update(state)
    assert await agent.ask() == ("SERVFAIL", WAIT_S)
    agent.add_local("web")
    agent.after(0.5, agent.sync)
    assert await agent.ask() == ("10.0.0.9", 0.5)
    await agent.lookups.close()


@in_virtual_time
async def test_waiting_query_is_answered_once_a_server_is_reachable() -> None:
    agent = StartingAgent()
    agent.server.failure = UnreachableError()
    agent.after(0.45, lambda: setattr(agent.server, "failure", None))
    found, waited_s = await agent.ask()
    assert (found, waited_s < 1) == ("10.0.0.1", True)
    agent.server.failure = UnreachableError()
    await asyncio.sleep(UNREADY_S_MAX + 1)
    assert await agent.ask() == ("SERVFAIL", 0)


@in_virtual_time
async def test_name_above_a_dotted_tag_exists() -> None:
    agent = StartingAgent()
    agent.server.service("web-1", tags=("v1.2",))
    for name in ("2.web.service", "2.web.service.dc2"):
        assert await agent.ask(name) == ("NOERROR", 0)


@in_virtual_time
async def test_own_service_that_the_server_lacks_is_not_nxdomain() -> None:
    agent = StartingAgent()
    agent.add_local("mine")
    assert await agent.ask("mine.service") == ("SERVFAIL", WAIT_S)


@in_virtual_time
async def test_agents_own_acl_rules_and_only_passing_apply() -> None:
    agent = StartingAgent()
    agent.authorizer = None
    assert (await agent.ask(), agent.server.calls) == (("SERVFAIL", WAIT_S), [])
    agent.authorizer = Authorizer(())
    assert await agent.ask() == ("NXDOMAIN", 0)
    assert await agent.ask("n1.node") == ("SERVFAIL", WAIT_S)
    agent.authorizer = EVERYTHING
    agent.server.check(HealthStatus.WARNING)
    assert await agent.ask() == ("10.0.0.1", 0)
    agent.only_passing = True
    agent.lookups.clear()
    assert await agent.ask() == ("NXDOMAIN", 0)
