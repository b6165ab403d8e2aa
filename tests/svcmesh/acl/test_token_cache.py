"""Caching and expiry of tokens resolved by servers."""

from typing import Any

import pytest

from svcmesh.acl import token_cache
from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource, Rule
from svcmesh.acl.denials import rule_text
from svcmesh.acl.resolver import AclUnavailableError
from svcmesh.acl.rules import parse_policy
from svcmesh.acl.token_cache import TokenCache, pack_rules, unpack_rules_untrusted
from svcmesh.errors import SvcmeshError


class Servers:
    """Fake servers that return `answer`, or are unreachable if it is None."""

    def __init__(self, answer: object) -> None:
        self.answer = answer

    async def call(self, *_: object, **__: object) -> Any:
        if self.answer is None:
            raise SvcmeshError
        return self.answer


async def at_once() -> None: ...


async def test_a_token_that_has_ended_is_not_revived_while_servers_are_away(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(token_cache, "FRESH_S", 0.0)
    monkeypatch.setattr(token_cache, "AWAY_S", 0.0)
    rules = pack_rules(())
    servers = Servers(["a", rules, 60_000])
    subject = TokenCache(servers, lambda: [("s", 1)], default=AccessLevel.DENY, joined=at_once)
    before = await subject.find("secret")
    servers.answer = ["a", rules, 59_000]
    # The object is reused, so watchers see no change.
    assert await subject.find("secret") is before
    servers.answer = None
    assert await subject.find("secret") is before
    later = token_cache.boot_time() + 61
    monkeypatch.setattr(token_cache, "boot_time", lambda: later)
    with pytest.raises(AclUnavailableError):
        await subject.find("secret")


async def test_a_token_is_asked_about_once_an_agent_that_has_just_started_has_found_servers() -> (
    None
):
    alive: list[tuple[str, int]] = []

    async def join() -> None:
        alive.append(("s", 1))

    servers = Servers(["a", pack_rules(()), 0])
    subject = TokenCache(servers, lambda: alive, default=AccessLevel.DENY, joined=join)
    bearer = await subject.find("secret")
    assert bearer is not None
    assert bearer.accessor == "a"


def test_rules_are_about_names_of_any_bytes() -> None:
    rules = parse_policy('key_prefix "caf\\xe9" { policy = "read" }').rules
    assert unpack_rules_untrusted(pack_rules(rules)) == [*rules]
    rights = Authorizer(rules)
    names = "caf\udce9/a", "caf\udce8/a", "caf\ufffd/a"
    assert [rights.allows(Resource.KEY, AccessLevel.READ, name) for name in names] == [
        True,
        False,
        False,
    ]


def test_a_rule_is_written_so_that_a_policy_can_have_it() -> None:
    rule = Rule(Resource.KEY, 'caf\udce9 "x"\n', True, AccessLevel.READ)
    assert parse_policy(rule_text(rule)).rules == (rule,)
