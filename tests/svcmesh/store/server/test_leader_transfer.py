"""When a follower asks the leader to transfer leadership."""

import asyncio
from types import SimpleNamespace
from typing import cast

import pytest

from svcmesh.cluster.common.tags import StoreTag
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.net.rpc import RpcPool
from svcmesh.raft.types import Membership, ServerId
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.leader_transfer import STEADY_S, LeaderTransfer
from tests.svcmesh.net.rpc.wire import on_the_wire

OLD, NEW = 3, 4


class Calls:
    """A fake RPC pool that records calls."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, object]] = []

    @on_the_wire
    async def call(self, to: tuple[str, int], _: str, body: object, *, timeout_s: float) -> object:
        self.asked.append((to[0], body))
        return {"is_done": True}


@pytest.mark.parametrize(
    ("own", "reads", "asks"),
    [
        ("b", {"a": OLD, "b": NEW, "c": OLD}, True),
        ("b", {"a": NEW, "b": NEW, "c": OLD}, False),
        # Only the upgraded server with the lowest ID sends the request.
        ("c", {"a": OLD, "b": NEW, "c": NEW}, False),
    ],
)
def test_one_upgraded_server_requests_transfer_from_older_leader(
    own: str, reads: dict[str, int], *, asks: bool
) -> None:
    servers = [
        KnownServer(id_, id_, (id_, 8300), 0, ServerLiveness.ALIVE, store=StoreTag(version, "g"))
        for id_, version in reads.items()
    ]
    members = Membership.of({ServerId(id_) for id_ in reads})
    consensus = SimpleNamespace(id=own, leader="a", raft=SimpleNamespace(members=members))
    calls = Calls()

    async def scenario() -> None:
        newest = LeaderTransfer(
            cast("Consensus", consensus), cast("RpcPool", calls), version_max=NEW, ping=None
        )
        for now in (100.0, 100.0 + STEADY_S / 2, 100.0 + STEADY_S, 101.0 + STEADY_S):
            await newest.maybe_request_transfer(servers, now=now)

    asyncio.run(scenario())
    assert calls.asked == ([("a", ["transfer", [own], 1])] if asks else [])


@pytest.mark.parametrize(
    ("own", "failed", "last_contact_ms", "asks"),
    [
        pytest.param("b", "a", 50, True, id="leader without gossip"),
        pytest.param("c", "a", 50, False, id="another follower has a lower ID"),
        pytest.param("b", "ac", 50, False, id="follower without gossip"),
        pytest.param("b", "a", 900, False, id="dead leader"),
        pytest.param("b", "c", 50, False, id="dead follower"),
    ],
)
def test_follower_replaces_a_leader_that_only_gossip_has_lost(own, failed, last_contact_ms, asks):
    presence = {id_: ServerLiveness("failed" if id_ in failed else "alive") for id_ in "abc"}
    tag = StoreTag(NEW, "g")
    servers = [KnownServer(id_, id_, (id_, 8300), 0, presence[id_], store=tag) for id_ in "abc"]
    raft = SimpleNamespace(members=Membership.of(set("abc")))
    consensus = SimpleNamespace(id=own, leader="a", raft=raft, last_contact_ms=last_contact_ms)
    calls = Calls()
    transfer = LeaderTransfer(consensus, calls, version_max=NEW, ping=None)
    for now in (100.0, 101.0):
        asyncio.run(transfer.maybe_request_transfer(servers, now=now))
    assert calls.asked == ([("a", ["transfer", [own], 1])] if asks else [])


@pytest.mark.parametrize("answers", [True, False])
def test_follower_replaces_a_failed_leader_only_if_a_quorum_answers_its_pings(answers):
    presence = {"a": ServerLiveness.FAILED, "b": ServerLiveness.ALIVE, "c": ServerLiveness.ALIVE}
    servers = [KnownServer(id_, id_, (id_, 8300), 0, presence[id_]) for id_ in "abc"]
    raft = SimpleNamespace(members=Membership.of(set("abc")))
    consensus = SimpleNamespace(id="b", leader="a", raft=raft, last_contact_ms=50)
    calls = Calls()

    async def ping(name):
        return answers or name == "b"

    transfer = LeaderTransfer(consensus, calls, ping=ping)
    asyncio.run(transfer.maybe_request_transfer(servers, now=100.0))
    assert bool(calls.asked) == answers
