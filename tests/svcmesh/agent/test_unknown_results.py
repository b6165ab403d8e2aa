"""Every way to read instances, in every state in which the agent cannot know the answer.

No cell of that table may be an empty success. Each reader is first tried on the healthy agent,
where it must be one: otherwise the table would not show anything.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import aiohttp
import pytest
from dnslib import RCODE, DNSRecord

from dnsserver.names import QueryName, ServiceName
from svcmesh.agent.agent import Agent
from svcmesh.api.common import readiness as http_readiness
from svcmesh.api.common.forwarded_messages import PackedRequest
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.client import AsyncClient, ClientError
from svcmesh.client.transport import Transport
from svcmesh.cluster.lan.lost_peers import LostPeers
from svcmesh.cluster.wan.messages import Execute
from svcmesh.cluster.wan.pool.wan import WanPool
from svcmesh.config import load_config
from svcmesh.dns import readiness as dns_readiness
from svcmesh.dns.remote_codec import LookupLocalRoute, LookupLocalService, LookupNode, LookupService
from svcmesh.errors import SvcmeshError
from svcmesh.integrations.eureka import server as eureka
from svcmesh.integrations.templates.runner import Job
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.net.api_connection import resolve_api_connection
from svcmesh.net.rpc import ErrorCode, Rpc, RpcError, RpcPool
from svcmesh.queries.codec import ExecuteNamedQuery, ExecuteQuery, pack_query
from tests.support.builders import new_instances, new_rpc_pool, new_template_runner
from tests.support.patience import until
from tests.svcmesh.api.client import Client
from tests.svcmesh.queries.records import query_record

ADDRESS = f"127.48.{os.getpid() >> 8 & 255}.{os.getpid() & 255}"
"""Differs between test processes, so that the agent can use its default ports."""
HTTP, EUREKA = f"http://{ADDRESS}:8500", f"http://{ADDRESS}:8761"


@dataclass
class Readers:
    """Each method returns True if the result is an empty success."""

    agent: Agent
    session: aiohttp.ClientSession
    calls: RpcPool
    folder: Path

    async def dns(self, name: str, type_: str = "A") -> bool:
        reader, writer = await asyncio.open_connection(ADDRESS, 8600)
        question = DNSRecord.question(name if name[-1] == "." else f"{name}.consul", type_).pack()
        writer.write(len(question).to_bytes(2) + question)
        reply = DNSRecord.parse(
            await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
        )
        writer.close()
        await writer.wait_closed()
        return not reply.rr and reply.header.rcode != RCODE.SERVFAIL

    async def http(self, path: str, base: str = f"{HTTP}/v1/") -> bool:
        answer = await Client(self.session, base).get(path, Accept="application/json")
        if answer.status != 200:
            return answer.status == 404
        value = answer.json
        if isinstance(value, dict):
            return not value.get("Nodes", value.get("Services", value))
        return not value or ("routed" in path and not any("Routing" in one for one in value))

    async def blocking(self, path: str) -> bool:
        """Wait for the timeout of a blocking query, whose response may have been cached."""
        return await self.http(f"{path}&index={self.agent.parts.view.index}&wait=1ms")

    async def rpc(self, request: Rpc, field: str = "") -> bool:
        """Send a request as another datacenter, or a starting client agent, does."""
        wrapped = Execute("dc1", request.METHOD, request.body(), b"id", False, 0.0)
        try:
            body = await self.calls.call((ADDRESS, 8300), wrapped, timeout_s=60)
        except RpcError as error:
            return error.code == ErrorCode.QUERY_NOT_FOUND
        found = request.response_untrusted(body)
        return (getattr(found, field) if field else found) in (None, [], b"[]")

    async def xds(self, name: ServiceName | QueryName) -> bool:
        parts = self.agent.parts
        source = new_instances(
            parts.config, parts.view, None, parts.readiness, parts.queries, router=parts.router
        )
        try:
            found = await source.find(name, "", 0)
        except SvcmeshError:
            return False
        return not (found.shares or any(found.instances))

    async def python(self, read: Callable[[AsyncClient], Awaitable[object]]) -> bool:
        async with AsyncClient(HTTP) as client:
            try:
                return not await read(client)
            except ClientError:
                return False

    async def picker(self, name: str) -> bool:
        # A picker retries errors until its timeout.
        timeout_s = 60 if self.agent.parts.readiness.doubt is None else 0.05

        async def read(client: AsyncClient) -> object:
            async with client.picker(name, timeout_s=timeout_s) as picker:
                return picker.instances

        return await self.python(read)

    async def template(self, expression: str) -> bool:
        source, target = self.folder / "source", self.folder / "target"
        source.write_text(f"{{{{ {expression} | length }}}}")
        target.unlink(missing_ok=True)
        transport = Transport(resolve_api_connection(HTTP))
        try:
            await new_template_runner(transport, [Job(source, target)], wait_s=0).run_once()
        finally:
            await transport.close()
        return target.exists() and target.read_text() == "0"


def local_reads(read: Readers) -> dict[str, Callable[[], Awaitable[bool]]]:
    """`none` is unknown, `down` is critical, and the policy `routed` has the target `down`."""
    query = pack_query(query_record("q", service="down"))
    ways = [
        partial(read.dns, "down.query"),
        partial(read.dns, "none.query"),
        partial(read.dns, "none.node"),
        partial(read.dns, "none.connect"),
        partial(read.dns, "parent.service"),
        partial(read.dns, "9.9.9.10.in-addr.arpa.", "PTR"),
        partial(read.http, "catalog/service/none"),
        partial(read.http, "catalog/connect/none"),
        partial(read.http, "catalog/node/none"),
        partial(read.http, "catalog/node-services/none"),
        partial(read.http, "catalog/services?node-meta=a:b"),
        partial(read.http, "health/connect/none"),
        partial(read.http, "query/down/execute"),
        partial(read.http, "query/none/execute"),
        partial(read.http, "routing/none"),
        partial(read.http, "apps/NONE", f"{EUREKA}/eureka/"),
        partial(read.rpc, LookupNode("none", None, "", 0.0), "node"),
        partial(read.rpc, ExecuteQuery(query, 0)),
        partial(read.rpc, ExecuteNamedQuery("down", "", 0), "rows"),
        partial(read.rpc, ExecuteNamedQuery("none", "", 0)),
        partial(read.rpc, LookupLocalRoute("routed", None, "", "n2", None, False), "targets"),
        partial(read.xds, QueryName("down", None)),
    ]
    for name in ("none", "down", "routed"):
        passing = f"health/service/{name}?passing"
        ways += [
            partial(read.dns, f"{name}.service"),
            partial(read.dns, f"{name}.service.dc1"),
            partial(read.dns, f"tag.{name}.service"),
            partial(read.dns, f"_{name}._tcp.service", "SRV"),
            partial(read.http, passing),
            partial(read.http, f"{passing}&cached"),
            partial(read.http, f"{passing}&merge-central-config"),
            partial(read.http, f"health/service/{name}?routed"),
            partial(read.blocking, passing),
            partial(read.rpc, LookupService(name, None, "", 0.0), "instances"),
            partial(read.rpc, LookupLocalService(name, "tag"), "instances"),
            partial(read.rpc, PackedRequest("GET", f"/v1/{passing}", {}, b"", "n2", ""), "content"),
            partial(read.xds, ServiceName(name, None, None)),
            partial(read.python, partial(AsyncClient.instances, service=name)),
            partial(read.template, f'service("{name}", health="usable")'),
            partial(read.picker, name),
            partial(read.template, f'routed("{name}")'),
            partial(read.template, f'servers("{name}")'),
        ]
    return {f"{way.func.__name__}{way.args}": way for way in ways}


def remote_reads(read: Readers) -> dict[str, Callable[[], Awaitable[bool]]]:
    """The query and the policy `far` fail over to `dc2`, which the agent does not list."""
    ways = [
        partial(read.dns, "none.service.dc2"),
        partial(read.dns, "none.node.dc2"),
        partial(read.dns, "none.query.dc2"),
        partial(read.dns, "far.query"),
        partial(read.dns, "far.service"),
        partial(read.dns, "nearest.service"),
        partial(read.http, "query/far/execute"),
        partial(read.http, "health/service/far?routed"),
        partial(read.http, "health/service/nearest?routed"),
        partial(read.xds, ServiceName("far", None, None)),
        partial(read.xds, QueryName("far", None)),
        partial(read.template, 'routed("far")'),
    ]
    return {f"{way.func.__name__}{way.args}": way for way in ways}


async def empty_successes(ways: dict[str, Callable[[], Awaitable[bool]]]) -> list[str]:
    return [name for name, way in ways.items() if await way()]


@asynccontextmanager
async def running_agent(folder: Path) -> AsyncIterator[Readers]:
    flags = {"dev": True, "node": "n1", "bind": ADDRESS, "client": ADDRESS}
    async with AsyncExitStack() as stack:
        agent = Agent(load_config(flags | {"hcl": ["ports { eureka = 8761 }"]}, []), DataDir(None))
        stack.push_async_callback(agent.close)
        await agent.start()
        await until(lambda: agent.parts.store.access.is_leader)
        session, calls = await stack.enter_async_context(aiohttp.ClientSession()), new_rpc_pool()
        stack.push_async_callback(calls.close)
        failover = {"Service": "down", "Failover": {"Datacenters": ["dc2"]}}
        for method, path, body in [
            ("PUT", "agent/service/register", {"Name": "down", "Check": {"TTL": "1h"}}),
            ("PUT", "routing/routed", {"Targets": [{"Name": "down"}]}),
            ("PUT", "routing/child.parent", {"Targets": [{"Name": "consul"}]}),
            ("PUT", "routing/far", {"Failover": ["far.service.dc2"]}),
            ("PUT", "routing/nearest", {"NearestN": 1}),
            ("POST", "query", {"Name": "down", "Service": {"Service": "down"}}),
            ("POST", "query", {"Name": "far", "Service": failover}),
        ]:
            answer = await Client(session, HTTP).call(method, f"/v1/{path}", json=body)
            assert answer.status == 200, answer.text
        yield Readers(agent, session, calls, folder)


def be_alone(readiness: Readiness) -> None:
    readiness.note_peers(are_lost=True, is_leader=False, heard_at=0.0)


STATES: dict[str, Callable[[Readiness], None]] = {
    "first sync": lambda one: one.change(Sync.SYNCING),
    "interrupted sync": lambda one: one.change(Sync.PARTIAL),
    "restart without peers": lambda one: one.change(Sync.PARTIAL, is_isolated=True),
    "alone": be_alone,
}


@pytest.fixture(autouse=True)
def _without_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_readiness, "WAIT_S", 0.0)
    monkeypatch.setattr(dns_readiness, "WAIT_S", 0.0)
    monkeypatch.setattr(eureka, "READY_S", 0.0)
    # The tests set the state, which the agent's real view of its peers must not replace.
    monkeypatch.setattr(LostPeers, "_update", lambda _: None)


@pytest.mark.parametrize("state", STATES)
async def test_no_read_is_an_empty_success_while_the_catalog_is_in_doubt(
    state: str, tmp_path: Path
) -> None:
    async with running_agent(tmp_path) as readers:
        ways = local_reads(readers)
        # This also fills the caches.
        assert await empty_successes(ways) == list(ways)
        STATES[state](readers.agent.parts.readiness)
        assert await empty_successes(ways) == []
        assert await readers.dns("consul.service") is False


@pytest.mark.parametrize("is_learning", [False, True])
async def test_no_read_is_an_empty_success_while_the_list_of_datacenters_is_incomplete(
    is_learning: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(WanPool, "is_learning", is_learning)
    async with running_agent(tmp_path) as readers:
        ways = remote_reads(readers)
        assert await empty_successes(ways) == ([] if is_learning else list(ways))


async def test_agent_that_is_alone_serves_its_instances_and_the_lists_for_diagnosis(
    tmp_path: Path,
) -> None:
    async with running_agent(tmp_path) as readers:
        be_alone(readers.agent.parts.readiness)
        client = Client(readers.session, f"{HTTP}/v1/")
        for path in (
            "health/service/consul?passing", "health/service/down", "catalog/service/down",
            "catalog/nodes?node-meta=a:b", "health/state/warning", "health/checks/none",
            "health/node/none", "agent/members", "agent/why/service/down", "agent/overview",
            "internal/ui/services", "internal/ui/nodes", "catalog/details", "query",
            "routing?status&service=none",
        ):  # fmt: skip
            answer = await client.get(path)
            assert (path, answer.status) == (path, 200)
        async with asyncio.timeout(60):
            # The agent reuses its findings for a moment.
            while "is alone" not in (await client.get("agent/doctor")).text:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
