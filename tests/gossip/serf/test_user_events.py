"""Sending, delivering and coalescing user events (10.10)."""

import pytest
from msgspec.structs import replace

from gossip.config import SerfConfig, SwimConfig
from gossip.errors import ConfigError, StateError, TooLargeError
from gossip.serf.events import UserEventReceived
from gossip.types import LamportTime
from gossip.wire.messages import UserEvent
from tests.gossip.machines import Bench, of_type, user
from tests.gossip.serf.messages import event, quiet_bench
from tests.gossip.serf.serf_state import broadcasts, give_state, state_of
from tests.svcmesh.simulate.pools import Pool, events_of


def delivered(bench: Bench) -> list[UserEventReceived]:
    return of_type(UserEventReceived, bench.effects)


def fire(bench: Bench, name: str, payload: bytes = b"", *, coalesce: bool = False) -> LamportTime:
    ltime, effects = bench.machine.user_event(name, payload, coalesce=coalesce, now=bench.now)
    bench.record(effects)
    return ltime


class TestFiring:
    def test_event_is_delivered_locally_and_broadcast(self) -> None:
        bench = quiet_bench()
        ltime = fire(bench, "deploy", b"v1", coalesce=True)
        assert delivered(bench) == [UserEventReceived("deploy", b"v1", ltime)]
        assert set(broadcasts(bench)) == {UserEvent(ltime, "deploy", b"v1", True)}

    def test_event_time_exceeds_all_witnessed_times(self) -> None:
        bench = quiet_bench()
        bench.receive(user(event(41)))
        assert [fire(bench, "a"), fire(bench, "a")] == [42, 43]

    def test_the_size_is_limited_as_encoded(self) -> None:
        bench = quiet_bench()
        room = 512 - len("xy") - len(b"\x03\x84\xa2CC\xc2\xa5LTime\x01\xa4Name\xa0\xa7Payload") - 3
        fire(bench, "xy", b"p" * room)
        with pytest.raises(TooLargeError):
            fire(bench, "xy", b"p" * (room + 1))
        assert len(delivered(bench)) == 1

    def test_a_raised_limit_does_not_exceed_what_a_packet_carries(self) -> None:
        bench = Bench(members=3, serf=SerfConfig(event_bytes_max=9216))
        with pytest.raises(TooLargeError):
            fire(bench, "x", b"p" * 1400)
        large = Bench(
            serf=SerfConfig(event_bytes_max=9216), swim=SwimConfig(udp_buffer_bytes=10_000)
        )
        fire(large, "x", b"p" * 9000)

    def test_event_bytes_max_has_an_upper_limit(self) -> None:
        with pytest.raises(ConfigError):
            SerfConfig(event_bytes_max=9217)

    def test_leaving_member_cannot_send_events(self) -> None:
        bench = quiet_bench()
        bench.record(bench.machine.leave(now=bench.now))
        with pytest.raises(StateError):
            fire(bench, "x")


class TestDelivery:
    def test_event_from_both_gossip_and_push_pull_is_delivered_once(self) -> None:
        bench = quiet_bench()
        bench.receive(user(event(3)))
        bench.receive(user(event(3)))
        other = quiet_bench()
        other.receive(user(event(3)))
        give_state(bench, state_of(other))
        assert [(e.name, e.ltime) for e in delivered(bench)] == [("deploy", 3)]

    def test_event_from_push_pull_alone_is_delivered(self) -> None:
        bench, other = quiet_bench(), quiet_bench()
        give_state(bench, state_of(other))
        other.receive(user(event(3)))
        give_state(bench, state_of(other))
        assert [(e.name, e.ltime) for e in delivered(bench)] == [("deploy", 3)]

    def test_events_before_the_first_push_pull_are_not_delivered(self) -> None:
        bench, other = quiet_bench(), quiet_bench()
        other.receive(user(event(3)))
        give_state(bench, state_of(other))
        assert delivered(bench) == []
        other.receive(user(event(4)))
        give_state(bench, state_of(other))
        assert [(e.name, e.ltime) for e in delivered(bench)] == [("deploy", 4)]


class TestCoalescing:
    CONFIG = SerfConfig(coalesce_period_s=3.0, coalesce_quiet_s=1.0)

    def burst(self, bench: Bench, *ltimes: int, name: str = "deploy", cc: bool = True) -> None:
        for ltime in ltimes:
            bench.receive(user(replace(event(ltime, name), coalesce=cc)))

    def test_last_event_of_a_burst_is_delivered_after_the_quiet_period(self) -> None:
        bench = Bench(members=3, serf=self.CONFIG)
        self.burst(bench, 3, 5, 4)
        bench.run_for(0.9)
        assert delivered(bench) == []
        bench.run_for(0.2)
        assert [e.ltime for e in delivered(bench)] == [5]

    def test_continuous_burst_is_flushed_after_the_coalesce_period(self) -> None:
        bench = Bench(members=3, serf=self.CONFIG)
        for ltime in range(3, 13):
            self.burst(bench, ltime)
            bench.run_for(0.5)
        # The first six events are flushed at 3.0 s, and the rest form a new burst.
        assert [e.ltime for e in delivered(bench)] == [8]

    def test_names_are_coalesced_separately(self) -> None:
        bench = Bench(members=3, serf=self.CONFIG)
        self.burst(bench, 3, 4)
        self.burst(bench, 5, name="other")
        bench.run_for(2)
        assert [(e.name, e.ltime) for e in delivered(bench)] == [("deploy", 4), ("other", 5)]

    def test_different_events_with_the_same_time_are_both_delivered(self) -> None:
        bench = Bench(members=3, serf=self.CONFIG)
        for payload in (b"1", b"2"):
            bench.receive(user(replace(event(3, payload=payload), coalesce=True)))
        bench.run_for(2)
        assert [e.payload for e in delivered(bench)] == [b"1", b"2"]

    def test_non_coalescable_events_are_delivered_immediately(self) -> None:
        bench = Bench(members=3, serf=self.CONFIG)
        self.burst(bench, 3, 4, cc=False)
        assert [e.ltime for e in delivered(bench)] == [3, 4]

    def test_coalescing_does_not_delay_rebroadcast(self) -> None:
        bench = Bench(members=3, serf=self.CONFIG)
        bench.run_for(5)
        self.burst(bench, 3)
        assert {e.ltime for e in broadcasts(bench, 0.5)} == {3}


def test_all_members_receive_each_event_once(seed: int) -> None:
    pool = Pool(seed=seed)
    members = pool.add_joined(12)
    pool.run_for(5)
    for number in range(20):
        members[number % 12].user_event("deploy", b"%d" % number)
        pool.run_for(0.1)
    pool.run_for(3)
    for member in members:
        payloads = [e.payload for _, e in events_of(member, UserEventReceived)]
        assert sorted(payloads, key=int) == [b"%d" % number for number in range(20)]
