"""A restarted agent compares its saved tokens with those of its peers."""

import asyncio
from random import Random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.serf.events import UserPayloadReceived
from svcmesh.acl import peer_check
from svcmesh.acl.authorizer import AccessLevel, Authorizer, Resource, Rule
from svcmesh.acl.intersection import intersection
from svcmesh.acl.peer_check import SETTLE_S, Peer, PeerTokenCheck
from svcmesh.acl.peer_check_messages import (
    MESSAGE_BYTES_MAX,
    PAGE_TOKENS_MAX,
    PREFIX,
    RULES_BYTES_MAX,
    SavedToken,
    TokenDigest,
    TokenQuestion,
    TokenReply,
    pack_message,
    reply_to,
    unpack_message_untrusted,
)
from svcmesh.acl.resolver import ResolvedToken
from svcmesh.acl.token_cache import pack_rules, unpack_rules_untrusted
from svcmesh.acl.token_sync import NOTHING, hash_of
from svcmesh.errors import DecodeError
from tests.support.virtual import in_virtual_time

SAVED, LATER = (10, 1000), (11, 1001)
SERVICES = "web", "db", "api"


def token(accessor, *services, is_replicated=True):
    rules = [Rule(Resource.SERVICE, name, False, AccessLevel.WRITE) for name in services]
    return SavedToken(hash_of(accessor), pack_rules(rules), is_replicated)


class Agent:
    """A `TokenHolder` and its check. Agents in one `network` reach each other."""

    is_confirmed = is_loading = False
    delay_s = 0.001

    def __init__(self, network, name, revision, **tokens):
        self.network, self.name, self.revision, self.tokens = network, name, revision, tokens
        self.questions = []
        self.check = PeerTokenCheck(self, self._peers, self._send, node_name=name, rng=Random(1))
        network[name] = self

    def _peers(self):
        return [Peer(name, name[0] == "s") for name in self.network if name != self.name]

    def _send(self, name, payload):
        peer, later = self.network[name], asyncio.get_running_loop().call_later
        peer.questions.append(unpack_message_untrusted(payload))

        def reply(answer):
            later(peer.delay_s, self.check.handle, UserPayloadReceived(answer, None))

        peer.check.handle(UserPayloadReceived(payload, None, reply))

    def committed_copy(self):
        return self

    async def latest_copy(self):
        return self

    def accessors(self):
        return [*self.tokens]

    def saved_token(self, accessor):
        return self.tokens.get(accessor)

    async def restart(self, wait_s=1):
        self.running = asyncio.create_task(self.check.run())
        await asyncio.sleep(wait_s)

    def writable(self, accessor):
        """Return the services that a token may write, or None if it is refused."""
        saved = Authorizer(unpack_rules_untrusted(self.tokens[accessor].rules))
        found = self.check.restrict(ResolvedToken(accessor, saved), self.revision)
        if found is None:
            return None
        allows = found.authorizer.allows
        return {name for name in SERVICES if allows(Resource.SERVICE, AccessLevel.WRITE, name)}


def restarted(**tokens):
    return Agent({}, "s1", SAVED, **(tokens or {"a": token("a", "web")}))


@in_virtual_time
@pytest.mark.parametrize("peer", ["s2", "c1"])
async def test_token_keeps_what_both_copies_allow_until_a_leader_confirms_it(peer):
    agent = restarted(**{name: token(name, "web", "db") for name in "abcd"})
    same, changed, replaced = token("a", "web", "db"), token("b", "web", "api"), token("x", "web")
    Agent(agent.network, peer, LATER, a=same, b=changed, c=replaced)
    await agent.restart()
    assert [*map(agent.writable, "abcd")] == [{"web", "db"}, {"web"}, None, None]
    assert (agent.check.settled.is_set(), agent.check.is_unchecked) == (True, False)
    agent.is_confirmed = True
    assert agent.writable("d") == {"web", "db"}
    await asyncio.wait_for(agent.running, 2)


@in_virtual_time
@pytest.mark.parametrize("revision", [SAVED, (9, 999), (500, 999), (9, 2000)])
async def test_peer_that_is_not_ahead_by_index_and_time_takes_nothing_away(revision):
    agent = restarted()
    peer = Agent(agent.network, "s2", revision)
    await agent.restart()
    assert (agent.writable("a"), agent.check.is_unchecked) == ({"web"}, False)
    assert not any(question.tokens for question in peer.questions)


@in_virtual_time
@pytest.mark.parametrize(
    ("revision", "is_loading"), [(NOTHING, False), ((0, 0), False), (SAVED, True)]
)
async def test_peer_without_tokens_checks_nothing(revision, is_loading):
    agent = restarted()
    Agent(agent.network, "s2", revision).is_loading = is_loading
    await agent.restart(SETTLE_S - 0.1)
    assert not agent.check.settled.is_set()
    await asyncio.sleep(0.2)
    assert (agent.check.settled.is_set(), agent.check.is_unchecked) == (True, True)
    assert agent.writable("a") == {"web"}


