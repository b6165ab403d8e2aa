"""When an unanswered anti-entropy request is resent by TCP, and when it is given up."""

from math import inf

import pytest

from svcmesh.catalog.replica.messages import (
    Compare,
    Contested,
    ExternalPage,
    Pages,
    Same,
    Summaries,
    WantExternal,
    Wants,
)
from svcmesh.catalog.replica.repair.requests import (
    STREAMS_S,
    TIMEOUT_MAX_S,
    TIMEOUT_MIN_S,
    Requests,
)

ASK = Compare(1)
EXCHANGES = [
    (ASK, Same()),
    (ASK, Contested("name", "n2")),
    (Summaries((0,), (), is_answer=False), Summaries((0,), (), is_answer=True)),
    (Wants(()), Pages((), is_answer=True)),
    (WantExternal(None, 0), ExternalPage((), None, 0)),
]


@pytest.fixture
def sent() -> list[tuple[object, str]]:
    return []


@pytest.fixture
def requests(sent) -> Requests:
    return Requests(lambda _, message, by_tcp: sent.append((message, "tcp" if by_tcp else "udp")))


def timeout_s(requests: Requests, *, now: float) -> float:
    requests.send("a", ASK, now=now)
    return requests.deadline_at - now


@pytest.mark.parametrize(("asked", "reply"), EXCHANGES)
def test_request_is_pending_until_its_own_reply_comes_from_its_peer(requests, asked, reply):
    requests.send("a", asked, now=0)
    requests.handle_message("b", reply, now=0)
    for other, other_reply in EXCHANGES:
        requests.handle_message("a", other if other == asked else other_reply, now=0)
    assert requests.is_pending("a")
    assert requests.is_pending("a", type(asked))
    assert not requests.is_pending("a", Same)
    assert not requests.is_pending("b")
    requests.handle_message("a", reply, now=0)
    requests.send("a", reply, now=0)
    assert requests.deadline_at == inf


def test_repeating_a_request_does_not_postpone_the_fallback(requests, sent):
    requests.send("a", Compare(1), now=0)
    requests.send("b", Compare(1), now=0.3)
    requests.send("a", Compare(2), now=0.4)
    assert requests.deadline_at == TIMEOUT_MIN_S
    requests.handle_timer(now=TIMEOUT_MIN_S)
    assert sent[3:] == [(Compare(2), "tcp")]
    assert requests.fallbacks == 1


def test_tcp_is_used_for_a_while_after_a_fallback_and_gets_twice_the_timeout(requests, sent):
    requests.send("a", ASK, now=0)
    requests.handle_timer(now=1)
    assert requests.deadline_at == 1 + 2 * TIMEOUT_MIN_S
    requests.handle_message("a", Same(), now=1)
    assert timeout_s(requests, now=STREAMS_S) == 2 * TIMEOUT_MIN_S
    requests.send("a", Same(), now=1 + STREAMS_S)
    assert [transport for _, transport in sent] == ["udp", "tcp", "tcp", "udp"]


def test_each_request_that_is_given_up_doubles_the_timeout_up_to_a_limit(requests, sent):
    now, timeouts_s = 0.0, []
    for _ in range(6):
        timeouts_s.append(timeout_s(requests, now=now))
        for _ in ("udp", "tcp"):
            requests.handle_timer(now=(now := requests.deadline_at))
        assert not requests.is_pending("a")
    assert timeouts_s == [0.5, 1, 2, 4, TIMEOUT_MAX_S, TIMEOUT_MAX_S]
    assert [transport for _, transport in sent] == ["udp", "tcp"] * 6


@pytest.mark.parametrize(
    ("replies_s", "expected_s"),
    [([0], TIMEOUT_MIN_S), ([1], 3), ([1, 0], 2.25), ([5], TIMEOUT_MAX_S)],
)
def test_timeout_follows_the_peers_reply_times(requests, replies_s, expected_s):
    now = 10.0
    for reply_s in replies_s:
        requests.send("a", ASK, now=now)
        requests.handle_message("a", Same(), now=(now := now + reply_s))
    assert timeout_s(requests, now=now) == expected_s


@pytest.mark.parametrize("has_replied", [False, True])
def test_request_by_tcp_blocks_other_peers_only_if_its_peer_has_ever_replied(requests, has_replied):
    if has_replied:
        requests.send("a", ASK, now=0)
        requests.handle_message("a", Same(), now=0)
    assert not requests.is_busy
    requests.send("a", ASK, now=0)
    assert requests.is_busy
    requests.handle_timer(now=1)
    assert requests.is_busy == has_replied


def test_peer_with_a_pending_request_survives_a_long_stall(requests, sent):
    requests.send("a", ASK, now=0)
    requests.expire(now=10 * STREAMS_S)
    requests.handle_timer(now=10 * STREAMS_S)
    assert sent[-1] == (ASK, "tcp")


@pytest.mark.parametrize(("idle_s", "expected_s"), [(STREAMS_S - 1, 3), (STREAMS_S, TIMEOUT_MIN_S)])
def test_timeout_of_an_idle_peer_is_forgotten(requests, idle_s, expected_s):
    requests.send("a", ASK, now=0)
    requests.handle_message("a", Same(), now=1)
    requests.send("a", Same(), now=5)
    requests.expire(now=5 + idle_s)
    assert timeout_s(requests, now=5 + idle_s) == expected_s


def test_peer_that_left_starts_afresh_and_others_are_unaffected(requests, sent):
    for peer in "ab":
        requests.send(peer, ASK, now=0)
    requests.handle_timer(now=1)
    requests.forget("a")
    assert (requests.is_pending("a"), requests.is_pending("b")) == (False, True)
    requests.send("a", ASK, now=1)
    assert sent[-1] == (ASK, "udp")
