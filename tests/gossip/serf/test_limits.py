"""Both sides of the size, count and time limits of events and queries."""

import sys
from unittest.mock import Mock

import pytest

from gossip.config import EVENT_BYTES_MAX, SerfConfig
from gossip.errors import ConfigError, StateError, TooLargeError
from gossip.serf import coalescing, dedup, queries
from gossip.serf.broadcasts import SerfBroadcasts
from gossip.serf.events import NameVoteFinished, UserEventReceived
from gossip.serf.internal_queries import CONFLICT, PING, NameVote
from gossip.serf.keys import encode_answer
from gossip.serf.queries import QueryOptions
from gossip.swim.broadcasts import Backlog
from gossip.swim.deadlines import Deadlines
from gossip.wire.messages import Alive, KeyResponse, QueryResponse, Relay
from gossip.wire.serf import encode_serf
from tests.gossip.machines import (
    ME,
    MY_ADDRESS,
    NO_TAGS,
    VSN,
    Bench,
    address,
    dead,
    drop_reasons,
    of_type,
    sent,
    user,
)
from tests.gossip.serf.messages import event
from tests.gossip.serf.queries import ACK, answers_sent, query, received, serf_sent
from tests.gossip.serf.serf_state import broadcasts

RESPONSE = encode_serf(QueryResponse(5, 77, ME, 0, b"low"))
RELAYED = encode_serf(Relay(address(1).packed, 7946, "m1", RESPONSE))


class TestBroadcasts:
    @pytest.mark.parametrize(("room_bytes", "count"), [(16, 4), (15, 3), (11, 2)])
    def test_queues_share_a_packet_in_order_of_priority(self, room_bytes, count):
        rumors = SerfBroadcasts(
            Backlog(), rumor_bytes_max=2, depth_max=9, retransmit_mult=4, member_count=lambda: 9
        )
        assert [rumors.fits(bytes(size)) for size in range(4)] == [False, True, True, False]
        rumors.events.queue(b"ev")
        rumors.queries.queue(b"qu")
        for _ in range(2):
            rumors.intents.queue(b"in")
        drawn = rumors.draw(
            room_bytes=room_bytes, overhead_bytes=2, count_max=9, to=address(1), others_present=8
        )
        assert drawn == [b"in", b"in", b"qu", b"ev"][:count]

    @pytest.mark.parametrize(
        ("setting", "send"),
        [
            ("event_bytes_max", lambda one, data: one.user_event("e", data, coalesce=False, now=0)),
            ("query_bytes_max", lambda one, data: one.query("q", data, QueryOptions(), now=0)),
        ],
    )
    def test_message_must_fit_its_configured_limit_and_a_packet(self, setting, send):
        generous = Bench(members=1, serf=SerfConfig(**{setting: 9000}))
        send(generous.machine, b"x")
        size = len(encode_serf(broadcasts(generous)[0]))
        exact = Bench(serf=SerfConfig(**{setting: size}))
        send(exact.machine, b"x")
        for bench, payload in (generous, bytes(1400)), (exact, b"xx"):
            with pytest.raises(TooLargeError):
                send(bench.machine, payload)


class TestBuffers:
    def test_events_are_accepted_up_to_the_limits_of_age_and_size(self, monkeypatch):
        monkeypatch.setattr(dedup, "EVENTS_BYTES_MAX", 2 * EVENT_BYTES_MAX)
        events = dedup.EventBuffer(8)

        def is_new(ltime):
            return events.record(event(ltime, "", bytes(EVENT_BYTES_MAX)), clock=10).is_new

        assert ([*map(is_new, [1, 2, 3])], len(events.slots())) == ([False, True, True], 2)
        assert [*map(is_new, [4, 2])] == [True, False]
        assert events.record(event(3), clock=10).is_new

    def test_one_name_too_many_flushes_the_coalesced_events(self, monkeypatch):
        monkeypatch.setattr(coalescing, "NAMES_MAX", 2)
        deadlines, emit = Deadlines(), Mock()
        coalescer = coalescing.EventCoalescer(period_s=9, quiet_s=1, deadlines=deadlines, emit=emit)
        for what, count in ("a", 0), ("b", 0), ("c", 3):
            coalescer.add(UserEventReceived(what, b"", 1), now=0)
            assert emit.call_count == count
        assert len(deadlines) == 0

    def test_coalescing_is_off_by_default(self):
        _, effects = Bench().machine.user_event("deploy", b"", coalesce=True, now=0)
        assert of_type(UserEventReceived, effects)