@in_virtual_time
@pytest.mark.parametrize(("delay_s", "writable"), [(0.2, None), (1000, {"web"})])
async def test_requests_wait_briefly_for_a_comparison_that_needs_the_loaded_tokens(
    delay_s, writable
):
    agent = restarted()
    peer = Agent(agent.network, "c1", LATER)

    async def load():
        await asyncio.sleep(2 * SETTLE_S)
        agent.is_loading, peer.delay_s = False, delay_s
        return agent

    agent.is_loading, agent.latest_copy = True, load
    await agent.restart()
    await asyncio.wait_for(agent.check.settled.wait(), 2 * SETTLE_S + 1)
    assert agent.writable("a") == writable


@in_virtual_time
async def test_no_peer_is_asked_in_an_ordinary_restart():
    agent = restarted()
    peer = Agent(agent.network, "s2", LATER)
    await agent.restart(0.3)
    agent.is_confirmed = True
    await asyncio.sleep(0.05)
    assert agent.check.settled.is_set()
    await asyncio.sleep(60)
    assert peer.questions == []


@in_virtual_time
async def test_questions_become_rare_but_a_new_peer_is_asked_at_once():
    agent = restarted()
    known = [Agent(agent.network, f"c{number}", SAVED) for number in range(50)]
    await agent.restart(600)
    assert 20 < sum(len(peer.questions) for peer in known) / peer_check.CLIENTS_ASKED < 30
    Agent(agent.network, "c-new", LATER)
    await asyncio.sleep(1.1)
    assert agent.writable("a") is None


@in_virtual_time
async def test_server_that_starts_late_in_an_outage_is_asked_again_once_it_has_loaded():
    agent = restarted()
    Agent(agent.network, "c1", SAVED)
    await agent.restart(120)
    server = Agent(agent.network, "s2", LATER)
    server.is_loading = True
    await asyncio.sleep(3)
    server.is_loading = False
    await asyncio.sleep(5)
    assert agent.writable("a") is None


@in_virtual_time
async def test_clients_that_join_cause_no_questions_to_the_servers():
    agent = restarted()
    server = Agent(agent.network, "s2", SAVED, **agent.tokens)
    await agent.restart(120)
    server.questions.clear()
    for number in range(60):
        client = Agent(agent.network, f"c{number}", SAVED, **agent.tokens)
        await asyncio.sleep(1.1)
        assert client.questions
    assert len(server.questions) in (2, 3)


@in_virtual_time
async def test_silent_peer_delays_a_round_only_briefly_and_a_slow_one_is_heard():
    agent = restarted()
    Agent(agent.network, "s2", LATER).delay_s = 1000
    Agent(agent.network, "c1", LATER).delay_s = 0.7
    await agent.restart(2.5)
    assert agent.writable("a") is None


@in_virtual_time
@pytest.mark.parametrize(("peer", "writable"), [("c1", {"web"}), ("s2", None)])
async def test_only_a_server_can_revoke_a_token_that_clients_lack(peer, writable):
    agent = restarted(a=token("a", "web", is_replicated=False))
    Agent(agent.network, peer, LATER)
    await agent.restart()
    assert (agent.writable("a"), agent.check.is_unchecked) == (writable, False)


@in_virtual_time
async def test_newest_peer_decides_and_a_later_one_replaces_its_findings():
    agent = restarted()
    Agent(agent.network, "s2", LATER, a=token("a", "web"))
    newest = Agent(agent.network, "s3", (12, 1002), a=token("a"))
    await agent.restart()
    assert agent.writable("a") == set()
    newest.revision, newest.tokens = (13, 1003), agent.tokens
    await asyncio.sleep(5)
    assert agent.writable("a") == {"web"}


@in_virtual_time
async def test_many_tokens_are_compared_in_pages():
    tokens = {f"t{number}": token(f"t{number}", "web") for number in range(10_000)}
    agent, revoked = restarted(**tokens), ("t0", "t499", "t500", "t9999")
    kept = {name: one for name, one in tokens.items() if name not in revoked}
    peer = Agent(agent.network, "c1", LATER, **kept)
    await agent.restart(0.9)
    assert tuple(name for name in tokens if agent.writable(name) is None) == revoked
    assert [len(one.tokens) for one in peer.questions] == [0, *[PAGE_TOKENS_MAX] * 20]


@in_virtual_time
async def test_large_rules_take_several_replies_and_bounded_memory(monkeypatch):
    monkeypatch.setattr(peer_check, "KEPT_BYTES_MAX", 700_000)
    agent = restarted(**{name: token(name, "web") for name in "abcde"})
    large = {name: token(name, "web", name * 200_000) for name in "abcd"}
    large["e"] = token("e", "web", "e" * RULES_BYTES_MAX)
    peer = Agent(agent.network, "c1", LATER, **large)
    await agent.restart(0.9)
    assert [*map(agent.writable, "abcde")] == [{"web"}] * 3 + [None] * 2
    assert [len(one.tokens) for one in peer.questions] == [0, 5, 3, 1]


