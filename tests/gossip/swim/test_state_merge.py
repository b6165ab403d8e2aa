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
from gossip.swim import drops
from gossip.swim.context import U32_MAX
from gossip.swim.effects import NameConflict, SendPacket, SuspicionConfirmed, SuspicionEnded
from gossip.swim.events import NodeGone, NodeJoined
from gossip.swim.extensions.contested_names import CLAIM_S
from gossip.swim.piggyback import packet_room_bytes
from gossip.types import Address, MemberName, MemberState
from gossip.wire.codec import encode_message
from gossip.wire.limits import INCARNATION_MARGIN, META_BYTES_MAX, NAME_BYTES_MAX
from gossip.wire.messages import (
    Ack,
    Alive,
    Dead,
    PacketMessage,
    Ping,
    PushPull,
    PushPullNode,
    Suspect,
)
from gossip.wire.serf_values import encode_tags
from tests.gossip.machines import (
    ME,
    MY_ADDRESS,
    NO_TAGS,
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
    ping,
    sent,
    suspect,
)
from tests.gossip.swim.bench import ELSEWHERE, STATES, SwimBench, addressed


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
        bench.run_for(1)
        bench.receive(alive(2, 1, at=self.elsewhere))
        joined = [event.member for event in of_type(MemberJoined, bench.effects)[-2:]]
        assert [(member.name, member.address, member.incarnation) for member in joined] == [
            (name(number), self.elsewhere, 1) for number in (1, 2)
        ]

    def test_replacement_container_takes_the_name_after_the_reclaim_time(self) -> None:
        bench = Bench(members=3, swim=SwimConfig(dead_node_reclaim_s=10))
        bench.receive(alive(1, 1, at=self.elsewhere))
        bench.receive(dead(name(1), 5, "m2"))
        bench.run_for(9.5)
        assert state_of(bench, 1) == DEAD
        bench.run_for(1)
        assert of_type(MemberJoined, bench.effects)[-1].member.address == self.elsewhere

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


ALL_STATES = [*STATES, "reaped"]


def told(bench):
    """Return the numbers of the members that the next gossip round reaches."""
    return sorted(int(one.to.host.rpartition(".")[2]) for one in sent(bench.run_for(0.2)))


class TestMemberTableGuards:
    """Each guard applies to a member that returns as well as to a new one."""

    @pytest.mark.parametrize("state", ALL_STATES)
    @pytest.mark.parametrize("at", [address(1), ELSEWHERE], ids=["same address", "new address"])
    def test_full_table_readmits_only_a_member_that_has_not_been_reaped(self, state, at):
        bench = SwimBench(1, members_max=2, tags={"id": "me"})
        bench.receive(alive(1, 2, tags={"id": "a", "away": "5"}))
        bench.put(1, state)
        bench.receive(alive(2))
        effects = bench.receive(alive(1, 3, at=at, tags={"id": "a"}))
        assert drop_reasons(effects) == [drops.MEMBERS_MAX] * (state == "reaped")
        assert [bench.state(1), bench.state(2)][state == "reaped"] == "alive"
        assert len(bench.table) == 2

    def test_table_that_fills_up_during_a_rejoin_check_does_not_overflow(self):
        bench = SwimBench(1, members_max=2)
        bench.put(1, "reaped")
        [(_, check)] = addressed(Ping, bench.receive(alive(1, 2), address(1)))
        bench.receive(alive(2))
        assert drop_reasons(bench.receive(Ack(check.seq_no))) == [drops.MEMBERS_MAX]
        assert len(bench.table) == 2

    @pytest.mark.parametrize("state", ALL_STATES)
    @pytest.mark.parametrize(
        ("claim", "reason"),
        [
            (alive(1, 3, tags={"role": "db"}), drops.NOT_ADMITTED),
            (alive(1, 3, vsn=b""), drops.BAD_VSN),
            (alive(1, 3, tags={"id": "b"}), drops.OTHER_HOST),
        ],
    )
    def test_rejected_alive_message_changes_nothing_in_any_state(self, state, claim, reason):
        bench = SwimBench(1, admit=lambda nodes: "no" if b"db" in nodes[0].meta else None)
        bench.receive(alive(1, 2, tags={"id": "a"}))
        bench.put(1, state)
        before, effects = bench.swim.nodes(), bench.receive(claim, address(1))
        assert (len(effects), drop_reasons(effects)) == (1, [reason])
        assert bench.swim.nodes() == before

    def test_new_host_that_replied_to_a_push_pull_replaces_the_old_one(self):
        bench, meta = SwimBench(1), encode_tags({"id": "b"})
        bench.receive(alive(1, 2, tags={"id": "a"}))
        bench.fetch_state(address(1), node(1, 3)._replace(meta=meta))
        assert bench.entry(1).meta == meta

    def test_longest_name_and_metadata_and_an_ipv6_address_are_accepted(self):
        claim = alive(1, meta=bytes(META_BYTES_MAX), at=Address("2001:db8::1", 1))
        claim = replace(claim, node=MemberName("n" * NAME_BYTES_MAX))
        assert of_type(NodeJoined, SwimBench().receive(claim))

    @pytest.mark.parametrize("state", ["alive", "suspect"])
    @pytest.mark.parametrize("accuse", [suspect, dead])
    @pytest.mark.parametrize("excess", [0, 1])
    def test_accusation_is_dropped_if_the_accusers_name_is_too_long(self, state, accuse, excess):
        bench = SwimBench(5, probes=False)
        bench.put(1, state)
        effects = bench.receive(accuse(name(1), 1, "x" * (NAME_BYTES_MAX + excess)))
        assert drop_reasons(effects) == [drops.BAD_NAME] * excess
        assert bool(told(bench)) is not bool(excess)

    @pytest.mark.parametrize("excess", [0, 1])
    def test_largest_rumor_that_fits_in_a_packet_is_sent(self, excess):
        bench = SwimBench(2, probes=False, udp_buffer_bytes=512)
        room_bytes = packet_room_bytes(bench.context.config, keyring_overhead_bytes=0) - 2
        base_bytes = len(encode_message(alive(1, 2, meta=bytes(300)))) - 300
        effects = bench.receive(alive(1, 2, meta=bytes(room_bytes - base_bytes + excess)))
        assert drop_reasons(effects) == [drops.RUMOR_TOO_LARGE] * excess
        assert told(bench) == [2] * (not excess)


