"""Resolving tokens: unknown ones, the recovery token, a starting agent, and the agent's own."""

import asyncio
from collections.abc import Awaitable
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.acl import resolver as module
from svcmesh.acl.agent_tokens import AgentTokenStore, TokenKind
from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.acl.records import ANONYMOUS
from svcmesh.acl.resolver import (
    AclUnavailableError,
    ResolvedToken,
    UnknownTokenError,
    denial_message,
)
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from tests.support import virtual
from tests.support.builders import new_acl_resolver
from tests.svcmesh.acl.resolvers import configured, resolver_for
from tests.svcmesh.api.acl_fakes import Tokens
from tests.svcmesh.api.fakes import config
from tests.svcmesh.lib.disk.faults import FullDisk


async def test_agent_token_is_in_effect_as_soon_as_it_is_set() -> None:
    own = AgentTokenStore(config().acl, GroupCommitter(DataDir(None)))
    resolver = new_acl_resolver(own, Tokens({"reader": "key:r:k", "nothing": ""}), node_name="n1")
    for secret, may_read in (("reader", True), ("nothing", False)):
        await resolver.set_agent_token(TokenKind.DEFAULT, secret)
        assert resolver.default_authorizer.allows(Resource.KEY, AccessLevel.READ, "k") is may_read


KEY = RequiredAccess(Resource.KEY, AccessLevel.READ, "k")
AGENT = RequiredAccess(Resource.AGENT, AccessLevel.WRITE, "n1")
OTHER_AGENT = RequiredAccess(Resource.AGENT, AccessLevel.READ, "n2")
WATCHED = {"default": "default", "dns": "dns", "agent": "agent"}


def readers(*secrets: str, slow: tuple[str, ...] = ()) -> Tokens:
    return Tokens(dict.fromkeys(secrets, "key:r:k"), slow)


def granted(token: ResolvedToken) -> list[RequiredAccess]:
    return [need for need in (KEY, AGENT, OTHER_AGENT) if token.authorizer.allows(*need)]


async def outcome(finding: Awaitable[ResolvedToken]) -> object:
    """Return the token's permissions, or the type of the error."""
    try:
        return granted(await finding)
    except (UnknownTokenError, AclUnavailableError) as error:
        return type(error)


@pytest.mark.parametrize("of_agent", [False, True])
@pytest.mark.parametrize("recovery", ["", "recovery"])
async def test_token_that_cannot_be_resolved_is_an_error(recovery: str, of_agent: bool) -> None:
    source = readers("local", "remote", "anonymous", slow=("remote", "anonymous"))
    resolver = resolver_for(source, {"agent_master": recovery})

    async def outcomes() -> list[object]:
        secrets = "local", "remote", "", "unknown"
        return [await outcome(resolver.find(secret, of_agent=of_agent)) for secret in secrets]

    assert await outcomes() == [[KEY], [KEY], [KEY], UnknownTokenError]
    assert await outcome(resolver.find_accessor("unknown")) is UnknownTokenError
    source.is_unavailable = True
    assert await outcomes() == [[KEY], *3 * [AclUnavailableError]]


@pytest.mark.parametrize("is_unavailable", [False, True])
async def test_without_enforcement_every_token_is_allowed_and_its_denials_are_attributed(
    is_unavailable: bool,
) -> None:
    source = readers("local", "remote", slow=("remote",))
    source.is_unavailable = is_unavailable
    resolver = resolver_for(
        source, {"agent": "local", "agent_master": "r"}, is_lenient=lambda: True
    )
    await resolver.refresh()
    found = [await resolver.find(secret) for secret in ("local", "", "unknown")]
    assert [token.accessor for token in found] == ["of-local", ANONYMOUS, "unknown token"]
    assert ((await resolver.find("remote")).accessor == "of-remote") is not is_unavailable
    await resolver.set_agent_token(TokenKind.DEFAULT, "r")
    for token in (*found, resolver.agent.token, await resolver.find("r", of_agent=True)):
        assert granted(token) == [KEY, AGENT, OTHER_AGENT]


async def test_without_enforcement_a_revoked_acl_permission_ends_at_once() -> None:
    source = Tokens({"t": "acl:w"})
    resolver = resolver_for(source, is_lenient=lambda: True)
    assert resolver.known("t").authorizer.allows(Resource.ACL, AccessLevel.WRITE)
    source.by_secret = Tokens({"t": ""}).by_secret
    assert not resolver.known("t").authorizer.allows(Resource.ACL, AccessLevel.WRITE)


