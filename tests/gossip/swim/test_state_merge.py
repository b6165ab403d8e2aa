"""The merge rules of alive, suspect and dead (gossip protocol, 8.3 to 8.6)."""

from collections.abc import Sequence
from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.config import SwimConfig
from gossip.serf.events import (
    Member,
    MemberFailed,
    MemberJoined,
    MemberStatus,
    MemberUpdated,
)
from gossip.swim.effects import NameConflict, SendPacket
from gossip.types import Address, MemberName, MemberState
from gossip.wire.messages import Alive, Dead, PacketMessage, PushPull, PushPullNode, Suspect
from tests.gossip.machines import (
    ME,
    NON_MEMBER,
    VSN,
    Bench,
    address,
    alive,
    dead,
    drop_reasons,
    messages,
    name,
    node,
    of_type,
    sent,
    suspect,
)


def swim_view(bench: Bench, number: int) -> PushPullNode | None:
    """Return a member's entry in the state machine's push/pull state."""
    reply = bench.exchange(PushPull(False, ()))
    return next((n for n in reply.nodes if n.name == name(number)), None)


def rumors(bench: Bench) -> list[PacketMessage]:
    """Return the alive, suspect and dead messages sent in the next half second."""
    return [m for m in messages(bench.run_for(0.5)) if isinstance(m, Alive | Suspect | Dead)]


def state_of(bench: Bench, number: int) -> int | None:
    found = swim_view(bench, number)
    return None if found is None else found.state


def incarnation_of(bench: Bench, number: int) -> int:
    found = swim_view(bench, number)
    assert found is not None
    return found.incarnation


ALIVE, SUSPECT, DEAD, LEFT = range(4)


class TestAlive:
    def test_an_unknown_member_joins(self) -> None:
        bench = Bench()
        (joined,) = of_type(MemberJoined, bench.receive(alive(1, 3, tags={"role": "web"})))
        assert joined.member.tags == {"role": "web"}
        assert joined.member.status == MemberStatus.ALIVE
        assert joined.member.incarnation == 3

    def test_only_new_alive_messages_are_rebroadcast(self) -> None:
        bench = Bench(members=2)
        rumors(bench)
        bench.run_for(5)
        bench.receive(alive(1, 2))
        assert alive(1, 2) in rumors(bench)
        bench.run_for(5)
        bench.receive(alive(1, 2))
        bench.receive(alive(1, 1))
        assert rumors(bench) == []

    def test_an_equal_incarnation_does_not_update(self) -> None:
        bench = Bench(members=1)
        assert not of_type(MemberUpdated, bench.receive(alive(1, 1, tags={"a": "b"})))

    def test_a_higher_incarnation_with_other_tags_updates(self) -> None:
        bench = Bench(members=1)
        (updated,) = of_type(MemberUpdated, bench.receive(alive(1, 2, tags={"a": "b"})))
        assert updated.member.tags == {"a": "b"}

    def test_a_suspect_member_that_refutes_returns_silently(self) -> None:
        bench = Bench(members=3)
        bench.receive(suspect(name(1), 1, "m2"))
        assert bench.receive(alive(1, 2)) == []
        assert state_of(bench, 1) == ALIVE

    def test_a_dead_member_returns_only_with_a_higher_incarnation(self) -> None:
        bench = Bench(members=3)
        bench.receive(dead(name(1), 1, "m2"))
        bench.receive(alive(1, 1))
        assert state_of(bench, 1) == DEAD
        assert of_type(MemberJoined, bench.receive(alive(1, 2)))

    def test_port_zero_means_our_own_port(self) -> None:
        bench = Bench()
        bench.receive(replace(alive(1), port=0))
        member = bench.machine.member(name(1))
        assert member is not None
        assert member.address.port == 7946

    @pytest.mark.parametrize(
        ("claim", "reason"),
        [
            (alive(1, vsn=bytes((0, 5, 2, 2, 5, 5))), "claim-bad-vsn"),
            (alive(1, vsn=bytes((1, 0, 2, 2, 5, 5))), "claim-bad-vsn"),
            (alive(1, vsn=bytes((4, 3, 2, 2, 5, 5))), "claim-bad-vsn"),
            (alive(1, vsn=b""), "claim-bad-vsn"),
            (alive(1, vsn=VSN[:5]), "claim-bad-vsn"),
            (alive(1, vsn=VSN + b"\x05"), "claim-bad-vsn"),
            (alive(1, vsn=bytes((1, 1, 1, 2, 5, 5))), "claim-incompatible-versions"),
            (alive(1, vsn=bytes((1, 5, 2, 2, 4, 4))), "claim-incompatible-versions"),
            (alive(1, meta=bytes(513)), "claim-bad-meta"),
            (replace(alive(1), node=MemberName("n" * 256)), "claim-bad-name"),
            (replace(alive(1), node=MemberName("")), "claim-bad-name"),
            (replace(alive(1), addr=b"\x0a\x00\x00"), "claim-bad-address"),
            (alive(1, 0), "claim-incarnation-zero"),
        ],
    )
    def test_invalid_alive_is_dropped_with_its_reason(self, claim: Alive, reason: str) -> None:
        bench = Bench()
        assert drop_reasons(bench.receive(claim)) == [reason]
        assert len(bench.machine.members()) == 1

    def test_new_members_above_members_max_are_dropped(self) -> None:
        bench = Bench(members=2, swim=SwimConfig(members_max=3))
        assert drop_reasons(bench.receive(alive(3))) == ["members-max"]
        assert of_type(MemberUpdated, bench.receive(alive(1, 2, tags={"still": "updated"})))


