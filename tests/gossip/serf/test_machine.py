"""The local member: its validation, tags, coordinate and graceful leave."""

from random import Random

import pytest

from gossip.config import GossipConfig, SerfConfig, SwimConfig
from gossip.errors import ConfigError, StateError
from gossip.serf import LocalMember, Serf, machine
from gossip.serf.events import KeyOperation, LeaveFinished, MemberLeft, MemberStatus
from gossip.serf.queries import QueryOptions
from gossip.serf.restart_grace import restart_grace_s
from gossip.serf.vivaldi import ORIGIN
from gossip.swim.effects import NameConflict
from gossip.types import Address
from gossip.wire.messages import Ack, Alive, PushPull
from gossip.wire.serf_values import encode_coordinate, encode_tags
from tests.gossip.machines import (
    ME,
    MY_ADDRESS,
    NO_TAGS,
    VSN,
    Bench,
    address,
    alive,
    dead,
    leave_intent,
    messages,
    node,
    of_type,
    ping,
)
from tests.gossip.serf.serf_state import broadcasts

ELSEWHERE = ORIGIN._replace(height=0.5)


@pytest.mark.parametrize(
    ("field", "valid", "invalid"),
    [
        ("name", "n", ""),
        ("name", "n" * 255, "é" * 128),
        ("incarnation", 1, 0),
        ("incarnation", 2**32 - 1, 2**32),
        ("address", Address("::1", 1), Address("::1", 0)),
        ("address", Address("::1", 65535), Address("::1", 65536)),
        ("address", MY_ADDRESS, Address("0.0.0.0", 1)),
        ("address", MY_ADDRESS, Address("host", 1)),
    ],
)
def test_local_member_is_validated(field, valid, invalid):
    def create(value):
        fields = {"name": ME, "address": MY_ADDRESS, "tags": {}, "incarnation": 1, field: value}
        return Serf(GossipConfig(), LocalMember(**fields), rng=Random(1), now=0)

    assert getattr(create(valid).local, field) == valid
    with pytest.raises(ConfigError):
        create(invalid)


def test_each_change_of_the_tags_is_announced_and_nothing_else():
    bench = Bench()
    for tags, incarnation in ({}, 1), ({"via_hubs": "x"}, 2), ({"via_hubs": "x"}, 2), ({}, 3):
        bench.machine.set_tags(tags, now=bench.now)
        assert (bench.machine.local.tags, bench.machine.incarnation) == (tags, incarnation)


@pytest.mark.parametrize(("version", "expected"), [(2, ["role"]), (3, ["role", "zone"])])
def test_tags_other_than_the_role_need_delegate_version_3(version, expected):
    bench = Bench(tags={"role": "db", "zone": "a"}, serf=SerfConfig(delegate_version=version))
    assert [*bench.machine.local.tags] == expected


@pytest.mark.parametrize(
    ("text", "seconds"), [("7", 7), ("999999", 30), ("9999999", 0), ("-1", 0), ("\u0667", 0)]
)
def test_restart_grace_period_is_a_short_decimal_number_up_to_30(text, seconds):
    assert restart_grace_s(encode_tags({"away": text})) == seconds


@pytest.mark.parametrize(
    ("tag", "old", "new", "may_move"),
    [("id", "a", "a", True), ("id", "a", "b", False), ("id", "", "", False), ("", "a", "a", False)],
)
def test_failed_member_changes_its_address_only_with_the_same_identity(tag, old, new, may_move):
    bench = Bench(identity_tag=tag)
    bench.receive(alive(1, tags={tag: old}))
    bench.receive(dead("m1", 1, "m2"))
    bench.receive(alive(1, 2, at=address(9), tags={tag: new}))
    assert (bench.machine.member("m1").address == address(9)) == may_move


@pytest.mark.parametrize("is_enabled", [True, False])
def test_coordinates_are_exchanged_if_enabled_and_reaped_with_their_member(is_enabled):
    bench = Bench(members=1, serf=SerfConfig(coordinates=is_enabled))
    bench.peers_answer = False
    bench.receive(ping(1))
    bench.receive(Ack(bench.run_until_probe().messages[0].seq_no, encode_coordinate(ELSEWHERE)))
    cached = bench.machine.cached_coordinate
    [ack] = of_type(Ack, messages(bench.receive(ping(2))))
    expected = (ELSEWHERE, encode_coordinate(cached(ME))) if is_enabled else (None, None)
    assert (cached("m1"), ack.payload) == expected
    bench.receive(dead("m1", 1, "m2"))
    bench.machine.force_leave("m1", prune=True, now=bench.now)
    assert cached("m1") is None


@pytest.mark.parametrize(("own", "remote", "steps"), [(2, 2, 0), (3, 1, 4), (1, 5, 6)])
def test_push_pull_is_prepared_in_steps_if_either_list_is_large(monkeypatch, own, remote, steps):
    monkeypatch.setattr(machine, "MERGE_SCAN_MAX", 2)
    state = PushPull(False, tuple(map(node, range(remote))))
    assert len([*Bench(members=own - 1).machine.prepare_push_pull(state)]) == steps


def test_member_keeps_its_last_incarnation_after_swim_has_forgotten_it():
    bench = Bench(members=2, swim=SwimConfig(gossip_to_the_dead_s=1, remember_gone_s=1))
    bench.receive(dead("m1", 7, "m2"))
    bench.run_for(10)
    assert bench.machine.member("m1").incarnation == 7


class TestLeaving:
    @pytest.mark.parametrize(
        ("method", "arguments", "options"),
        [
            (Serf.join, [address(1)], {}),
            (Serf.set_tags, [{}], {}),
            (Serf.query, ["load", b"", QueryOptions()], {}),
            (Serf.key_query, [KeyOperation.LIST, b"", QueryOptions()], {}),
            (Serf.force_leave, ["m1"], {"prune": False}),
        ],
    )
    def test_leaving_member_rejects_new_work(self, method, arguments, options):
        bench = Bench()
        bench.machine.leave(now=bench.now)
        with pytest.raises(StateError, match="leaving"):
            method(bench.machine, *arguments, **options, now=bench.now)

    def test_leaving_member_neither_announces_a_join_nor_defends_its_name(self):
        bench = Bench(members=2)
        stream_id, _ = bench.machine.join(address(1), now=bench.now)
        for _ in range(2):
            bench.machine.leave(now=bench.now)
        bench.machine.handle_push_pull_reply(stream_id, PushPull(False, ()), now=bench.now)
        rival = Alive(9, ME, address(9).packed, 7946, NO_TAGS, VSN)
        assert of_type(NameConflict, bench.receive(rival))
        assert bench.machine.local.status is MemberStatus.LEAVING
        assert set(broadcasts(bench)) == {leave_intent(ME, 1)}

    def test_each_step_ends_at_its_timeout_if_nothing_can_be_broadcast(self):
        swim = SwimConfig(gossip_nodes=0, probe_interval_s=1e6, push_pull_interval_s=0)
        bench = Bench(members=2, swim=swim)
        bench.machine.leave(now=bench.now)
        for duration_s, kind in (5, MemberLeft), (6, LeaveFinished):
            assert of_type(MemberLeft | LeaveFinished, bench.run_for(duration_s - 0.125)) == []
            assert [*map(type, of_type(MemberLeft | LeaveFinished, bench.run_for(0.125)))] == [kind]

    def test_leave_does_not_wait_for_the_timeouts_once_it_is_broadcast(self):
        bench = Bench(members=2)
        bench.machine.leave(now=bench.now)
        assert of_type(LeaveFinished, bench.run_for(4))