async def test_without_enforcement_the_number_of_remembered_tokens_is_bounded(monkeypatch) -> None:
    monkeypatch.setattr(module, "LENIENT_MAX", 2)
    resolver = resolver_for(readers(*"abc"), is_lenient=lambda: True)
    first = resolver.known("a")
    resolver.known("b")
    assert resolver.known("a") is first
    resolver.known("c")
    assert resolver.known("a") is not first


@pytest.mark.parametrize(
    ("state", "own", "of_agent", "elsewhere"),
    [
        ("unknown", {}, [AGENT], UnknownTokenError),
        ("unavailable", {}, [AGENT], AclUnavailableError),
        ("local", {}, [KEY, AGENT], [KEY]),
        # A server is queried only if a setting suggests that the secret is also an ACL token.
        ("remote", {}, [AGENT], [KEY]),
        ("remote", {"agent": "r"}, [KEY, AGENT], [KEY]),
        ("unknown", {"agent": "r"}, [AGENT], UnknownTokenError),
        ("unavailable", {"agent": "r"}, [AGENT], AclUnavailableError),
    ],
)
async def test_recovery_token_adds_access_to_this_agent_only(state, own, of_agent, elsewhere):
    source = (
        Tokens({}) if state == "unknown" else readers("r", slow=() if state == "local" else ("r",))
    )
    source.is_unavailable = state == "unavailable"
    resolver = resolver_for(source, {"agent_master": "r", **own})
    assert await outcome(resolver.find("r", of_agent=True)) == of_agent
    assert await outcome(resolver.find("r")) == elsewhere


async def test_recovery_token_follows_the_rules_of_the_token_that_shares_its_secret() -> None:
    source = readers("r")
    resolver = resolver_for(source, {"agent_master": "r"})
    assert resolver.known("r", of_agent=True) is resolver.known("r", of_agent=True)
    source.by_secret = Tokens({"r": ""}).by_secret
    assert granted(resolver.known("r", of_agent=True)) == [AGENT]


def test_starting_agent_uses_saved_tokens_only_for_itself_and_for_clients_without_one() -> None:
    async def main() -> None:
        loop, settled = asyncio.get_running_loop(), asyncio.Event()
        source = readers("client", "anonymous", *WATCHED, slow=("anonymous",))
        resolver = resolver_for(source, WATCHED, settled=settled)
        loop.call_later(3, settled.set)
        await resolver.refresh()
        assert granted(resolver.dns.token) == granted(resolver.agent.token) == [KEY]
        assert granted(resolver.known("default")) == granted(await resolver.find("")) == [KEY]
        assert (resolver.known("client"), loop.time()) == (None, 0)
        assert (granted(await resolver.find("client")), loop.time()) == ([KEY], 3)
        assert resolver.known("client") is not None

    virtual.run(main())


@pytest.mark.parametrize("kind", WATCHED)
def test_agent_token_follows_its_source_and_listeners_learn_of_each_change(kind: str) -> None:
    async def main() -> None:
        source, seen = readers(*WATCHED), list[object]()
        resolver, token = resolver_for(source, WATCHED), source.by_secret[kind]
        watcher = getattr(resolver, kind)
        watcher.listen(lambda: seen.append(watcher.authorizer and granted(watcher.token)))
        running = asyncio.create_task(resolver.run())
        for is_known, is_unavailable in (
            (True, False),
            (False, False),
            (False, True),
            (True, True),
        ):
            source.by_secret, source.is_unavailable = (
                {kind: token} if is_known else {},
                is_unavailable,
            )
            await asyncio.sleep(1.1)
        running.cancel()
        for _ in range(2):
            resolver.invalidate_agent_tokens()
        assert seen == [[KEY], [], None, [KEY], None]

    virtual.run(main())


async def test_acl_write_through_this_agent_applies_to_the_agent_tokens_at_once() -> None:
    source = readers("anonymous")
    resolver = resolver_for(source, on_write=lambda index: index == 7 and source.by_secret.clear())
    await resolver.refresh()
    await resolver.observe_write(7)
    assert granted(resolver.default.token) == []


def test_agent_token_that_cannot_be_saved_takes_effect_anyway() -> None:
    async def main() -> None:
        own = AgentTokenStore(configured(), FullDisk(DataDir(None)))
        resolver = new_acl_resolver(own, readers("t"), node_name="n1")
        with pytest.raises(StorageError):
            await resolver.set_agent_token(TokenKind.DEFAULT, "t")
        assert granted(resolver.default.token) == [KEY]

    virtual.run(main())


def test_catching_up_with_an_unreachable_leader_ends_in_bounded_time() -> None:
    async def main() -> None:
        await resolver_for(Mock(find=lambda _: asyncio.sleep(60))).catch_up("t")
        await resolver_for(Mock(find=Mock(side_effect=AclUnavailableError))).catch_up("t")
        assert asyncio.get_running_loop().time() == module.CATCH_UP_S

    virtual.run(main())


