"""Incoming user events, queries and relays (gossip protocol, 10.1, 10.10 to 10.12, 14.3)."""

from gossip.config import SerfConfig
from gossip.serf.dedup import EVENTS_BYTES_MAX, DedupResult, EventBuffer, QueryBuffer
from gossip.serf.events import UserPayloadReceived
from gossip.types import LamportTime
from gossip.wire.messages import (
    PushPull,
    QueryResponse,
    Relay,
    SerfState,
    UserEventEntry,
    UserEventSlot,
    UserMessage,
)
from gossip.wire.serf import encode_serf
from tests.gossip.machines import (
    NON_MEMBER,
    Bench,
    address,
    drop_reasons,
    messages,
    name,
    node,
    of_type,
    sent,
    user,
)
from tests.gossip.serf.messages import event, query, quiet_bench
from tests.gossip.serf.serf_state import broadcasts, give_state, state_of


class TestUserEvents:
    def test_new_event_is_rebroadcast_once_unchanged(self) -> None:
        bench = quiet_bench()
        bench.receive(user(event(3)))
        assert set(broadcasts(bench)) == {event(3)}
        bench.run_for(5)
        bench.receive(user(event(3)))
        assert broadcasts(bench) == []
        assert bench.machine.stats()["event_time"] == 4

    def test_events_of_one_time_differ_by_name_or_payload(self) -> None:
        bench = quiet_bench()
        for each in (event(3), event(3, "other"), event(3, payload=b"v2")):
            bench.receive(user(each))
        assert len(set(broadcasts(bench))) == 3

    def test_event_older_than_the_buffer_is_dropped(self) -> None:
        bench = quiet_bench()
        bench.receive(user(event(1000)))
        assert drop_reasons(bench.receive(user(event(1001 - 513)))) == ["serf-event-too-old"]
        assert drop_reasons(bench.receive(user(event(1001 - 512)))) == []

    def test_buffered_events_are_included_in_push_pull(self) -> None:
        bench = quiet_bench()
        bench.receive(user(event(3)))
        bench.receive(user(event(3, "other")))
        (slot,) = state_of(bench).events
        assert slot.ltime == 3
        assert slot.events == (UserEventEntry("deploy", b"v1"), UserEventEntry("other", b"v1"))

    def test_events_from_push_pull_are_buffered_but_not_rebroadcast(self) -> None:
        bench = quiet_bench()
        slot = UserEventSlot(LamportTime(5), (UserEventEntry("deploy", b"v1"),))
        give_state(bench, state_of(quiet_bench()))
        give_state(
            bench, SerfState(LamportTime(1), {}, (), LamportTime(6), (slot,), LamportTime(1))
        )
        bench.receive(user(event(5)))
        assert broadcasts(bench) == []
        assert state_of(bench).events == (slot,)

    def test_events_from_before_our_join_are_ignored(self) -> None:
        bench = quiet_bench()
        stream_id, _ = bench.machine.join(address(1), now=bench.now)
        state = SerfState(LamportTime(1), {}, (), LamportTime(50), (), LamportTime(1))
        bench.machine.handle_push_pull_reply(
            stream_id, PushPull(True, (node(1),), encode_serf(state)), now=bench.now
        )
        for ltime in (49, 50):
            assert drop_reasons(bench.receive(user(event(ltime)))) == []
        assert [slot.ltime for slot in state_of(bench).events] == [50]

    def test_old_events_in_push_pull_are_not_reported_as_drops(self) -> None:
        # A Consul server resends events from before our join in every push/pull.
        bench = quiet_bench()
        bench.effects.clear()
        slot = UserEventSlot(LamportTime(5), (UserEventEntry("consul:new-leader", b"cs"),))
        state = SerfState(LamportTime(1), {}, (), LamportTime(2000), (slot,), LamportTime(1))
        for _ in range(2):
            give_state(bench, state)
        assert drop_reasons(bench.effects) == []
        assert state_of(bench).events == ()

    def test_each_event_limit_has_its_own_drop_reason(self) -> None:
        bench = quiet_bench()
        assert drop_reasons(bench.receive(user(event(3, payload=bytes(9300))))) == [
            "serf-event-too-large"
        ]
        assert drop_reasons(bench.receive(user(event(3, payload=bytes(2000))))) == [
            "serf-rumor-too-large"
        ]
        reasons = [
            reason
            for number in range(300)
            for reason in drop_reasons(bench.receive(user(event(4, f"e{number}"))))
        ]
        assert reasons == ["serf-event-slot-full"] * (300 - 256)

    def test_event_buffer_is_bounded_and_accepts_no_event_twice(self) -> None:
        ring = EventBuffer(512)
        clock = LamportTime(511)
        large = [event(1 + n % 500, f"e{n}", bytes(9000)) for n in range(2000)]
        accepted = [each for each in large if ring.record(each, clock=clock).is_new]
        held = sum(len(e.payload) for slot in ring.slots() for e in slot.events)
        assert held <= EVENTS_BYTES_MAX
        assert not any(ring.record(each, clock=clock).is_new for each in accepted)

    def test_reused_slot_holds_only_the_new_events_and_frees_the_space_of_the_old(self) -> None:
        ring, payload = EventBuffer(2), bytes(4096)
        last = 2 * EVENTS_BYTES_MAX // len(payload)
        for ltime in range(1, last + 1):
            assert ring.record(event(ltime, payload=payload), clock=LamportTime(ltime)).is_new
        assert sorted(slot.ltime for slot in ring.slots()) == [last - 1, last]

    def test_the_queue_is_bounded(self) -> None:
        bench = Bench(members=3, serf=SerfConfig(queue_depth_max=50))
        for number in range(200):
            bench.receive(user(event(1 + number)))
        assert bench.machine.stats()["event_queue"] == 50


