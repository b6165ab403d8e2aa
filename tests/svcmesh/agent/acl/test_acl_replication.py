"""ACL replication from the primary datacenter."""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.acl.agent_tokens import AgentTokenStore, TokenKind
from svcmesh.acl.records import GLOBAL_MANAGEMENT, Policy, Role, Token, encode_record
from svcmesh.agent.acl import acl_replication
from svcmesh.agent.acl.acl_replication import (
    WAIT_S,
    AclReplicationEndpoint,
    AclReplicator,
    FetchRecords,
    ListDigests,
)
from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.net.rpc import ErrorCode, RpcError
from svcmesh.store.results import NoLeaderError, StoreError
from svcmesh.store.state.acl_component import AclComponent, pack_acls
from svcmesh.store.state.cluster_version import ACCESS_KEY
from svcmesh.store.state.commands import AclBootstrap, AclDelete
from tests.support.patience import until
from tests.svcmesh.acl.resolvers import resolver_for
from tests.svcmesh.agent.acl.datacenter import Datacenter, make_resolver
from tests.svcmesh.api.acl_fakes import Tokens
from tests.svcmesh.net.rpc.wire import handler_of, on_the_wire, raw


class Remote:
    """A fake RPC connection to the primary datacenter, which can be partitioned."""

    def __init__(self, primary: Datacenter) -> None:
        self.methods = AclReplicationEndpoint(primary, make_resolver()).methods
        self.is_cut = False

    @on_the_wire
    async def call(self, datacenter: str, method: str, body: Any, **_: object) -> Any:
        assert datacenter == "dc1"
        if self.is_cut:
            raise UnreachableError
        return await handler_of(self.methods, method)(body, 10.0)


async def scenario(secret: str, check: Callable[..., Any]) -> None:
    primary, secondary = Datacenter(), Datacenter()
    await primary.put(
        Policy("p1", "rules"), Role("r1", "ops", policies=("p1",)), Token("t1", "s1"),
        Token("t2", "s2", is_local=True),
    )  # fmt: skip
    await secondary.put(Policy("p9", "rules"), Token("t9", "s9", is_local=True))
    resolver = make_resolver(secret)
    replicator = AclReplicator(secondary, Remote(primary), resolver, primary="dc1")
    replication = asyncio.create_task(replicator.run())
    await check(primary, secondary, replicator, resolver.tokens)
    replication.cancel()


def test_global_records_are_replicated_and_local_tokens_are_kept() -> None:
    async def check(
        primary: Datacenter, secondary: Datacenter, replicator: AclReplicator, _: AgentTokenStore
    ) -> None:
        both = {"global-management", "rules", "ops", "t1", "00000000-0000-0000-0000-000000000002"}
        both.add("builtin/global-read-only")
        # The local policy with the same name is replaced, and the local token survives.
        await until(lambda: secondary.names() == {*both, "t9"})
        assert secondary.part.get(Policy, "p1") is not None
        await primary.put(Token("t3", "s3"), Policy("p1", "renamed"))
        await until(lambda: secondary.names() == {*both, "t9", "t3", "renamed"} - {"rules"})
        await primary.put(Policy("p2", "other"))
        await until(lambda: "other" in secondary.names())
        await primary.put(Policy("p1", "free"), Policy("p2", "renamed"), Policy("p1", "other"))
        await until(lambda: secondary.part.get(Policy, "p2").name == "renamed")
        assert secondary.part.get(Policy, "p1").name == "other"
        await primary.write(AclDelete("token", ["t1"]))
        await until(lambda: secondary.part.token("s1", wall_ms=0) is None)
        assert replicator.status.index == primary.part.global_index

    asyncio.run(scenario("copier", check))


@pytest.mark.parametrize(
    ("method", "arguments"), [(ListDigests.METHOD, [0, 1.0]), (FetchRecords.METHOD, [[]])]
)
async def test_primary_server_without_a_leader_returns_the_no_leader_code(
    method: str, arguments: list[object]
) -> None:
    class Leaderless(Datacenter):
        async def wait(self, *_: object, **__: object) -> AclComponent:
            raise NoLeaderError

    with pytest.raises(RpcError) as failure:
        await Remote(Leaderless()).call("dc1", raw(method, ["copier", *arguments]))
    assert failure.value.code == ErrorCode.NO_LEADER