@in_virtual_time
async def test_peer_that_discards_its_tokens_during_a_comparison_revokes_nothing():
    agent = restarted()
    peer = Agent(agent.network, "c1", LATER, **agent.tokens)
    peer.delay_s = 0.2
    await agent.restart(0.6)
    peer.revision, peer.tokens = NOTHING, {}
    await asyncio.sleep(5)
    assert (agent.writable("a"), agent.check.is_unchecked) == ({"web"}, True)


@in_virtual_time
async def test_tokens_are_compared_once_with_each_revision():
    agent = restarted()
    peer = Agent(agent.network, "s2", LATER)
    await agent.restart(120)
    assert sum(bool(question.tokens) for question in peer.questions) == 1


@in_virtual_time
async def test_peer_that_never_replies_checks_nothing():
    agent = restarted()
    Agent(agent.network, "s2", LATER).delay_s = 10
    await agent.restart(60)
    assert (agent.check.is_unchecked, agent.running.done()) == (True, False)


@in_virtual_time
async def test_reply_that_compares_no_token_ends_the_comparison(monkeypatch):
    def compare_none(question, revision, _):
        return TokenReply(question.id, revision, 0, [], {})

    monkeypatch.setattr(peer_check, "reply_to", compare_none)
    agent = restarted()
    peer = Agent(agent.network, "s2", LATER)
    await agent.restart(0.9)
    assert (len(peer.questions), agent.check.is_unchecked) == (2, True)


@in_virtual_time
async def test_rules_that_cannot_be_decoded_refuse_the_token():
    agent = restarted()
    Agent(agent.network, "c1", LATER, a=SavedToken(hash_of("a"), b"\xc1", True))
    await agent.restart()
    assert agent.writable("a") is None


@pytest.mark.parametrize(("key", "to"), [("guess", "c1"), ("a", "c2")])
def test_rules_are_revealed_only_for_a_proof_of_the_key_that_was_made_for_this_agent(key, to):
    question = TokenQuestion(1, "c1", [TokenDigest.of("a", token(key), to=to)])
    reply = reply_to(question, LATER, {"a": token("a", "web")}.get)
    assert (reply.deleted, reply.changed) == ([0], {})


@in_virtual_time
@pytest.mark.parametrize(
    "payload", [pack_message(TokenQuestion(1, "other", [])), PREFIX, PREFIX + b"\xc1"]
)
async def test_malformed_or_misdirected_question_gets_no_reply(payload):
    replies = []
    restarted().check.handle(UserPayloadReceived(payload, None, replies.append))
    assert replies == []


@pytest.mark.parametrize(
    "message",
    [
        TokenQuestion(1, "c1", [TokenDigest("a", b"", b"")] * (PAGE_TOKENS_MAX + 1)),
        TokenQuestion(1, "c" * MESSAGE_BYTES_MAX, []),
        TokenReply(1, LATER, PAGE_TOKENS_MAX + 1, [], {}),
        TokenReply(1, LATER, 1, [-1], {}),
    ],
)
def test_message_beyond_the_limits_is_rejected(message):
    with pytest.raises(DecodeError):
        unpack_message_untrusted(PREFIX + msgspec.msgpack.encode(message))


NAMES = "", "w", "we", "web", "Web", "webs"
RESOURCES = Resource.KEY, Resource.SERVICE, Resource.INTENTION
UNNAMED = Resource.OPERATOR, Resource.MESH, Resource.KEYRING, Resource.ACL
LEVELS = st.sampled_from(AccessLevel)
RULES = st.lists(
    st.builds(Rule, st.sampled_from(RESOURCES), st.sampled_from(NAMES), st.booleans(), LEVELS)
    | st.builds(Rule, st.sampled_from(UNNAMED), st.just(""), st.just(False), LEVELS),
    max_size=6,
)


@given(RULES, RULES, st.sampled_from([AccessLevel.DENY, AccessLevel.WRITE]))
def test_intersection_allows_what_both_allow(first, second, default):
    both = Authorizer(first, default=default), Authorizer(second, default=default)
    common = intersection(both[0], second)
    is_one_case = all(rule.name == rule.name.lower() for rule in (*first, *second))
    asked = [(resource, name) for resource in RESOURCES for name in (*NAMES, "WEB", "wex", "x")]
    for resource, name in (*asked, *((resource, "") for resource in UNNAMED)):
        for level in AccessLevel:
            expected = all(one.allows(resource, level, name) for one in both)
            assert common.allows(resource, level, name) in (expected, expected and is_one_case)