class TestTransitions:
    @pytest.mark.parametrize("state", ALL_STATES)
    def test_newer_alive_message_is_a_join_only_for_a_member_that_was_gone(self, state):
        bench = SwimBench(2)
        bench.put(1, state)
        is_gone = state not in ("alive", "suspect")
        assert bench.receive(alive(1, 2)) == [NodeJoined(node(1, 2))] * is_gone
        assert of_type(NodeGone, bench.run_for(5)) == []

    @pytest.mark.parametrize("state", ALL_STATES)
    @pytest.mark.parametrize(("accuser", "outcome"), [("x", DEAD), ("m1", LEFT)])
    def test_member_is_reported_gone_once_and_keeps_the_incarnation_of_the_message(
        self, state, accuser, outcome
    ):
        bench = SwimBench(2)
        bench.put(1, state)
        is_present = state in ("alive", "suspect")
        effects = bench.receive(dead(name(1), 5, accuser)) + bench.receive(alive(1, 5))
        assert of_type(NodeGone, effects) == [NodeGone(node(1, 5, outcome))] * is_present
        assert of_type(NodeJoined, effects) == []

    @pytest.mark.parametrize("state", ["alive", "dead", "left", "reaped"])
    def test_suspicion_starts_only_for_an_alive_member_and_needs_a_higher_refutation(self, state):
        bench = SwimBench(2, probes=False)
        bench.put(1, state)
        bench.receive(suspect(name(1), 5, "x"))
        assert bool(told(bench)) is (state == "alive")
        bench.receive(alive(1, 5))
        assert bench.state(1) == {"alive": "suspect", "reaped": None}.get(state, state)

    @pytest.mark.parametrize("state", ALL_STATES)
    def test_discarded_member_is_dead_without_an_event_or_a_rumor(self, state):
        bench = SwimBench(2, probes=False)
        bench.put(1, state)
        effects = bench.call(bench.swim.discard, name(1)) + bench.call(bench.swim.discard, ME)
        assert effects + bench.run_for(30) == []
        assert bench.state(1) == {"left": "left", "reaped": None}.get(state, "dead")
        assert not bench.table.get(ME).is_gone

    @pytest.mark.parametrize("ending", ["dead", "discarded"])
    def test_confirmed_suspicion_ends_with_the_member(self, ending):
        bench = SwimBench(5)
        for accuser in "xy":
            bench.receive(suspect(name(1), 1, accuser))
        bench.put(1, "dead") if ending == "dead" else bench.call(bench.swim.discard, name(1))
        assert SuspicionEnded(name(1)) in bench.effects

    @pytest.mark.parametrize("state", STATES)
    def test_port_unreachable_error_is_investigated_only_for_a_live_peer(self, state):
        bench = SwimBench(1)
        bench.put(1, state)
        assert bench.call(bench.swim.handle_refused, MY_ADDRESS) == []
        dials = bench.call(bench.swim.handle_refused, address(1))
        assert len(dials) == (state in ("alive", "suspect"))


