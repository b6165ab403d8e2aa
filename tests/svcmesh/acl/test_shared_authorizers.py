"""Tokens with the same rules share an authorizer, and still keep their own permissions."""

import gc
import weakref

import pytest

from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource, Rule
from svcmesh.acl.records import NodeIdentity, Policy, Role, ServiceIdentity, TemplatedPolicy, Token
from svcmesh.acl.resolver import AgentTokenWatcher, ResolvedToken
from svcmesh.acl.token_cache import TokenCache, pack_rules
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.store.state.acl_component import AclComponent
from tests.svcmesh.acl.token_lookups import Servers, already_joined
from tests.svcmesh.acl.token_server import OTHER, SECRET, Server, new_replica


def may_read(authorizer):
    return authorizer.allows(Resource.KEY, AccessLevel.READ, "k")


def on_server(server, secret):
    return server.state.part(AclComponent).authorizer_for(secret, wall_ms=0)


def server_with_two_tokens():
    server = Server()
    server.write(Token("a", SECRET, policies=("p",)))
    server.write(Token("b", OTHER, policies=("p",)))
    return server


async def test_server_keeps_one_authorizer_across_unrelated_writes():
    server = server_with_two_tokens()
    shared = on_server(server, SECRET)
    server.write(Policy("other", "other"))
    server.write(Role("role", "role"))
    assert on_server(server, SECRET) is on_server(server, OTHER) is shared


@pytest.mark.parametrize(
    "grant",
    [
        {"services": (ServiceIdentity("web"),)},
        {"nodes": (NodeIdentity("n1", "dc1"),)},
        {"templates": (TemplatedPolicy("builtin/dns"),)},
        {"roles": ("role",)},
    ],
)
async def test_further_grant_of_one_token_does_not_reach_another(grant):
    server = server_with_two_tokens()
    server.state.part(AclComponent).configure("dc1", AccessLevel.DENY)
    server.write(Role("role", "role", services=(ServiceIdentity("web"),)))
    server.write(Token("c", "third", policies=("p",), **grant))
    wider, plain = on_server(server, "third"), on_server(server, SECRET)
    assert wider.allows(Resource.SERVICE, AccessLevel.READ, "web")
    assert not plain.allows(Resource.SERVICE, AccessLevel.READ, "web")


async def test_edited_policy_applies_to_all_tokens_and_frees_the_old_authorizer():
    server = server_with_two_tokens()
    old = weakref.ref(on_server(server, SECRET))
    on_server(server, OTHER)
    index = server.state.part(AclComponent).get(Policy, "p").modify_index
    server.write(Policy("p", "p", text='key "k" { policy = "deny" }'), index)
    assert not may_read(on_server(server, SECRET))
    server.delete("b")
    gc.collect()
    assert old() is None


async def test_replicated_tokens_share_an_authorizer():
    server = server_with_two_tokens()
    replica = new_replica(GroupCommitter(DataDir(None)))
    await server.sync(replica)
    first, second = replica.known(SECRET), replica.known(OTHER)
    assert (first.accessor, second.accessor) == ("a", "b")
    assert first.authorizer is second.authorizer


async def test_cached_tokens_share_an_authorizer_only_if_their_rules_are_equal():
    reader = [Rule(Resource.KEY, "k", False, AccessLevel.READ)]
    servers = Servers(None)
    cache = TokenCache(servers, lambda: [("s", 1)], default=AccessLevel.DENY, joined=already_joined)
    found = []
    for name, rules in ("a", reader), ("b", reader), ("c", []):
        servers.answer = [name, pack_rules(rules), 0]
        found.append((await cache.find(name)).authorizer)
    assert found[0] is found[1]
    assert [*map(may_read, found)] == [True, True, False]


async def test_watcher_reports_a_replaced_token_that_has_the_same_authorizer():
    shared, accessors, changes = Authorizer(()), iter("aab"), []

    async def find():
        return ResolvedToken(next(accessors), shared)

    watcher = AgentTokenWatcher(find)
    watcher.listen(lambda: changes.append(watcher.token.accessor))
    for _ in range(3):
        await watcher.refresh()
    assert changes == ["a", "b"]