async def test_former_leader_does_not_delete_records_by_an_outdated_list() -> None:
    primary, secondary = Datacenter(), Datacenter()
    await primary.put(Token("t1", "s1"))
    await secondary.put(Token("t2", "s2"))
    secondary.is_leader = False
    replicator = AclReplicator(secondary, Remote(primary), make_resolver("copier"), primary="dc1")
    await replicator._replicate(0)
    assert "t2" in secondary.names()


@pytest.mark.parametrize(
    ("secret", "why"),
    [("", "is missing"), ("unknown", "ACL not found"), ("other", "lacks permission 'acl:write'")],
)
@pytest.mark.parametrize("leads", [True, False])
def test_denied_replication_keeps_local_records_and_reports_the_error(
    secret: str, why: str, leads: bool, monkeypatch: pytest.MonkeyPatch, caplog
) -> None:
    caplog.set_level("INFO", acl_replication.logger.name)
    monkeypatch.setattr(acl_replication, "RETRY_S", 0.01)

    async def check(
        _: Datacenter, secondary: Datacenter, replicator: AclReplicator, tokens: AgentTokenStore
    ) -> None:
        # A follower also reports the error, because it may become the leader.
        secondary.is_leader = leads
        await until(lambda: why in replicator.status.failure)
        assert secondary.part.get(Policy, "p9") is not None
        assert replicator.status.succeeded_ns_utc == 0
        if leads:
            assert replicator.failure.reason in caplog.text
            answer = await handler_of(replicator.methods, "acl.copied")([None, 1], 1.0)
            assert answer == [
                replicator.failure.reason,
                replicator.status.failing_since_ns_utc,
                False,
                "",
            ]
        await tokens.put(TokenKind.REPLICATION, "copier")
        await until(lambda: not replicator.status.failure)

    asyncio.run(scenario(secret, check))


async def test_rejected_record_is_reported_and_does_not_hold_back_a_revocation() -> None:
    primary, secondary = Datacenter(), Datacenter()
    await secondary.put(Token("local", "same", is_local=True), Token("t2", "s2", policies=("p",)))
    await primary.put(Token("t1", "same"), Token("t2", "s2"))
    replicator = AclReplicator(secondary, Remote(primary), make_resolver("copier"), primary="dc1")
    with pytest.raises(StoreError, match="SecretID is already in use") as failure:
        await replicator._replicate(0)
    assert secondary.part.get(Token, "t2").policies == ()
    assert "token t1" in str(failure.value)


@pytest.mark.parametrize("request_", [ListDigests("t", 0, 1.0), FetchRecords("t", [])], ids=str)
@pytest.mark.parametrize("state", ["weak", "unknown", "unavailable"])
async def test_primary_denies_a_token_without_acl_write_before_it_waits(state, request_, caplog):
    tokens, access = Tokens({"t": "acl:r operator:w"} if state == "weak" else {}), AsyncMock()
    tokens.is_unavailable = state == "unavailable"
    methods = AclReplicationEndpoint(access, resolver_for(tokens)).methods
    with pytest.raises(RpcError) as caught:
        await handler_of(methods, request_.METHOD)(request_.body(), 1.0)
    assert (caught.value.code, access.wait.called) == (ErrorCode.REFUSED, False)
    assert bool(caplog.records) is (state != "unavailable")


@pytest.mark.parametrize("rpc", [ListDigests("t", 0, 1.0), FetchRecords("t", [])])
async def test_token_that_is_revoked_during_the_wait_gets_nothing(rpc) -> None:
    tokens = Tokens({"t": "acl:w"})

    async def wait(*_: object, wait_s: float) -> AclComponent:
        tokens.by_secret.clear()
        return Datacenter().part

    endpoint = AclReplicationEndpoint(Mock(wait=wait), resolver_for(tokens))
    with pytest.raises(RpcError, match="ACL not found"):
        await handler_of(endpoint.methods, rpc.METHOD)(rpc.body(), 10.0)


async def test_primary_returns_only_global_records_that_exist() -> None:
    primary = Datacenter()
    await primary.put(Token("global", "s1"), Token("local", "s2", is_local=True))
    endpoint = AclReplicationEndpoint(primary, make_resolver())
    keys = [("token", name) for name in ("local", "deleted", "global")]
    assert len(await endpoint.records(FetchRecords("copier", keys), 1.0)) == 1
    with pytest.raises(RpcError, match="unknown record kind"):
        await endpoint.records(FetchRecords("copier", [*keys, ("cheese", "x")]), 1.0)


