"""Token resolution on a server, and the lookups that it serves to other agents."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock

import pytest

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.records import GLOBAL_MANAGEMENT, Token, encode_record
from svcmesh.acl.resolver import AclUnavailableError
from svcmesh.acl.token_cache import ResolveToken
from svcmesh.net.rpc import RpcError
from svcmesh.raft.cluster_meta import ClusterId, ClusterMeta
from svcmesh.raft.types import EntryKind, LogEntry, LogIndex, Term
from svcmesh.store.forwarding.tokens import StoredTokens
from svcmesh.store.results import NoLeaderError
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.server import StoreServer
from svcmesh.store.server.token_manager import TokenManager
from svcmesh.store.state import CommandAnswer, encode_command
from svcmesh.store.state.cluster_version import LATEST
from svcmesh.store.state.commands import AclDelete, AclSet, AnyCommand
from svcmesh.store.state.machine import StoreState
from tests.svcmesh.net.rpc.wire import handler_of


def command(command: AnyCommand) -> bytes:
    return encode_command(command, wall_ms=1)


def create_token(name: str) -> bytes:
    token = Token(f"of-{name}", name, policies=(GLOBAL_MANAGEMENT,))
    return command(AclSet(encode_record(token), 0))


class Restarted:
    """A restarted server that has loaded its snapshot but not applied the rest of its log."""

    def __init__(self, *log: bytes) -> None:
        self.state = StoreState()
        self.state.apply(1, create_token("revoked"))
        entries = [
            LogEntry(LogIndex(index), Term(1), EntryKind.COMMAND, data)
            for index, data in enumerate(log, start=2)
        ]
        log_of_it = SimpleNamespace(
            last_term=1, last_index=1 + len(log), between=lambda after, _: entries[after - 1 :]
        )
        self.consensus = SimpleNamespace(
            applied=1,
            has_caught_up=False,
            has_state=True,
            is_stopped=False,
            relies_on_hint=False,
            is_replaying=False,
            wait_for_replay=lambda: asyncio.sleep(0),
            leader=None,
            raft=SimpleNamespace(log=log_of_it),
        )
        self.cluster = SimpleNamespace(is_leaderless=True)

    def tokens(self, *named: str) -> StoredTokens:
        return StoredTokens(cast("StoreServer", self), named.__contains__)


def test_without_a_leader_tokens_resolve_as_of_the_end_of_the_log() -> None:
    deleted = command(AclDelete("token", ["of-revoked"]))
    server = Restarted(create_token("root"), deleted)
    tokens = server.tokens()
    root = tokens.recall("root")
    assert root is not None
    assert root.authorizer.allows(Resource.OPERATOR, AccessLevel.WRITE)
    assert tokens.recall("revoked") is None
    assert tokens.recall("guessed") is None
    # Once there is a leader, the log on disk is no longer used.
    server.cluster.is_leaderless = False
    assert tokens.recall("root") is None


def test_token_from_snapshot_is_used_only_while_the_unapplied_log_confirms_it() -> None:
    deleted = command(AclDelete("token", ["of-revoked"]))
    assert Restarted(deleted).tokens().known("revoked") is None
    server = Restarted(create_token("other"))
    assert server.tokens().known("revoked") is not None
    server.consensus.leader = "s2"
    assert server.tokens().known("revoked") is None


@pytest.mark.parametrize(
    ("name", "value"), [("is_replaying", True), ("is_stopped", True), ("has_state", False)]
)
def test_restarted_server_resolves_no_token_while_its_state_is_in_doubt(name, value) -> None:
    server = Restarted()
    setattr(server.consensus, name, value)
    assert server.tokens().known("revoked") is None


async def test_commit_hint_resolves_committed_tokens_but_not_for_other_agents() -> None:
    server: Any = Restarted(create_token("committed"), create_token("uncommitted"))

    def apply_hint() -> None:
        if not server.consensus.relies_on_hint:
            server.state.apply(2, create_token("committed"))
            server.consensus.applied, server.consensus.relies_on_hint = 2, True

    server.commit_hint = SimpleNamespace(apply=apply_hint)
    server.consensus.barrier = AsyncMock(side_effect=NoLeaderError)
    server.consensus.is_leader = server.consensus.has_lease = False
    tokens = server.tokens()
    tokens._leader_wait = SimpleNamespace(retry=lambda attempt: attempt())

    assert (await tokens.find("committed")).accessor == "of-committed"
    with pytest.raises(AclUnavailableError):
        await tokens.find("uncommitted")
    with pytest.raises(RpcError, match="No server is reachable"):
        await handler_of(tokens.methods, ResolveToken.METHOD)(["secret", "committed"], 1.0)


def test_lookup_by_accessor_requires_a_prepared_query_that_uses_the_token() -> None:
    async def ask(tokens: StoredTokens) -> Any:
        return await handler_of(tokens.methods, ResolveToken.METHOD)(
            ["accessor", "of-revoked"], 1.0
        )

    server = Restarted()
    with pytest.raises(RpcError, match="no prepared query names this token"):
        asyncio.run(ask(server.tokens()))
    accessor, *_ = asyncio.run(ask(server.tokens("of-revoked")))
    assert accessor == "of-revoked"


def test_lookup_of_the_configured_token_waits_until_a_new_cluster_creates_it() -> None:
    async def nothing() -> None:
        return

    async def main() -> None:
        state = StoreState()

        async def propose(command: AnyCommand) -> CommandAnswer:
            return state.apply(state.index + 1, encode_command(command, wall_ms=1))

        raft = SimpleNamespace(term=1, cluster_meta=ClusterMeta(ClusterId("g"), LATEST))
        leader = SimpleNamespace(
            is_leader=True,
            has_lease=True,
            is_established_leader=True,
            has_caught_up=True,
            is_replaying=False,
            raft=raft,
        )
        keeper = TokenManager(cast("Consensus", leader), state, propose, management_secret="root")
        settling = SimpleNamespace(settle=nothing)
        server = SimpleNamespace(
            state=state, consensus=leader, session_invalidator=settling, tokens=keeper
        )
        tokens = StoredTokens(cast("StoreServer", server), lambda _: False)
        lookup = asyncio.create_task(tokens.find("root"))
        assert await tokens.find("guessed") is None
        assert not lookup.done()
        creating = asyncio.create_task(keeper.run())
        token = await lookup
        creating.cancel()
        assert token is not None
        assert token.authorizer.allows(Resource.ACL, AccessLevel.WRITE)

    asyncio.run(main())


async def test_restarted_server_waits_for_the_leader_to_resolve_its_own_requests_tokens() -> None:
    server: Any = Restarted(create_token("root"))
    attempt_count = 0

    async def barrier(*, by_lease: bool) -> None:
        nonlocal attempt_count
        attempt_count += 1
        if attempt_count < 4:
            raise NoLeaderError
        server.state.apply(2, create_token("root"))

    server.consensus.barrier = barrier
    server.consensus.is_leader = server.consensus.has_lease = False
    tokens = server.tokens()
    server.tokens = SimpleNamespace(will_create=lambda _: False)

    # Another agent can ask a different server instead of waiting.
    with pytest.raises(RpcError, match="No server is reachable"):
        await handler_of(tokens.methods, ResolveToken.METHOD)(["secret", "root"], 1.0)
    assert (await tokens.find("root")).accessor == "of-root"


def test_local_token_resolves_before_the_first_replication_but_the_anonymous_one_does_not():
    server = Restarted()
    server.state.apply(2, command(AclSet(encode_record(Token("a", "local", is_local=True)), 0)))
    server.consensus.has_caught_up = True
    tokens = server.tokens()
    assert tokens.known("anonymous")
    tokens.explain_missing_replica = lambda: "not replicated"
    assert (tokens.known("local").accessor, tokens.known("anonymous")) == ("a", None)