@pytest.mark.parametrize("kind", ["default", "agent", "dns", "replication"])
async def test_agent_token_that_expires_or_does_not_exist_is_reported(kind: str) -> None:
    source = readers("t")
    resolver = resolver_for(source, {kind: "t"})
    source.left_s = lambda _: None
    assert await resolver.agent_token_ttls_s() == {}
    source.left_s = lambda _: 5.0
    assert await resolver.agent_token_ttls_s() == {kind: 5.0}
    source.by_secret.clear()
    # The replication token may exist only in the primary datacenter.
    assert await resolver.agent_token_ttls_s() == ({} if kind == "replication" else {kind: 0.0})
    source.is_unavailable = True
    assert await resolver.agent_token_ttls_s() == {}


def test_denial_message_has_the_format_that_consul_clients_match() -> None:
    assert denial_message("a", KEY) == (
        "Permission denied: token with AccessorID 'a' lacks permission 'key:read' on \"k\""
    )
    assert denial_message(ANONYMOUS, RequiredAccess(Resource.ACL, AccessLevel.WRITE)) == (
        "Permission denied: anonymous token lacks permission 'acl:write'"
    )


@pytest.mark.parametrize("is_lenient", [False, True])
async def test_denial_is_listed_for_the_token_unless_it_cannot_be_given_rules_or_lists_its_own(
    is_lenient: bool, caplog: pytest.LogCaptureFixture
) -> None:
    source = Tokens(dict.fromkeys(["denied", "filtered", *WATCHED], ""))
    resolver = resolver_for(source, WATCHED | {"agent_master": "r"}, is_lenient=lambda: is_lenient)
    resolver.hide_by_default(KEY, "a request before the token is resolved")
    await resolver.refresh()
    for secret in ("denied", "r"):
        assert (
            resolver.deny(await resolver.find(secret, of_agent=True), KEY, "a request")
            in caplog.text
        )
    for secret in ("filtered", "unknown"):
        await resolver.hide_from_token(secret, KEY, f"a request with the token {secret}")
    resolver.hide_by_default(KEY, "a request")
    resolver.hide_from_dns(KEY)
    listed = set() if is_lenient else {"of-denied", "of-filtered", "of-default", "of-dns"}
    assert resolver.denials.by_token().keys() == listed
    assert ("the token unknown" in caplog.text) is not is_lenient


async def test_dns_denial_is_reported_until_it_is_old_or_the_permission_is_granted(monkeypatch):
    resolver = resolver_for(Tokens({"anonymous": "", "t": "key:r:k"}))
    await resolver.refresh()
    assert resolver.missing_for_dns() is None
    monkeypatch.setattr(module, "time", clock := SimpleNamespace(monotonic=lambda: 1.0))
    resolver.hide_from_dns(KEY)
    assert resolver.missing_for_dns() == KEY
    resolver.invalidate_agent_tokens()
    assert resolver.missing_for_dns() is None
    await resolver.set_agent_token(TokenKind.DNS, "t")
    assert resolver.missing_for_dns() is None
    await resolver.set_agent_token(TokenKind.DNS, "")
    clock.monotonic = lambda: 1.0 + module.DNS_DENIAL_S
    assert resolver.missing_for_dns() is None


def test_cached_dns_responses_are_invalidated_once_after_a_name_was_hidden(monkeypatch) -> None:
    monkeypatch.setattr(module, "REFRESHES_PER_INVALIDATION", 2)

    async def main() -> None:
        resolver, invalidate = resolver_for(readers("anonymous")), Mock()
        await resolver.refresh()
        resolver.dns.listen(invalidate)
        resolver.hide_from_dns(AGENT)
        running = asyncio.create_task(resolver.run())
        await asyncio.sleep(10 * module.REFRESH_S)
        running.cancel()
        assert invalidate.call_count == 1

    virtual.run(main())


@pytest.mark.parametrize(("secret", "resolved"), [("t", "t"), ("", "anonymous")])
async def test_request_without_a_token_uses_the_anonymous_token(secret, resolved) -> None:
    source = readers("t", "anonymous")
    source.find, resolver = AsyncMock(), resolver_for(source)
    assert resolver.known(secret).accessor == f"of-{resolved}"
    await resolver.catch_up(secret)
    assert source.find.call_args.args == (resolved,)


async def test_saved_tokens_delay_no_request_while_consul_resolves_tokens() -> None:
    source = readers("client", slow=("client",))
    resolver = resolver_for(source, settled=asyncio.Event(), asks_others=lambda: True)
    assert granted(await asyncio.wait_for(resolver.find("client"), 5)) == [KEY]