class TestNameConflicts:
    elsewhere = Address("10.9.9.9", 7946)

    def test_first_holder_keeps_the_name_and_the_conflict_is_reported(self) -> None:
        bench = Bench(members=1)
        (conflict,) = bench.receive(alive(1, 9, at=self.elsewhere))
        assert conflict == NameConflict(name(1), address(1), alive(1, 9, at=self.elsewhere))
        assert swim_view(bench, 1) == node(1)

    def test_another_encoding_of_the_address_is_another_address(self) -> None:
        bench = Bench(members=1)
        mapped = bytes(10) + b"\xff\xff" + address(1).packed
        assert of_type(NameConflict, bench.receive(replace(alive(1, 9), addr=mapped)))

    def test_a_dead_members_name_is_kept_without_reclaim(self) -> None:
        bench = Bench(members=3)
        bench.receive(dead(name(1), 1, "m2"))
        assert of_type(NameConflict, bench.receive(alive(1, 9, at=self.elsewhere)))

    def test_a_dead_members_name_is_free_after_the_reclaim_time_only(self) -> None:
        bench = Bench(members=3, swim=SwimConfig(dead_node_reclaim_s=10))
        for number in (1, 2):
            bench.receive(dead(name(number), 5, "m3"))
        bench.run_for(9.5)
        assert of_type(NameConflict, bench.receive(alive(1, 1, at=self.elsewhere)))
        # m1 takes over its name without resending its alive message.
        found = [*bench.run_for(1), *bench.receive(alive(2, 1, at=self.elsewhere))]
        joined = [event.member for event in of_type(MemberJoined, found)]
        assert [(member.name, member.address, member.incarnation) for member in joined] == [
            (name(number), self.elsewhere, 1) for number in (1, 2)
        ]

    def test_replacement_container_takes_the_name_after_the_reclaim_time(self) -> None:
        bench = Bench(members=3, swim=SwimConfig(dead_node_reclaim_s=10))
        bench.receive(alive(1, 1, at=self.elsewhere))
        bench.receive(dead(name(1), 5, "m2"))
        bench.run_for(9.5)
        assert state_of(bench, 1) == DEAD
        (joined,) = of_type(MemberJoined, bench.run_for(1))
        assert joined.member.address == self.elsewhere

    def test_a_left_members_name_is_free_at_once_at_any_incarnation(self) -> None:
        bench = Bench(members=3)
        bench.receive(dead(name(1), 5, "m1"))
        (joined,) = of_type(MemberJoined, bench.receive(alive(1, 2, at=self.elsewhere)))
        assert joined.member.address == self.elsewhere

    def test_dead_host_with_the_same_identity_rejoins_from_a_new_address(self) -> None:
        bench = self.bench_with_identities()
        bench.receive(dead(name(1), 2, "m2"))
        assert of_type(NameConflict, bench.receive(self.moved(3, "another host")))
        # A host that lost its incarnation is sent the current one, so that it can refute.
        (packet,) = sent(bench.receive(self.moved(1, "a")))
        assert (packet.to, packet.messages) == (self.elsewhere, (suspect(name(1), 2, "me"),))
        (joined,) = of_type(MemberJoined, bench.receive(self.moved(3, "a")))
        assert joined.member.address == self.elsewhere

    def test_host_that_moved_rejoins_when_its_old_address_is_declared_dead(self) -> None:
        bench = self.bench_with_identities()
        assert of_type(NameConflict, bench.receive(self.moved(3, "a")))
        assert state_of(bench, 1) == MemberState.SUSPECT
        effects = bench.receive(dead(name(1), 2, "m2"))
        assert [type(effect) for effect in effects] == [MemberFailed, MemberJoined]
        assert incarnation_of(bench, 1) == 3

    def test_alive_member_keeps_its_name_against_a_clone(self) -> None:
        bench = self.bench_with_identities()
        bench.receive(self.moved(3, "a"))
        bench.receive(alive(1, 4, tags={"id": "a"}))
        bench.run_for(60)
        member = bench.machine.member(name(1))
        assert member is not None
        assert (member.address, member.status) == (address(1), MemberStatus.ALIVE)
        # The clone's message is now stale, so it gets a correction.
        assert [type(effect) for effect in bench.receive(self.moved(3, "a"))] == [SendPacket]

    def bench_with_identities(self) -> Bench:
        bench = Bench(members=3, identity_tag="id")
        bench.receive(alive(1, 2, tags={"id": "a"}))
        return bench

    def test_host_in_its_restart_grace_period_may_change_address(self) -> None:
        bench = self.bench_with_identities()
        bench.receive(alive(1, 3, tags={"id": "a", "away": "30"}))
        (updated,) = of_type(MemberUpdated, bench.receive(self.moved(4, "a")))
        assert updated.member.address == self.elsewhere

    def test_new_address_is_reported_although_the_tags_are_unchanged(self) -> None:
        bench, tags = self.bench_with_identities(), {"id": "a", "away": "30"}
        bench.receive(alive(1, 3, tags=tags))
        effects = bench.receive(alive(1, 4, at=self.elsewhere, tags=tags))
        assert [e.member.address for e in of_type(MemberUpdated, effects)] == [self.elsewhere]

    def moved(self, incarnation: int, identity: str) -> Alive:
        return alive(1, incarnation, at=self.elsewhere, tags={"id": identity})

    def test_other_address_claiming_the_local_name_is_only_a_conflict(self) -> None:
        bench = Bench()
        claim = replace(alive(1, 9), node=ME)
        assert of_type(NameConflict, bench.receive(claim))
        assert bench.machine.incarnation == 1