class TestPushPullEntries:
    @pytest.mark.parametrize(
        ("known_as", "outcomes"),
        [
            ("unknown", ["alive", "suspect", None, None]),
            ("alive", ["alive", "suspect", "suspect", "left"]),
            ("dead", ["alive", "dead", "dead", "dead"]),
            ("reaped", ["alive", None, None, None]),
        ],
    )
    def test_merged_state_depends_on_the_local_state_and_the_state_in_the_push_pull(
        self, known_as, outcomes
    ):
        for listed_as, outcome in zip(MemberState, outcomes, strict=True):
            bench = SwimBench(0 if known_as == "unknown" else 1)
            if known_as != "unknown":
                bench.put(1, known_as)
            bench.fetch_state(address(2), node(1, 2, listed_as))
            assert bench.state(1) == outcome, listed_as

    def test_identical_member_list_confirms_a_suspicion(self):
        bench = SwimBench(5)
        bench.put(1, "suspect")
        assert SuspicionConfirmed(name(1)) in bench.receive_state(*bench.swim.nodes())

    def test_outdated_metadata_of_the_local_member_is_refuted(self):
        bench = SwimBench(1, tags={"a": "b"})
        bench.receive_state(bench.table.get(ME).as_node()._replace(meta=NO_TAGS))
        assert bench.swim.incarnation == 2


class TestRumorRecipients:
    """A rumor is not sent to members that are known to have it."""

    @pytest.mark.parametrize(
        ("state", "claims", "recipients"),
        [
            ("alive", [alive(1, 2), alive(1, 2)], [4, 5]),
            ("alive", [suspect(name(1), 1, "x"), alive(1, 1)], [1, 3, 4, 5]),
            ("suspect", [suspect(name(1), 1, "y")], [1, 3, 4, 5]),
            ("alive", [dead(name(1), 1, "x")], [1, 3, 4, 5]),
            ("alive", [dead(name(1), 1, "x"), dead(name(1), 1, "y")], [1, 4, 5]),
            ("alive", [dead(name(1), 1, "x"), dead(name(1), 2, "y")], [1, 3, 4, 5]),
        ],
    )
    def test_members_that_sent_the_same_rumor_are_skipped(self, state, claims, recipients):
        bench = SwimBench(5, probes=False, gossip_nodes=9, retransmit_mult=9)
        bench.put(1, state)
        for sender, claim in enumerate(claims, 2):
            bench.receive(claim, address(sender))
        assert told(bench) == recipients

    def test_member_that_left_is_not_sent_its_own_leave(self):
        bench = SwimBench(4)
        bench.receive(dead(name(1), 1, "m1"))
        assert list(map(type, messages(bench.receive(ping(1))))) == [Ack]

    def test_peer_with_an_identical_member_list_is_skipped(self):
        bench = SwimBench(4, probes=False, gossip_nodes=9)
        bench.receive(alive(1, 2))
        bench.fetch_state(address(2), *bench.swim.nodes())
        assert told(bench) == [3, 4]

    def test_non_members_do_not_count_toward_all_members_knowing_a_rumor(self):
        bench = SwimBench(3, probes=False, gossip_nodes=9)
        for number in range(100, 105):
            bench.receive(alive(1, 2), address(number))
        assert told(bench) == [2, 3]

    def test_own_leave_is_sent_even_to_a_member_that_echoed_it(self):
        bench = SwimBench(3, probes=False, gossip_nodes=9)
        bench.call(bench.swim.leave)
        bench.receive(dead(ME, 1, ME), address(1))
        assert told(bench) == [1, 2, 3]


