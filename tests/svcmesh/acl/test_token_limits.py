"""A token grants nothing after it expires or if its rules are unreadable, and no secrets."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from svcmesh.acl import token_replica
from svcmesh.acl.agent_tokens import TokenKind
from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.acl.records import GLOBAL_MANAGEMENT, Policy, Token
from svcmesh.agent.acl.acl_replication import AclReplicationEndpoint, FetchRecords
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import RpcError
from svcmesh.store.forwarding import tokens as stored_tokens
from tests.support.virtual import in_virtual_time
from tests.svcmesh.acl.token_server import SECRET, Server, may_read, new_replica, own_tokens
from tests.svcmesh.agent.acl.datacenter import Datacenter
from tests.svcmesh.api.acl_fakes import Tokens, agent_with_acls
from tests.svcmesh.net.rpc.wire import handler_of
from tests.svcmesh.store.restarted import create, restarted
from tests.svcmesh.store.state.acl_world import World

HOUR_S = 3600


def test_replicated_token_expires_without_a_server(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        monkeypatch.setattr(token_replica, "boot_time", lambda: 0.0)
        server, replica = Server(), new_replica(GroupCommitter(DataDir(None)))
        expires_ns = time.time_ns() + HOUR_S * 10**9
        server.write(Token("a", SECRET, policies=("p",), expires_ns_utc=expires_ns))
        await server.sync(replica)
        assert may_read(replica, SECRET)
        monkeypatch.setattr(token_replica, "boot_time", lambda: HOUR_S + 1.0)
        assert replica.known(SECRET) is None

    asyncio.run(scenario())


@pytest.mark.parametrize("has_caught_up", [False, True])
@in_virtual_time
async def test_token_that_a_server_has_cached_expires(monkeypatch, has_caught_up) -> None:
    expires_ns = time.time_ns() + HOUR_S * 10**9
    async with restarted(committed=[create(SECRET, expires_ns_utc=expires_ns)]) as server:
        await (server.catch_up() if has_caught_up else server.hinted_acls.settle())
        tokens = server.source
        assert await tokens.find(SECRET) is not None
        assert tokens.left_s(SECRET) == pytest.approx(HOUR_S, rel=0.1)
        later = SimpleNamespace(time_ns=lambda: expires_ns + 10**9)
        monkeypatch.setattr(stored_tokens, "time", later)
        assert tokens.known(SECRET) is None


def test_policy_that_cannot_be_parsed_denies_everything() -> None:
    world = World()
    world.put(Policy("p", "broken", text="key {"))
    world.put(Token("a", SECRET, policies=(GLOBAL_MANAGEMENT, "p")))
    assert world.may(SECRET, Resource.KEY, AccessLevel.READ, "k") is False


async def test_replication_requires_acl_write_and_omits_local_tokens() -> None:
    primary = Datacenter()
    await primary.put(Token("global", "s1"), Token("local", "s2", is_local=True))
    resolver = agent_with_acls(Tokens({"reader": "acl:r", "writer": "acl:w"})).acl_resolver
    records = handler_of(AclReplicationEndpoint(primary, resolver).methods, FetchRecords.METHOD)
    keys = [["token", "global"], ["token", "local"]]
    with pytest.raises(RpcError, match="acl:write"):
        await records(["reader", keys], 1.0)
    assert len(await records(["writer", keys], 1.0)) == 1


async def test_dns_falls_back_to_the_default_token_and_never_to_the_agent_token() -> None:
    tokens = own_tokens()
    await tokens.put(TokenKind.AGENT, "agent")
    assert tokens.dns == ""
    await tokens.put(TokenKind.DEFAULT, "default")
    assert tokens.dns == "default"