class TestSuspectAndDead:
    def test_messages_about_unknown_members_are_ignored(self) -> None:
        bench = Bench()
        assert bench.receive(suspect(name(1), 5, "m2")) == []
        assert bench.receive(dead(name(1), 5, "m2")) == []
        assert swim_view(bench, 1) is None

    def test_suspect_and_dead_with_an_old_incarnation_are_ignored(self) -> None:
        bench = Bench()
        bench.receive(alive(1, 5))
        bench.receive(suspect(name(1), 4, "m2"))
        bench.receive(dead(name(1), 4, "m2"))
        assert state_of(bench, 1) == ALIVE

    def test_suspect_member_is_reported_as_alive(self) -> None:
        bench = Bench(members=1)
        bench.receive(suspect(name(1), 1, "m2"))
        member = bench.machine.member(name(1))
        assert member is not None
        assert member.status == MemberStatus.ALIVE
        assert state_of(bench, 1) == SUSPECT

    @pytest.mark.parametrize(
        ("members", "confirmers", "timeout_s"),
        # The pool has one more member than `members`: us. LAN: k = 2 from four members on.
        [(2, "", 4.0), (3, "", 24.0), (3, "b", 11.381), (3, "bc", 4.0), (3, "bcd", 4.0)],
    )
    def test_a_suspect_member_fails_after_the_documented_time(
        self, members: int, confirmers: str, timeout_s: float
    ) -> None:
        bench = Bench(members=members)
        start = bench.now
        bench.receive(suspect(name(1), 1, "a"))
        for witness in confirmers:
            bench.receive(suspect(name(1), 1, witness))
        while bench.now < start + 30:
            if of_type(MemberFailed, bench.step()):
                break
        assert bench.now - start == pytest.approx(timeout_s)

    def test_only_new_confirmations_are_rebroadcast(self) -> None:
        bench = Bench(members=4)
        bench.run_for(3)
        bench.receive(suspect(name(1), 1, "a"))
        bench.receive(suspect(name(1), 1, "b"))
        assert suspect(name(1), 1, "b") in rumors(bench)
        bench.run_for(3)
        bench.receive(suspect(name(1), 1, "b"))
        assert suspect(name(1), 1, "b") not in rumors(bench)

    def test_dead_message_from_the_member_itself_means_left(self) -> None:
        bench = Bench(members=2)
        bench.receive(dead(name(1), 1, "m2"))
        bench.receive(dead(name(2), 1, "m2"))
        assert (state_of(bench, 1), state_of(bench, 2)) == (DEAD, LEFT)

    def test_later_messages_raise_a_dead_members_incarnation(self) -> None:
        bench = Bench(members=2)
        bench.receive(dead(name(1), 1, "m2"))
        bench.receive(suspect(name(1), 4, "m2"))
        assert incarnation_of(bench, 1) == 4
        bench.receive(dead(name(1), 6, "m2"))
        assert incarnation_of(bench, 1) == 6
        bench.receive(alive(1, 6))
        assert state_of(bench, 1) == DEAD

    def test_dead_entry_in_a_push_pull_only_starts_a_suspicion(self) -> None:
        bench = Bench(members=3)
        bench.machine.handle_push_pull(
            PushPull(False, (node(1, 1, DEAD), node(2, 1, LEFT))), source=NON_MEMBER, now=bench.now
        )
        assert (state_of(bench, 1), state_of(bench, 2)) == (SUSPECT, LEFT)