@pytest.mark.parametrize("timeout_s", [20.0, inf])
async def test_wait_for_a_change_is_bounded_and_ends_before_the_callers_deadline(timeout_s) -> None:
    wait = AsyncMock(return_value=Datacenter().part)
    endpoint = AclReplicationEndpoint(Mock(wait=wait), make_resolver())
    await endpoint.digests(ListDigests("copier", 0, inf), timeout_s)
    assert 0 < wait.call_args.kwargs["wait_s"] <= min(WAIT_S, timeout_s)


async def test_first_round_counts_only_once_it_is_complete(monkeypatch) -> None:
    monkeypatch.setattr(acl_replication, "RECORDS_MAX", 1)
    primary, secondary = Datacenter(), Datacenter()
    await primary.put(Token("t1", "s1"), Token("t2", "s2"), Policy("z", "rules"))
    remote = Remote(primary)
    replicator = AclReplicator(secondary, remote, make_resolver("copier"), primary="dc1")
    call = remote.call

    async def fail_after_a_token(*args, **options):
        remote.is_cut = secondary.part.has_global_tokens
        return await call(*args, **options)

    remote.call = fail_after_a_token
    with pytest.raises(UnreachableError):
        await replicator._replicate(0)
    assert "rules" in secondary.names()
    assert "not been replicated" in replicator.explain_missing_replica()

    remote.call, remote.is_cut = call, False
    await replicator._replicate(0)
    assert replicator.explain_missing_replica() == ""


async def test_primary_without_global_tokens_can_be_replicated() -> None:
    primary, secondary = Datacenter(), Datacenter()
    await primary.put(Policy("p", "rules"))
    await secondary.put(Policy("q", "other"))
    replicator = AclReplicator(secondary, Remote(primary), make_resolver("copier"), primary="dc1")
    await replicator._replicate(0)
    assert replicator.explain_missing_replica() == ""


@pytest.mark.parametrize("is_local", [False, True])
async def test_global_token_in_the_store_of_an_earlier_release_counts_as_replicated(is_local):
    secondary = Datacenter()
    await secondary.put(Token("t1", "s1", is_local=is_local))
    replicator = AclReplicator(secondary, Mock(), make_resolver(), primary="dc1")
    assert bool(replicator.explain_missing_replica()) is is_local


ROOT = Token("root", "root-secret", policies=(GLOBAL_MANAGEMENT,))


def is_replicated(secondary, replication_secret):
    """Return whether a new server with the secondary's snapshot counts it as replicated."""
    restored = Datacenter().part
    restored.restore(secondary.part.snapshot_header())
    store, resolver = Mock(tokens=restored), make_resolver(replication_secret)
    return not AclReplicator(store, Mock(), resolver, primary="dc1").explain_missing_replica()


@pytest.mark.parametrize("primary_token", [Token("t1", "s1"), ROOT], ids=["unrelated", "shared"])
async def test_bootstrapped_datacenter_counts_as_replicated_only_after_a_round(primary_token):
    primary, secondary = Datacenter(), Datacenter()
    await primary.put(primary_token)
    await secondary.put(Token("own", "s2"))
    await secondary.write(AclBootstrap(encode_record(ROOT), 0))
    assert not is_replicated(secondary, "copier")

    replicator = AclReplicator(secondary, Remote(primary), make_resolver("copier"), primary="dc1")
    await replicator._replicate(0)
    assert is_replicated(secondary, "")


async def test_snapshot_of_the_primary_counts_as_replicated():
    primary = Datacenter()
    await primary.put(Token("replication", "copier"))
    await primary.write(AclBootstrap(encode_record(ROOT), 0))
    assert is_replicated(primary, "copier")


@pytest.mark.parametrize("policies", [[GLOBAL_MANAGEMENT, "web"], ["web"]], ids=["batch", "single"])
async def test_tokens_that_consul_replicated_last_are_not_taken_for_a_bootstrap(policies):
    tokens = [Token(one, one, policies=(one,), create_index=9, modify_index=9) for one in policies]
    secondary = Datacenter()
    secondary.part.restore({ACCESS_KEY: pack_acls(tokens, index=9, bootstrap_index=9)})
    assert is_replicated(secondary, "")
