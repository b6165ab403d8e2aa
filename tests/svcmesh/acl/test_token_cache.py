"""Caching and expiry of tokens resolved by servers."""

import asyncio
from typing import Any

import pytest

from svcmesh.acl import token_cache
from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource, Rule
from svcmesh.acl.denials import rule_text
from svcmesh.acl.resolver import AclUnavailableError
from svcmesh.acl.rules import parse_policy
from svcmesh.acl.token_cache import TokenCache, pack_rules, unpack_rules_untrusted
from svcmesh.errors import DecodeError, SvcmeshError
from tests import virtual
from tests.svcmesh.net.rpc.simulated_pool import SimulatedPool


class Servers(SimulatedPool):
    """Fake servers that return `answer`, or are unreachable if it is None."""

    def __init__(self, answer: object) -> None:
        super().__init__(self._respond)
        self.answer = answer

    async def _respond(self, *_: object) -> Any:
        if self.answer is None:
            raise SvcmeshError
        return self.answer


async def already_joined() -> None: ...


async def test_expired_token_is_not_served_from_cache_while_servers_are_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(token_cache, "FRESH_S", 0.0)
    monkeypatch.setattr(token_cache, "STALE_RETRY_S", 0.0)
    rules = pack_rules(())
    servers = Servers(["a", rules, 60_000])
    subject = TokenCache(
        servers, lambda: [("s", 1)], default=AccessLevel.DENY, joined=already_joined
    )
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


async def test_lookup_waits_for_a_new_agent_to_find_servers() -> None:
    alive: list[tuple[str, int]] = []

    async def join() -> None:
        alive.append(("s", 1))

    servers = Servers(["a", pack_rules(()), 0])
    subject = TokenCache(servers, lambda: alive, default=AccessLevel.DENY, joined=join)
    token = await subject.find("secret")
    assert token is not None
    assert token.accessor == "a"


@pytest.mark.parametrize(("other", "first_lookup_s"), [("alive", 0.4), ("down", 1.5)])
def test_lookup_skips_a_stalled_server_unless_no_other_responds(
    other: str, first_lookup_s: float
) -> None:
    async def main() -> None:
        loop, servers = asyncio.get_running_loop(), Servers(["a", pack_rules(()), 0])
        servers.hung.add("stalled")
        servers.refusing.add("down")
        loop.call_later(1.5, servers.hung.clear)
        alive = [("stalled", 1), (other, 1)]
        subject = TokenCache(
            servers, lambda: alive, default=AccessLevel.DENY, joined=already_joined
        )
        assert await subject.find("first") is not None
        assert await subject.find("second") is not None
        assert loop.time() == pytest.approx(first_lookup_s, abs=0.05)

    virtual.run(main())


def test_malformed_rules_raise_a_decode_error() -> None:
    with pytest.raises(DecodeError):
        unpack_rules_untrusted(b"\xc1")


def test_rules_support_names_that_are_not_utf_8() -> None:
    rules = parse_policy('key_prefix "caf\\xe9" { policy = "read" }').rules
    assert unpack_rules_untrusted(pack_rules(rules)) == [*rules]
    authorizer = Authorizer(rules)
    names = "caf\udce9/a", "caf\udce8/a", "caf\ufffd/a"
    assert [authorizer.allows(Resource.KEY, AccessLevel.READ, name) for name in names] == [
        True,
        False,
        False,
    ]


def test_formatted_rule_parses_back_to_the_same_rule() -> None:
    rule = Rule(Resource.KEY, 'caf\udce9 "x"\n', True, AccessLevel.READ)
    assert parse_policy(rule_text(rule)).rules == (rule,)


@pytest.mark.parametrize("excess", [0, 1])
async def test_token_that_is_too_long_for_the_servers_does_not_exist(excess: int) -> None:
    servers = Servers(["a", pack_rules(()), 0])
    subject = TokenCache(
        servers, lambda: [("s", 1)], default=AccessLevel.DENY, joined=already_joined
    )
    token = await subject.find("x" * (token_cache.ID_CHARS_MAX + excess))
    assert (token is None, len(servers.sent)) == (bool(excess), 1 - excess)