class TestRefuting:
    def test_suspicion_is_refuted_with_a_higher_incarnation(self) -> None:
        bench = Bench(members=1)
        bench.receive(suspect(ME, 7, "m1"))
        assert bench.machine.incarnation == 8
        assert bench.machine.stats()["health_score"] == 1
        assert 8 in [m.incarnation for m in of_type(Alive, rumors(bench)) if m.node == ME]

    def test_dead_message_with_an_old_incarnation_is_not_refuted(self) -> None:
        bench = Bench(members=1, incarnation=9)
        bench.receive(dead(ME, 8, "m1"))
        assert bench.machine.incarnation == 9

    def test_being_declared_dead_or_left_is_refuted(self) -> None:
        bench = Bench(members=1)
        bench.receive(dead(ME, 1, "m1"))
        assert bench.machine.incarnation == 2
        bench.receive(dead(ME, 2, ME))
        assert bench.machine.incarnation == 3
        assert bench.machine.local.status == MemberStatus.ALIVE

    def test_alive_about_the_local_member_is_refuted_only_if_it_differs(self) -> None:
        bench = Bench(members=1, tags={"new": "tags"})
        (mine,) = {m for m in of_type(Alive, rumors(bench)) if m.node == ME}
        bench.receive(mine)
        assert bench.machine.incarnation == 1
        bench.receive(replace(mine, meta=b"\xff\x80"))
        assert bench.machine.incarnation == 2
        assert bench.machine.local.tags == {"new": "tags"}

    @pytest.mark.parametrize("incarnation", [2**32 - 1, 2**32 - 2**23])
    def test_suspicion_near_the_maximum_incarnation_is_ignored(self, incarnation: int) -> None:
        bench = Bench(members=1)
        assert drop_reasons(bench.receive(suspect(ME, incarnation, "m1"))) == [
            "accusation-at-incarnation-limit"
        ]
        assert bench.machine.incarnation == 1

    def test_a_member_that_starts_near_the_top_can_still_refute(self) -> None:
        top = 2**32 - 2**24
        bench = Bench(members=1, incarnation=top)
        bench.receive(suspect(ME, top, "m1"))
        assert bench.machine.incarnation == top + 1