class TestLocalMember:
    @pytest.mark.parametrize(("incarnation", "after"), [(U32_MAX - 1, U32_MAX), (U32_MAX, U32_MAX)])
    @pytest.mark.parametrize("cause", ["metadata", "suspicion"])
    def test_incarnation_never_wraps(self, incarnation, after, cause):
        bench = SwimBench(1, incarnation=incarnation)
        if cause == "metadata":
            bench.call(bench.swim.set_meta, NO_TAGS)
        else:
            bench.receive(suspect(ME, incarnation, "m1"))
        assert bench.swim.incarnation == after

    @pytest.mark.parametrize("accuse", [suspect, dead])
    def test_highest_refutable_accusation_is_refuted_and_changes_no_state(self, accuse):
        bench, accused = SwimBench(1), U32_MAX - INCARNATION_MARGIN
        bench.receive(accuse(ME, accused, "m1"))
        local = bench.table.get(ME)
        assert (local.state, local.incarnation) == (ALIVE, accused + 1)

    @pytest.mark.parametrize(("claimed", "after"), [(4, 5), (5, 6), (8, 9)])
    def test_different_local_metadata_is_refuted_unless_stale_and_bypasses_admission(
        self, claimed, after
    ):
        bench = SwimBench(1, incarnation=5, admit=lambda _nodes: "no")
        bench.receive(replace(bench.context.local, incarnation=claimed, meta=b"other"))
        assert (bench.swim.incarnation, bench.table.get(ME).meta) == (after, NO_TAGS)

    def test_leaving_member_refutes_nothing_but_still_accepts_updates(self):
        bench = SwimBench(1)
        bench.call(bench.swim.leave)
        for claim in replace(bench.context.local, incarnation=5), suspect(ME, 6, "m1"):
            bench.receive(claim, address(1))
        assert (bench.swim.incarnation, bench.table.get(ME).state) == (1, LEFT)
        assert of_type(NodeJoined, bench.receive(alive(2)))

    def test_only_the_leave_of_the_local_member_is_urgent(self):
        bench = SwimBench(2)
        bench.call(bench.swim.set_meta, NO_TAGS)
        assert not bench.context.rumors.has_urgent
        bench.call(bench.swim.leave)
        assert bench.context.rumors.has_urgent
        bench.drop_rumors()
        bench.receive(alive(1, 2))
        assert not bench.context.rumors.has_urgent

    def test_clone_of_the_local_member_is_only_a_conflict(self):
        bench = SwimBench(1, tags={"id": "a"})
        clone = replace(bench.context.local, incarnation=9, addr=ELSEWHERE.packed)
        assert bench.receive(clone) == [NameConflict(ME, MY_ADDRESS, clone)]
        assert bench.swim.incarnation == 1


class TestNewAddress:
    def bench_with(self, state, tags=None, **settings):
        bench = SwimBench(3, probes=False, **settings)
        bench.receive(alive(1, 5, tags={"id": "a", **(tags or {})}))
        bench.put(1, state)
        return bench

    @pytest.mark.parametrize(
        ("state", "away", "identity", "incarnation", "outcome"),
        [
            ("alive", "0", "a", 5, "corrected"),
            ("alive", "9", "a", 5, "corrected"),
            ("alive", "0", "a", 6, "suspected"),
            ("alive", "9", "a", 6, "moved"),
            ("alive", "0", "b", 5, "conflict"),
            ("alive", "9", "b", 6, "conflict"),
            ("dead", "0", "a", 5, "challenged"),
            ("dead", "0", "a", 6, "moved"),
            ("dead", "0", "b", 6, "conflict"),
        ],
    )
    def test_alive_from_a_new_address_is_handled_by_state_identity_and_incarnation(
        self, state, away, identity, incarnation, outcome
    ):
        bench = self.bench_with(state, {"away": away})
        claim = alive(1, incarnation, at=ELSEWHERE, tags={"id": identity})
        effects = bench.receive(claim, address(2))
        replies = {"corrected": [address(2)], "challenged": [ELSEWHERE]}.get(outcome, [])
        assert [one.to for one in sent(effects)] == replies
        assert bool(of_type(NameConflict, effects)) is (outcome in ("conflict", "suspected"))
        assert bench.state(1) == {"moved": "alive", "suspected": "suspect"}.get(outcome, state)
        assert bench.table.has_address(ELSEWHERE) is (outcome == "moved")

    @pytest.mark.parametrize(
        ("state", "after_s", "is_taken"),
        [("dead", 2, True), ("dead", 1.5, False), ("alive", 9, False)],
    )
    def test_only_a_dead_members_name_is_reclaimed(self, state, after_s, is_taken):
        bench = self.bench_with(state, dead_node_reclaim_s=2)
        bench.run_for(after_s)
        bench.receive(alive(1, 1, at=ELSEWHERE))
        assert bench.table.has_address(ELSEWHERE) is is_taken

    @pytest.mark.parametrize(("after_s", "is_taken"), [(CLAIM_S - 1, True), (CLAIM_S, False)])
    def test_conflicting_claim_is_applied_if_the_name_becomes_free_soon(self, after_s, is_taken):
        bench = self.bench_with("alive")
        bench.receive(alive(1, 1, at=ELSEWHERE))
        bench.run_for(after_s)
        bench.put(1, "left")
        bench.run_for(2)
        assert bench.table.has_address(ELSEWHERE) is is_taken
