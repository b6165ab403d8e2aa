"""Stale messages and reaped members: no member stays dead, or is revived, by mistake."""

from collections.abc import Sequence
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.config import SwimConfig
from gossip.serf.events import Effect, MemberJoined
from gossip.types import Address, MemberState
from gossip.wire.messages import Alive, Dead, PacketMessage, PushPull, Suspect
from tests.gossip.machines import (
    ME,
    NON_MEMBER,
    Bench,
    address,
    alive,
    dead,
    messages,
    name,
    node,
    of_type,
    sent,
    suspect,
)

DAY_S = 24 * 3600.0


def sent_to(effects: Sequence[Effect], to: Address) -> list[PacketMessage]:
    """Return the alive, suspect and dead messages sent to one address."""
    return [
        message
        for packet in sent(effects)
        if packet.to == to
        for message in packet.messages
        if isinstance(message, Alive | Suspect | Dead)
    ]


def bench_after_reaping(claim: Dead, **settings: object) -> Bench:
    """Return a bench that has reaped m1 from its member table."""
    bench = Bench(members=3, **settings)
    bench.receive(alive(1, claim.incarnation))
    bench.receive(claim)
    bench.run_for(60)
    reply = bench.exchange(PushPull(False, ()))
    assert name(1) not in {n.name for n in reply.nodes}
    bench.effects.clear()
    return bench


class TestStaleMessages:
    def test_member_restarted_with_low_incarnation_is_sent_a_suspect_message(self) -> None:
        bench = Bench(members=3)
        bench.receive(dead(name(1), 100, "m2"))
        answer = bench.receive(alive(1, 1), source=address(2))
        assert sent_to(answer, address(1)) == [suspect(name(1), 100, ME)]

    def test_stale_alive_is_answered_with_the_current_one(self) -> None:
        bench = Bench(members=3)
        bench.receive(alive(1, 6))
        assert sent_to(bench.receive(alive(1, 5), source=address(2)), address(2)) == [alive(1, 6)]

    @pytest.mark.parametrize("accuse", [suspect, dead])
    def test_stale_suspect_or_dead_is_answered_with_the_current_alive(
        self, accuse: type[Suspect]
    ) -> None:
        bench = Bench(members=3)
        bench.receive(alive(1, 6))
        answer = bench.receive(accuse(name(1), 5, "m2"), source=address(2))
        assert sent_to(answer, address(2)) == [alive(1, 6)]

    def test_refutation_is_sent_directly_to_the_accuser(self) -> None:
        bench = Bench()
        (refuted,) = sent_to(bench.receive(suspect(ME, 4, "m2"), source=NON_MEMBER), NON_MEMBER)
        assert isinstance(refuted, Alive)
        assert refuted.incarnation == 5
        (again,) = sent_to(bench.receive(suspect(ME, 4, "m2"), source=NON_MEMBER), NON_MEMBER)
        assert again == refuted
        assert bench.machine.incarnation == 5

    def test_stale_alive_of_a_left_member_is_corrected_at_sender_and_subject(self) -> None:
        bench = Bench(members=3)
        bench.receive(dead(name(1), 7, "m1"))
        answer = bench.receive(alive(1, 7), source=address(2))
        assert sent_to(answer, address(1)) == [dead(name(1), 7, "m1")]
        assert sent_to(answer, address(2)) == [dead(name(1), 7, "m1")]

    def test_current_messages_get_no_correction(self) -> None:
        bench = Bench(members=3)
        assert bench.receive(alive(1, 1), source=address(2)) == []
        assert (
            sent_to(bench.receive(suspect(name(1), 1, "m2"), source=address(2)), address(2)) == []
        )

    def test_corrections_are_rate_limited(self) -> None:
        bench = Bench(members=3)
        bench.receive(alive(1, 6))
        answers = [bench.receive(alive(1, 5), source=address(2)) for _ in range(10_000)]
        assert sum(map(bool, answers)) < 2500


class TestReapedMembers:
    def test_equal_or_older_incarnation_does_not_revive_the_member(self) -> None:
        bench = bench_after_reaping(dead(name(1), 5, "m2"))
        for incarnation in (4, 5):
            answer = bench.receive(alive(1, incarnation), source=address(2))
            assert of_type(MemberJoined, answer) == []
            assert sent_to(answer, address(1)) == [suspect(name(1), 5, ME)]

    def test_newer_incarnation_revives_the_member(self) -> None:
        bench = bench_after_reaping(dead(name(1), 5, "m2"))
        assert of_type(MemberJoined, bench.receive(alive(1, 6)))

    def test_suspect_message_raises_the_tombstone_incarnation(self) -> None:
        bench = bench_after_reaping(dead(name(1), 5, "m2"))
        bench.receive(suspect(name(1), 8, "m2"))
        assert of_type(MemberJoined, bench.receive(alive(1, 8))) == []
        assert of_type(MemberJoined, bench.receive(alive(1, 9)))

    def test_push_pull_does_not_revive_the_member_and_returns_its_tombstone(self) -> None:
        bench = bench_after_reaping(dead(name(1), 5, "m1"))
        reply = bench.exchange(PushPull(False, (node(1, 5), node(2))))
        mentioned = {n.name: (n.state, n.incarnation) for n in reply.nodes}
        assert mentioned[name(1)] == (MemberState.LEFT, 5)
        assert of_type(MemberJoined, bench.effects) == []

    def test_name_is_free_for_another_host_at_any_incarnation(self) -> None:
        bench = bench_after_reaping(dead(name(1), 5, "m2"))
        elsewhere = Address("10.9.9.9", 7946)
        assert of_type(MemberJoined, bench.receive(alive(1, 1, at=elsewhere)))

    def test_tombstone_expires_after_remember_gone_s(self) -> None:
        bench = bench_after_reaping(dead(name(1), 5, "m2"), swim=SwimConfig(remember_gone_s=300))
        bench.run_for(200)
        assert of_type(MemberJoined, bench.receive(alive(1, 5))) == []
        bench.run_for(200)
        assert of_type(MemberJoined, bench.receive(alive(1, 5)))


@given(st.integers(0, 10_000), st.lists(st.integers(0, 3), min_size=1, max_size=40))
def test_incarnation_never_decreases_for_any_message_order(seed: int, kinds: list[int]) -> None:
    rng = Random(seed)
    bench = Bench(members=2)
    highest = 1
    for kind in kinds:
        incarnation = rng.randrange(1, 8)
        match kind:
            case 0:
                bench.receive(alive(1, incarnation))
            case 1:
                bench.receive(suspect(name(1), incarnation, "m2"))
            case 2:
                bench.receive(dead(name(1), incarnation, rng.choice(["m1", "m2"])))
            case _:
                bench.run_for(rng.choice([0.5, 40.0]))
        known = bench.machine.member(name(1))
        assert known is not None
        assert known.incarnation >= highest
        highest = known.incarnation


def test_suspect_message_about_an_unknown_member_gets_no_reply() -> None:
    bench = Bench(members=1)
    assert messages(bench.receive(suspect(name(9), 5, "m1"), source=address(1))) == []