class TestAdmission:
    @staticmethod
    def reject_db(members: Sequence[Member]) -> str | None:
        return "no databases here" if any(m.tags.get("role") == "db" for m in members) else None

    def test_rejected_member_stays_unknown_and_the_reason_is_reported(self) -> None:
        bench = Bench(admit=self.reject_db)
        (drop,) = bench.receive(alive(1, tags={"role": "db"}))
        assert drop_reasons([drop]) == ["claim-not-admitted"]
        assert "no databases here" in str(drop)
        assert bench.machine.member(name(1)) is None

    def test_an_admitted_member_joins(self) -> None:
        bench = Bench(admit=self.reject_db)
        assert of_type(MemberJoined, bench.receive(alive(1, tags={"role": "web"})))

    def test_hook_is_not_called_for_stale_messages(self) -> None:
        checked: list[str] = []

        def admit(members: Sequence[Member]) -> str | None:
            checked.extend(m.name for m in members)
            return None

        bench = Bench(admit=admit)
        bench.receive(alive(1, 5))
        bench.receive(alive(1, 5))
        bench.receive(alive(1, 4))
        assert checked == ["m1"]


incarnations = st.integers(1, 5)
claims = st.one_of(
    st.builds(alive, st.just(1), incarnations),
    st.builds(suspect, st.just(name(1)), incarnations, st.sampled_from("abc")),
    st.builds(dead, st.just(name(1)), incarnations, st.sampled_from(["a", "b", "m1"])),
)


@given(st.lists(claims, max_size=12))
def test_a_stored_incarnation_never_falls(history: list[PacketMessage]) -> None:
    bench, before = Bench(members=3), 1
    for claim in history:
        bench.receive(claim)
        after = incarnation_of(bench, 1)
        assert after >= before
        before = after


@given(st.lists(claims, max_size=12))
def test_repeating_the_last_message_changes_nothing(history: list[PacketMessage]) -> None:
    bench = Bench(members=3)
    for claim in history:
        bench.receive(claim)
    once = swim_view(bench, 1)
    bench.receive(history[-1]) if history else None
    assert swim_view(bench, 1) == once


@given(incarnations)
def test_at_one_incarnation_dead_beats_suspect_beats_alive_in_any_order(incarnation: int) -> None:
    trio: list[PacketMessage] = [
        alive(1, incarnation),
        suspect(name(1), incarnation, "a"),
        dead(name(1), incarnation, "a"),
    ]
    for subset, winner in ((trio[:2], SUSPECT), (trio, DEAD)):
        for order in permutations(subset):
            # Add the member first, because messages about unknown members are ignored.
            bench = Bench(members=3)
            bench.receive(alive(1, incarnation))
            for claim in order:
                bench.receive(claim)
            assert state_of(bench, 1) == winner


@given(st.lists(incarnations, min_size=1, max_size=5), st.randoms(use_true_random=False))
def test_alive_messages_commute(which: list[int], rng: object) -> None:
    views = set()
    for order in (which, which[::-1], sorted(which)):
        bench = Bench(members=3)
        for incarnation in order:
            bench.receive(alive(1, incarnation, tags={"at": str(incarnation)}))
        views.add(swim_view(bench, 1))
    assert len(views) == 1


@given(incarnations, incarnations)
def test_refutation_overrides_a_suspicion_in_any_order(accused: int, above: int) -> None:
    accusation, denial = suspect(name(1), accused, "a"), alive(1, accused + above)
    for order in ((accusation, denial), (denial, accusation)):
        bench = Bench(members=3)
        for claim in order:
            bench.receive(claim)
        assert state_of(bench, 1) == ALIVE
        assert incarnation_of(bench, 1) == accused + above