class TestQueries:
    def test_new_query_is_rebroadcast_once(self) -> None:
        bench = quiet_bench()
        bench.receive(user(query(3)))
        assert set(broadcasts(bench)) == {query(3)}
        bench.run_for(5)
        bench.receive(user(query(3)))
        assert broadcasts(bench) == []
        bench.receive(user(query(3, number=2)))
        assert set(broadcasts(bench)) == {query(3, number=2)}

    def test_query_with_the_no_broadcast_flag_is_not_rebroadcast(self) -> None:
        bench = quiet_bench()
        bench.receive(user(query(3, flags=2)))
        assert broadcasts(bench) == []
        assert bench.machine.stats()["query_time"] == 4

    def test_query_older_than_the_buffer_is_dropped(self) -> None:
        bench = quiet_bench()
        bench.receive(user(query(1000)))
        assert drop_reasons(bench.receive(user(query(400)))) == ["serf-query-too-old"]

    def test_query_from_before_a_restart_is_ignored_without_a_warning(self) -> None:
        queries = QueryBuffer(512)
        queries.ignore_before(LamportTime(50))
        results = [queries.record(query(ltime), clock=LamportTime(51)) for ltime in (49, 50)]
        assert results == [DedupResult(is_new=False), DedupResult(is_new=True)]

    def test_at_most_256_queries_are_accepted_per_lamport_time(self) -> None:
        bench = quiet_bench()
        reasons = [r for n in range(300) for r in drop_reasons(bench.receive(user(query(9, n))))]
        assert reasons == ["serf-query-slot-full"] * (300 - 256)


class TestRelays:
    answer = encode_serf(QueryResponse(LamportTime(3), 1, name(2), 0, b"yes"))

    def relay(self, to: int, inner: bytes | None = None) -> UserMessage:
        where = address(to)
        inner = self.answer if inner is None else inner
        return user(Relay(where.packed, where.port, name(to), inner))

    def test_the_inner_message_goes_unchanged_to_a_member(self) -> None:
        bench = quiet_bench()
        (packet,) = sent(bench.receive(self.relay(1)))
        assert packet.to == address(1)
        assert packet.messages == (UserMessage(self.answer),)

    def test_nothing_is_relayed_to_non_members(self) -> None:
        bench = quiet_bench()
        effects = bench.receive(self.relay(99))
        assert sent(effects) == []
        assert drop_reasons(effects) == ["serf-relay-to-stranger"]

    def test_a_relay_that_cannot_be_sent_is_dropped(self) -> None:
        bench = quiet_bench()
        for inner in (b"", bytes(1400), b"\xff mine"):
            assert drop_reasons(bench.receive(self.relay(1, inner))) == ["serf-relay-unfit"]
        odd = user(Relay(b"\x01\x02\x03", 7946, name(1), self.answer))
        assert drop_reasons(bench.receive(odd)) == ["serf-relay-unfit"]


def test_payloads_starting_with_0x80_or_above_go_to_the_application() -> None:
    bench = quiet_bench()
    for payload in (b"\x80", b"\xff catalog rumor"):
        assert bench.receive(UserMessage(payload), source=NON_MEMBER) == [
            UserPayloadReceived(payload, NON_MEMBER)
        ]
    assert broadcasts(bench) == []


def test_invalid_user_message_is_dropped_with_its_reason() -> None:
    bench = quiet_bench()
    state = SerfState(LamportTime(1), {}, (), LamportTime(1), (), LamportTime(1))
    for message, reason in (
        (UserMessage(b""), "serf-empty-message"),
        (UserMessage(b"\x7f"), "unknown-type"),
        (UserMessage(b"\x01\xc1"), "bad-body"),
        (user(state), "serf-unexpected-type"),
        (UserMessage(TestRelays.answer), "serf-late-answer"),
    ):
        assert drop_reasons(bench.receive(message)) == [reason]
    assert of_type(UserMessage, messages(bench.run_for(1))) == []
