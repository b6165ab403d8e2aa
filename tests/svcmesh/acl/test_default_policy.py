"""The servers' default policy limits a client agent that allows by default."""

import asyncio
from contextlib import closing

import pytest

from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource, Rule
from svcmesh.acl.default_policy import DefaultPolicy
from svcmesh.acl.records import Policy, Token
from svcmesh.acl.resolver import AclUnavailableError
from svcmesh.acl.token_cache import ResolveToken, pack_rules
from svcmesh.acl.token_replica import FILE
from svcmesh.acl.token_sync import PollTokens
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.store.state.acl_component import AclComponent
from tests.support import virtual
from tests.support.builders import new_rpc_pool
from tests.support.patience import until
from tests.svcmesh.acl.token_lookups import Servers
from tests.svcmesh.acl.token_server import OTHER, SECRET, Server, new_replica
from tests.svcmesh.agent.acl_server import ADDRESS, acl_server
from tests.svcmesh.net.rpc.simulated_pool import SimulatedPool

DENY, READ, LIST, WRITE = AccessLevel


def authorizer(configured, *reports, rules=()):
    policy = DefaultPolicy(configured)
    for report in reports:
        policy.observe(report)
    return Authorizer(rules, default=policy.access)


def may_register(token, service="db"):
    return token.authorizer.allows(Resource.SERVICE, WRITE, service)


@pytest.fixture
def data_dir(tmp_path):
    with closing(DataDir(tmp_path)) as opened:
        yield opened


def allowing_client(data_dir=None, calls=None):
    servers = [("s1", 1)] if calls else []
    return new_replica(
        GroupCommitter(data_dir or DataDir(None)), calls=calls, servers=servers, default=WRITE
    )


def server_with_web_token(default):
    server = Server()
    server.state.part(AclComponent).configure("dc1", default)
    server.write(Policy("web", "web", text='service "web" { policy = "write" }'))
    server.write(Token("a", SECRET, policies=("web",)))
    return server


@pytest.mark.parametrize("resource", Resource)
def test_denying_servers_leave_a_client_only_reads_without_secrets(resource):
    limited = authorizer(WRITE, True)
    assert not limited.allows(resource, WRITE)
    assert limited.allows(resource, LIST) is (resource not in (Resource.ACL, Resource.KEYRING))


def test_rule_still_grants_the_gossip_keys():
    rules = [Rule(Resource.KEYRING, "", False, READ)]
    assert authorizer(WRITE, True, rules=rules).allows(Resource.KEYRING, READ)


@pytest.mark.parametrize(
    ("reports", "allows"),
    [((None,), True), ((True, None), False), ((True, False), True), ((False, True), False)],
)
def test_latest_report_applies_and_never_loosens_a_denying_client(reports, allows):
    assert authorizer(WRITE, *reports).allows(Resource.KEYRING, WRITE) is allows
    assert not authorizer(DENY, *reports).allows(Resource.SERVICE, READ)


@pytest.mark.parametrize(("configured", "count"), [(WRITE, 1), (DENY, 0)])
def test_difference_is_logged_once(configured, count, caplog):
    authorizer(configured, True, True, False, True)
    assert len(caplog.records) == count


async def test_lookup_restricts_tokens_that_were_resolved_before():
    servers = Servers(["b", pack_rules(()), 0, False])
    client = allowing_client(calls=servers)
    await server_with_web_token(WRITE).sync(client)
    assert may_register(client.known(SECRET))
    assert may_register(await client.find(OTHER))
    servers.answer = ["c", pack_rules(()), 0, True]
    assert not may_register(await client.find("third"))
    servers.answer = None
    assert not may_register(client.known(SECRET))
    assert not may_register(await client.find(OTHER))
    assert client.known(SECRET) is client.known(SECRET)


async def test_restarted_client_denies_without_servers_and_accepts_a_rule(data_dir):
    client = allowing_client(data_dir)
    await server_with_web_token(DENY).sync(client)
    await client.save()
    token = await allowing_client(data_dir).find(SECRET)
    assert (may_register(token, "web"), may_register(token, "db")) == (True, False)


async def test_client_without_replicated_tokens_saves_the_policy(data_dir, tmp_path, monkeypatch):
    monkeypatch.setattr("svcmesh.acl.token_replica.SAVE_S", 0.01)
    client = allowing_client(data_dir, Servers(["a", pack_rules(()), 0, True]))
    saving = asyncio.create_task(client.run_persistence())
    await client.find(SECRET)
    await until((tmp_path / FILE).exists)
    saving.cancel()
    older_server = Servers(["a", pack_rules(()), 0])
    assert not may_register(await allowing_client(data_dir, older_server).find(SECRET))


@pytest.mark.parametrize("damage", ["deleted", "empty", "truncated", "policy flipped"])
async def test_damaged_replica_permits_nothing_more(data_dir, tmp_path, damage):
    client, file = allowing_client(data_dir), tmp_path / FILE
    await server_with_web_token(DENY).sync(client)
    await client.save()
    start = file.read_bytes().removesuffix(b"\xc3")  # msgpack's true
    file.unlink()
    if damage != "deleted":
        file.write_bytes({"empty": b"", "truncated": start}.get(damage, start + b"\xc2"))
    servers = Servers(None)
    restarted = allowing_client(data_dir, servers)
    for secret in (SECRET, "anonymous"):
        with pytest.raises(AclUnavailableError):
            await restarted.find(secret)
    servers.answer = ["a", pack_rules(()), 0, True]
    assert not may_register(await restarted.find(SECRET))


def test_query_for_updates_blocks_only_once_the_client_knows_the_policy():
    async def main():
        server, blocked = server_with_web_token(WRITE), []

        async def call(_, method, body):
            request, reply = PollTokens.from_body_untrusted(body), asyncio.Future()
            blocked.append(server.endpoint.begin(request, reply.set_result))
            return await reply if blocked[-1] else (await server.sync(client)).pack()

        client = allowing_client(calls=SimulatedPool(call))
        await server.sync(client)
        server.state.part(AclComponent).configure("dc1", DENY)
        following = asyncio.create_task(client.run())
        await asyncio.sleep(5)
        following.cancel()
        assert blocked == [False, True]
        assert not may_register(client.known(SECRET))

    virtual.run(main())


@pytest.mark.parametrize("policy", ["allow", "deny"])
async def test_server_reports_its_policy_with_a_token(policy):
    async with acl_server(f'acl {{ default_policy = "{policy}" }}') as server:
        pool, lookup = new_rpc_pool(), ResolveToken("secret", "anonymous")
        found = await pool.call((ADDRESS, server.agent.config.ports.server), lookup, timeout_s=30)
        await pool.close()
        assert found.servers_deny is (policy == "deny")
        tags = (await server.http("GET", "/v1/agent/self")).json["Member"]["Tags"]
        assert ("acls_allow" in tags) is (policy == "allow")
