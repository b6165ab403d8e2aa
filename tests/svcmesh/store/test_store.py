"""The store's RPC methods, blocking queries and diagnostics."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossip.serf.events import MemberStatus
from svcmesh.acl.authorizer import EVERYTHING
from svcmesh.acl.token_sync import NOTHING
from svcmesh.agent.diagnostics import store_facts
from svcmesh.agent.rpc.rpc_authorization import authorized_methods
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.errors import SvcmeshError
from svcmesh.mesh.serving import packed_update
from svcmesh.net.rpc import RpcError, RpcPool, RpcRefusedError
from svcmesh.store.forwarding.leader_wait import LeaderWaitPolicy
from svcmesh.store.forwarding.operator_messages import ClusterHealth
from svcmesh.store.forwarding.search import SearchRequest
from svcmesh.store.results import ConsistencyMode
from svcmesh.store.state import encode_command
from svcmesh.store.state.commands import KvSet
from svcmesh.store.state.reads import AnyQuery, KvGet, KvList, ReadTransaction, SessionGet
from tests.support.builders import new_consistent_store, new_rpc_pool, new_servers
from tests.svcmesh.api.fakes import member
from tests.svcmesh.net.rpc.wire import handler_of, on_the_wire
from tests.svcmesh.store.single_server import OUR_ID, server_store

LEAVES = (
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats()
    | st.sampled_from(["default", "stale", "kv.get", "kv.list", "txn.read", "\u00b2", ""])
    | st.sampled_from([b"", b"\x80", b"\xc1"])
)  # fmt: skip
BODIES = st.recursive(LEAVES, lambda inner: st.lists(inner, max_size=7), max_leaves=12) | (
    st.tuples(
        st.sampled_from(["kv.get", "kv.list", "kv.keys", "kv.at", "kv.changes", "txn.read"]),
        st.lists(LEAVES | st.lists(LEAVES), max_size=3),
        st.sampled_from(["stale", "default"]),
        st.integers(0, 2**64 - 1),
        st.floats(),
        st.integers(),
    ).map(list)
)


@given(st.lists(BODIES, min_size=1, max_size=30))
@example([[], {}, [["x"]], ["kv.list", [5], "stale", 0, 0, 0], ["x", 2**64 - 1]])
@settings(max_examples=25, deadline=None)
def test_rpc_methods_respond_to_or_reject_arbitrary_bodies(bodies: list[object]) -> None:
    async def scenario() -> None:
        store = server_store()
        for method in authorized_methods(store.methods, None).calls.values():
            for body in bodies:
                # Nothing is written, so blocking queries time out.
                with suppress(RpcError, TimeoutError):
                    async with asyncio.timeout(0.05):
                        await method(body, 0.01)
        await store.close()

    asyncio.run(scenario())


@pytest.mark.parametrize("question", [KvGet("app/color"), KvList("app/")])
def test_blocking_query_on_an_empty_store_waits_for_the_first_write(
    question: AnyQuery,
) -> None:
    async def scenario() -> None:
        store = server_store()
        assert store.server is not None
        await store.server.consensus.bootstrap()
        query = partial(store.service.query, question, mode=ConsistencyMode.STALE)
        first = await query()
        watching = asyncio.ensure_future(query(index=first.index, wait_s=60.0))
        await asyncio.sleep(0.01)
        assert not watching.done()
        command = encode_command(KvSet("app/color", b"red", 0), wall_ms=1)
        store.server.state.apply(5, command)
        assert (await watching).index == 5
        await store.close()

    asyncio.run(scenario())


UNLOADED_READS: dict[str, Callable[[Any], Awaitable[object]]] = {
    "key": lambda store: store.service.query(KvGet("k"), mode=ConsistencyMode.STALE),
    "blocking": lambda store: store.service.query(
        KvList(""), mode=ConsistencyMode.STALE, index=9, wait_s=1.0
    ),
    "session": lambda store: store.service.query(SessionGet("id"), mode=ConsistencyMode.STALE),
    "transaction": lambda store: store.service.query(
        ReadTransaction([]), mode=ConsistencyMode.STALE
    ),
    "snapshot": lambda store: store.snapshots.save(ConsistencyMode.STALE),
    "snapshot-rpc": lambda store: handler_of(store.snapshots.methods, "snapshot.open")(
        "stale", 1.0
    ),
    "search": lambda store: store.search.find(SearchRequest(("k",), 5), EVERYTHING),
    "mesh": lambda store: store.mesh.use(),
    "mesh-replica": lambda store: packed_update(store.mesh, NOTHING, has_config=False),
    "token-secrets": lambda store: store.tokens.find_secrets(["accessor"]),
    "token-replica": lambda store: handler_of(store.methods, "acl.book")(["n2", 0, 0], 1.0),
}


@pytest.mark.parametrize("read", UNLOADED_READS)
def test_server_rejects_reads_until_its_state_is_loaded(
    read: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(LeaderWaitPolicy, "should_retry", lambda _: False)

    async def scenario() -> None:
        store = server_store()
        with pytest.raises(SvcmeshError, match=r"No cluster leader|No server is reachable"):
            await UNLOADED_READS[read](store)
        await store.close()

    asyncio.run(scenario())


def test_live_server_that_does_not_respond_to_the_leader_is_reported() -> None:
    """For example a server with a full disk, which other agents cannot otherwise detect."""

    async def health() -> ClusterHealth:
        shown = [("a", "alive", 0.0), ("b", "alive", 7.2), ("c", "failed", 60.0)]
        servers = [
            SimpleNamespace(id=name, name=name, presence=presence, last_contact_s=contact_s)
            for name, presence, contact_s in shown
        ]
        return ClusterHealth(is_healthy=False, tolerance=0, servers=servers)

    async def problems() -> list[str]:
        store = server_store()
        store.operator.health = health
        try:
            return [*await store.problems()]
        finally:
            await store.close()

    unlisted, problem = asyncio.run(problems())
    assert unlisted.startswith("c has failed, and is still a Raft member")
    assert problem.startswith("b has not answered the leader for 7 s")


class Closed(RpcPool):
    """An RPC pool whose connections are all rejected."""

    @on_the_wire
    async def call(self, *_: object, **__: object) -> object:
        raise RpcRefusedError("our certificate has expired", is_listening=True)


@pytest.mark.parametrize(
    ("status", "cause"),
    [
        (MemberStatus.ALIVE, "our certificate has expired"),
        (MemberStatus.FAILED, "a server does not answer"),
    ],
)
def test_agent_that_reaches_no_server_reports_the_cause(status: MemberStatus, cause: str) -> None:
    async def main() -> None:
        node = LocalNode("n1", OUR_ID, "dc1", epoch=1, index_start=1, expects_peers=False)
        catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
        server = member("s1", status, role="consul", svcmesh="0.1.0", id="s1", store="3:g")
        calls = Closed(policy=None)
        store = new_consistent_store(OUR_ID, catalog, new_servers(lambda: [server]), calls, None)
        found = await store.diagnose_no_leader()
        assert found is not None
        assert found.cause == cause
        await store.close()

    asyncio.run(main())


async def test_client_that_waits_for_a_lost_cluster_names_the_replacement() -> None:
    node = LocalNode("n1", OUR_ID, "dc1", epoch=1, index_start=1, expects_peers=False)
    catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
    tags = {"role": "consul", "svcmesh": "1.0.0"}
    members = [member("old", MemberStatus.ALIVE, id="old", store="3:g", **tags)]
    servers = new_servers(lambda: tuple(members))
    assert [server.name for server in servers.alive()] == ["old"]
    members[:] = [
        member("old", MemberStatus.FAILED, id="old", store="3:g", **tags),
        member("new", MemberStatus.ALIVE, id="new", store="3:h", **tags),
    ]
    store = new_consistent_store(OUR_ID, catalog, servers, Closed(policy=None), None)
    found = await store.diagnose_no_leader()
    await store.close()
    assert "running on new. If it is the replacement, restore your backup" in found.reason


def test_agent_that_knows_no_server_gives_that_as_the_cause(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(LeaderWaitPolicy, "should_retry", lambda _: False)

    async def scenario() -> None:
        node = LocalNode("n1", OUR_ID, "dc1", epoch=1, index_start=1, expects_peers=False)
        catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
        store = new_consistent_store(OUR_ID, catalog, new_servers(list), new_rpc_pool(), None)
        with pytest.raises(SvcmeshError, match=r"No cluster leader.*knows of no server"):
            await store.operator.health()
        await store.close()

    asyncio.run(scenario())


async def test_client_without_consul_servers_sends_no_request_before_the_cutover(monkeypatch):
    monkeypatch.setattr(LeaderWaitPolicy, "should_retry", lambda _: False)
    node = LocalNode("n1", OUR_ID, "dc1", epoch=1, index_start=1, expects_peers=False)
    catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
    members = [member("s1", role="consul", svcmesh="2.0.0", id="s1", store="3:g")]
    servers, calls, is_lacking = new_servers(lambda: members), Closed(policy=None), True
    store = new_consistent_store(
        OUR_ID, catalog, servers, calls, None, lacks_consul_servers=lambda: is_lacking
    )
    write = partial(store.service.write, KvSet("key", b"value", 0))
    for request in (
        write,
        store.operator.health,
        partial(store.snapshots.save, ConsistencyMode.STALE),
    ):
        with pytest.raises(SvcmeshError, match=r"set consul\.servers on this agent"):
            await request()
    assert (await store_facts(store, None)).lacks_consul_servers

    is_lacking = False
    with pytest.raises(SvcmeshError, match="our certificate has expired"):
        await write()
    with pytest.raises(SvcmeshError, match=r"^(?!.*consul\.servers)"):
        await store.snapshots.save(ConsistencyMode.STALE)
    await store.close()