class TestOutgoingQueries:
    @pytest.mark.parametrize(
        ("option", "valid", "invalid"),
        [
            ("relay_factor", 0, -1),
            ("relay_factor", 255, 256),
            ("timeout_s", 3600, 3601),
            ("tags", {"role": "a{900}"}, {"role": "a{900}b{900}"}),
        ],
    )
    def test_options_are_validated(self, option, valid, invalid):
        QueryOptions(**{option: valid})
        with pytest.raises(ConfigError, match=f"^{option}: "):
            QueryOptions(**{option: invalid})

    def test_tag_filter_needs_re2(self, monkeypatch):
        monkeypatch.setitem(sys.modules, "re2", None)
        with pytest.raises(ConfigError, match="google-re2"):
            QueryOptions(tags={"role": "db"})

    def test_ended_query_leaves_no_timer_and_finishes_once(self):
        deadlines, emit = Deadlines(), Mock()
        tracker = queries.QueryTracker(deadlines=deadlines, members_max=9, emit=emit)
        tracker.begin((1, 1), 3600)
        for _ in range(2):
            tracker.end((1, 1))
        assert (len(deadlines), emit.call_count) == (0, 1)

    def test_name_vote_is_held_again_after_one_was_skipped_or_has_finished(self, monkeypatch):
        monkeypatch.setattr(queries, "PENDING_QUERIES_MAX", 1)
        bench, rival = Bench(), Alive(9, ME, address(9).packed, 7946, NO_TAGS, VSN)
        bench.machine.query("load", b"", QueryOptions(), now=bench.now)
        for _ in range(3):
            bench.receive(rival)
            bench.run_for(4)
        assert drop_reasons(bench.effects).count("serf-vote-not-held") == 1
        assert len(of_type(NameVoteFinished, bench.effects)) == 2

    @pytest.mark.parametrize("payload", [b"\x06", RESPONSE])
    def test_malformed_vote_is_not_counted(self, payload):
        vote = NameVote(MY_ADDRESS)
        vote.count_untrusted(payload)
        assert vote.finish().answers == 0


class TestResponses:
    @pytest.mark.parametrize(
        ("limit", "relay_factor", "recipients", "dropped"),
        [
            (len(RESPONSE), 0, [1], []),
            (len(RELAYED) - 1, 3, [1], ["serf-relay-unfit"]),
            (len(RELAYED), 3, [1, 1, 2], []),
            (len(RELAYED), 4, [1], []),
        ],
    )
    def test_live_members_relay_a_response_that_fits(
        self, limit, relay_factor, recipients, dropped
    ):
        bench = Bench(members=3, serf=SerfConfig(response_bytes_max=limit))
        bench.receive(dead("m3", 1, "m2"))
        bench.receive(user(query(relay_factor=relay_factor)))
        effects = bench.machine.respond(received(bench)[0], b"low", now=bench.now)
        assert sorted(to for to, _ in serf_sent(effects)) == [*map(address, recipients)]
        assert drop_reasons(effects) == dropped

    @pytest.mark.parametrize(
        ("what", "dropped"), [(PING, []), (CONFLICT, ["serf-answer-too-large"])]
    )
    def test_ack_to_a_member_is_exempt_from_the_limits(self, monkeypatch, what, dropped):
        monkeypatch.setattr(queries, "NON_MEMBER_RESPONSES_PER_S", 1)
        bench = Bench(members=1, serf=SerfConfig(response_bytes_max=1))
        for ltime in (1, 2):
            effects = bench.receive(user(query(what, ltime=ltime, flags=ACK)))
            assert (len(answers_sent(effects)), drop_reasons(effects)) == (1, dropped)

    def test_relay_factor_limits_the_copies_of_a_response(self):
        effects = Bench(members=5).receive(user(query(flags=ACK, relay_factor=2)))
        assert [type(message) for _, message in serf_sent(effects)] == [QueryResponse, Relay, Relay]

    @pytest.mark.parametrize(("inner", "count"), [(b"\x7f", 1), (b"\x80", 0)])
    def test_payload_for_the_application_is_not_relayed(self, inner, count):
        relay = Relay(address(1).packed, 7946, "m1", inner)
        assert len(sent(Bench(members=1).receive(user(relay)))) == count

    def test_latest_queries_can_be_answered_up_to_their_deadline(self, monkeypatch):
        monkeypatch.setattr(queries, "UNANSWERED_MAX", 2)
        bench = Bench(members=1)
        for ltime in (1, 2, 3):
            bench.receive(user(query(ltime=ltime)))
        evicted, punctual, late = received(bench)
        with pytest.raises(StateError):
            bench.machine.respond(evicted, b"", now=bench.now)
        assert answers_sent(bench.machine.respond(punctual, b"", now=punctual.deadline_at))
        respond = bench.machine.respond_to_key_query
        assert respond(late, KeyResponse(True), now=late.deadline_at + 1) == []

    def test_key_response_that_cannot_be_truncated_must_fit(self):
        encoded = encode_serf(response := KeyResponse(True))
        assert encode_answer(response, bytes_max=len(encoded)) == encoded
        with pytest.raises(ValueError, match="even without keys"):
            encode_answer(response, bytes_max=len(encoded) - 1)
