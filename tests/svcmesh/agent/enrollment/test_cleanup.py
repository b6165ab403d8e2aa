import asyncio
import time
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from svcmesh.acl.records import Token, encode_record
from svcmesh.agent.enrollment import cleanup
from svcmesh.agent.enrollment.cleanup import EnrollmentCleanup, GetUnseen
from svcmesh.store.state import encode_command
from svcmesh.store.state.acl_component import AclComponent
from svcmesh.store.state.commands import AclSet, AnyCommand, JoinTokenCreate
from svcmesh.store.state.join_token_component import JoinTokenComponent
from svcmesh.store.state.machine import StoreState
from tests.support.virtual import run
from tests.svcmesh.agent.enrollment.node_names import (
    CLIENT,
    EPHEMERAL,
    agent_token,
    conflict,
    member,
)

HOUR_S = 3600.0


class Leader:
    def __init__(self) -> None:
        self.state, self.members = StoreState(), list[Any]()
        self.raft = SimpleNamespace(term=1)
        self.consensus = SimpleNamespace(is_leader=True, is_established_leader=True, raft=self.raft)
        self.store: Any = SimpleNamespace(service=self)
        server: Any = SimpleNamespace(state=self.state, consensus=self.consensus)
        lan: Any = SimpleNamespace(members=lambda: self.members, force_leave=self._force_leave)
        self.cleanup = EnrollmentCleanup(self.store, server, lan, datacenter="dc1")

    def _force_leave(self, name: str, *, prune: bool) -> None:
        self.members = [member("left", name) if one.name == name else one for one in self.members]

    async def write(self, command: AnyCommand) -> Any:
        outcome, result = self.state.apply(self.state.index + 1, encode_command(command, wall_ms=1))
        assert outcome == "ok"
        return result

    def nodes(self) -> set[str]:
        tokens = self.state.part(AclComponent).all(Token)
        return {identity.node for token in tokens for identity in token.nodes}


@pytest.fixture(autouse=True)
def _rare_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cleanup, "CHECK_S", 300.0)


def test_ephemeral_token_is_deleted_after_one_leader_missed_the_node_for_a_day() -> None:
    async def scenario() -> None:
        leader = Leader()
        for used, node in ((CLIENT, "fixed"), (EPHEMERAL, "gone"), (EPHEMERAL, "back")):
            await leader.write(AclSet(encode_record(agent_token(used, node)), 0))
        task = asyncio.create_task(leader.cleanup.run())
        await asyncio.sleep(23 * HOUR_S)
        leader.raft.term += 1
        await asyncio.sleep(22 * HOUR_S)
        leader.members = [member("alive", "back"), member("failed", "gone")]
        await asyncio.sleep(HOUR_S)
        leader.members = []
        assert leader.nodes() == {"fixed", "gone", "back"}
        await asyncio.sleep(2 * HOUR_S)
        assert leader.nodes() == {"fixed", "back"}
        await asyncio.sleep(23 * HOUR_S)
        assert leader.nodes() == {"fixed"}
        task.cancel()

    run(scenario())


def test_name_of_a_failed_ephemeral_node_stays_free_after_its_token_is_deleted() -> None:
    async def scenario() -> None:
        leader = Leader()
        await leader.write(AclSet(encode_record(agent_token(EPHEMERAL)), 0))
        leader.members = [member("failed"), member("failed", "fixed")]
        task = asyncio.create_task(leader.cleanup.run())
        await asyncio.sleep(25 * HOUR_S)
        task.cancel()
        assert not leader.nodes()
        web, fixed = (one.status.value for one in leader.members)
        assert not conflict(EPHEMERAL, web)
        assert fixed == "failed"

    run(scenario())


def test_absence_restarts_when_a_new_host_takes_the_name() -> None:
    async def scenario() -> None:
        leader, token = Leader(), agent_token(EPHEMERAL)
        first = await leader.write(AclSet(encode_record(token), 0))
        assert await leader.cleanup.unseen_s(GetUnseen(token.id, first)) == 0
        await asyncio.sleep(700)
        assert await leader.cleanup.unseen_s(GetUnseen(token.id, first)) == pytest.approx(700)
        second = await leader.write(AclSet(encode_record(token), first))
        for index in (first, second):
            assert await leader.cleanup.unseen_s(GetUnseen(token.id, index)) == 0

    run(scenario())


def test_expired_join_token_is_kept_for_a_week() -> None:
    async def scenario() -> None:
        leader = Leader()
        for id_, days in (("old", 8), ("recent", 6), ("never", 0)):
            expires_ns = days and time.time_ns() - days * 86_400 * 10**9
            await leader.write(JoinTokenCreate(replace(CLIENT, id=id_, expires_ns_utc=expires_ns)))
        task = asyncio.create_task(leader.cleanup.run())
        await asyncio.sleep(HOUR_S)
        task.cancel()
        restored = StoreState()
        restored.restore(restored.load(leader.state.freeze()))
        assert [one.id for one in restored.part(JoinTokenComponent).all()] == ["recent", "never"]

    run(scenario())


def test_pruned_ephemeral_node_loses_its_name_at_once() -> None:
    async def scenario() -> None:
        leader, token = Leader(), agent_token(EPHEMERAL)
        request = GetUnseen(token.id, await leader.write(AclSet(encode_record(token), 0)))
        leader.members = [member("failed")]
        assert await leader.cleanup.unseen_s(request) == 0
        leader.members = []
        assert not conflict(EPHEMERAL, "", token, unseen_s=await leader.cleanup.unseen_s(request))
        leader.raft.term += 1
        assert await leader.cleanup.unseen_s(request) == 0

    run(scenario())


def test_leader_deletes_nothing_until_it_is_established() -> None:
    async def scenario() -> None:
        leader = Leader()
        leader.consensus.is_established_leader = False
        await leader.write(JoinTokenCreate(replace(CLIENT, expires_ns_utc=1)))
        task = asyncio.create_task(leader.cleanup.run())
        await asyncio.sleep(HOUR_S)
        assert leader.state.index == 1
        leader.consensus.is_established_leader = True
        await asyncio.sleep(HOUR_S)
        task.cancel()
        assert not leader.state.part(JoinTokenComponent).all()
        assert leader.state.index == 2, "a check that finds nothing must not write to the log"

    run(scenario())


def test_follower_asks_the_leader_how_long_a_node_is_gone() -> None:
    async def scenario() -> None:
        follower = Leader()
        follower.consensus.is_leader = False
        follower.store.access = SimpleNamespace(forward=lambda *_, **__: asyncio.sleep(0, 42.0))
        assert await follower.cleanup.unseen_s(GetUnseen("id", 1)) == 42

    run(scenario())


def test_members_match_their_tokens_in_every_spelling() -> None:
    async def scenario() -> None:
        leader = Leader()
        for node in ("live", "gone", "going"):
            await leader.write(AclSet(encode_record(agent_token(EPHEMERAL, node)), 0))
        leader.members = [
            *(member("alive", "Live"), member("failed", "live")),
            *(member("failed", "Gone"), member("leaving", "going")),
        ]
        task = asyncio.create_task(leader.cleanup.run())
        await asyncio.sleep(25 * HOUR_S)
        task.cancel()
        assert leader.nodes() == {"live"}
        assert [one.status.value for one in leader.members[2:]] == ["left", "leaving"]

    run(scenario())
