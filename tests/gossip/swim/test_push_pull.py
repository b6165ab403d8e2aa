"""Push/pull (gossip protocol, 6.1, 8.7, 8.8)."""

from collections.abc import Sequence

import pytest

from gossip.serf.events import Member, MemberJoined, MemberStatus
from gossip.swim import drops
from gossip.swim.effects import OpenPushPull, PushPullFinished
from gossip.swim.events import UserStateReceived
from gossip.swim.extensions.boundary import ANOTHER_POOL
from gossip.swim.push_pull import ACCUSER_CHECK_S, push_pull_scale
from gossip.swim.state_merge import MERGE_BATCH_MAX, MERGE_SCAN_MAX
from gossip.swim.table import MemberEntry
from gossip.types import MemberName, MemberState
from gossip.wire.messages import Alive, ErrorReply, PushPull
from gossip.wire.serf_values import encode_tags
from tests.gossip.machines import (
    ME,
    MY_ADDRESS,
    NO_TAGS,
    NON_MEMBER,
    Bench,
    address,
    alive,
    dead,
    drop_reasons,
    messages,
    name,
    node,
    of_type,
    suspect,
)
from tests.gossip.swim.bench import STATES, SwimBench

LEFT = 3


def reject_m9(members: Sequence[Member]) -> str | None:
    return "no guests" if any(m.name == name(9) for m in members) else None


@pytest.mark.parametrize(
    ("node_count", "scale"), [(1, 1), (32, 1), (33, 2), (64, 2), (65, 3), (128, 3), (129, 4)]
)
def test_larger_pools_exchange_less_often(node_count: int, scale: int) -> None:
    assert push_pull_scale(node_count) == scale


def test_a_join_sends_our_whole_state_with_the_join_flag() -> None:
    bench = Bench(members=1)
    stream_id, effects = bench.machine.join(address(7), now=bench.now)
    (request,) = of_type(OpenPushPull, effects)
    assert (request.stream_id, request.to) == (stream_id, address(7))
    assert request.deadline_at == bench.now + 10.0
    assert request.state.join
    assert {n.name for n in request.state.nodes} == {ME, name(1)}
    assert request.state.user_state[0] == 2


def test_the_reply_is_merged_and_the_join_finished() -> None:
    bench = Bench()
    stream_id, _ = bench.machine.join(address(7), now=bench.now)
    effects = bench.machine.handle_push_pull_reply(
        stream_id, PushPull(True, (node(7), node(8))), now=bench.now
    )
    assert [e.member.name for e in of_type(MemberJoined, effects)] == [name(7), name(8)]
    assert of_type(PushPullFinished, effects) == [PushPullFinished(stream_id, address(7), None)]


def test_neither_rumors_nor_a_join_of_the_own_address_count_as_a_member_list() -> None:
    bench = Bench()
    bench.receive(alive(7, 1))
    stream_id, effects = bench.machine.join(MY_ADDRESS, now=bench.now)
    (request,) = of_type(OpenPushPull, effects)
    bench.machine.handle_push_pull_reply(stream_id, request.state, now=bench.now)
    assert not bench.machine.has_member_list
    for _ in range(2):
        stream_id, _ = bench.machine.join(address(7), now=bench.now)
        reply = PushPull(True, (node(7), node(8)))
        bench.machine.handle_push_pull_reply(stream_id, reply, now=bench.now)
        assert bench.machine.has_member_list


def test_large_state_is_merged_in_batches_before_the_join_finishes() -> None:
    bench = Bench()
    stream_id, _ = bench.machine.join(address(0), now=bench.now)
    reply = PushPull(True, tuple(node(number) for number in range(3 * MERGE_BATCH_MAX)))
    begun = bench.machine.handle_push_pull_reply(stream_id, reply, now=bench.now)
    assert len(of_type(MemberJoined, begun)) == MERGE_BATCH_MAX
    # A newer message that arrives during the merge is not overwritten.
    bench.receive(alive(3 * MERGE_BATCH_MAX - 1, 7))
    parts = [begun]
    while not of_type(PushPullFinished, parts[-1]):
        assert bench.machine.is_merging
        parts.append(bench.step())
    assert not bench.machine.is_merging
    assert max(len(of_type(MemberJoined, part)) for part in parts) == MERGE_BATCH_MAX
    assert len(bench.machine.members()) == 1 + len(reply.nodes)
    newer = bench.machine.member(name(3 * MERGE_BATCH_MAX - 1))
    assert newer is not None
    assert newer.incarnation == 7


def test_hubs_are_merged_first_only_from_the_first_member_list():
    bench = Bench(is_hub=lambda tags: "hub" in tags)

    def merge_order(*numbers, hubs):
        meta = encode_tags({"hub": "1"})
        nodes = [node(n)._replace(meta=meta) if n in hubs else node(n) for n in numbers]
        bench.effects.clear()
        bench.exchange(PushPull(False, tuple(nodes)))
        return [event.member.name for event in of_type(MemberJoined, bench.effects)]

    assert merge_order(1, 2, 3, 4, hubs=[2, 4]) == [name(2), name(4), name(1), name(3)]
    assert merge_order(5, 6, hubs=[6]) == [name(5), name(6)]


def test_large_state_is_compared_in_batches_even_if_little_has_changed():
    bench = Bench(members=MERGE_SCAN_MAX)
    known = bench.exchange(PushPull(False, ())).nodes
    bench.effects.clear()
    bench.exchange(PushPull(False, (*known, node(2 * MERGE_SCAN_MAX))))
    assert of_type(MemberJoined, bench.effects) == []
    joined = of_type(MemberJoined, bench.run_for(0.01))
    assert [event.member.name for event in joined] == [name(2 * MERGE_SCAN_MAX)]


def test_identical_states_skip_the_per_member_merge(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bench, compared = Bench(members=2), list[MemberEntry]()
    bench.run_for(20.0)  # drain the rumors
    local_state = bench.exchange(PushPull(False, ()))
    monkeypatch.setattr(MemberEntry, "agrees_with", lambda entry, _: compared.append(entry) or True)
    assert bench.exchange(PushPull(False, local_state.nodes)) == local_state
    assert compared == []


def test_push_pull_reply_has_the_state_from_before_the_merge() -> None:
    bench = Bench(members=1)
    bench.effects.clear()
    reply = bench.exchange(PushPull(True, (node(7),)))
    assert {n.name for n in reply.nodes} == {ME, name(1)}
    assert reply.join
    assert [e.member.name for e in of_type(MemberJoined, bench.effects)] == [name(7)]


def test_failed_push_pull_is_reported_with_its_reason() -> None:
    bench = Bench()
    stream_id, _ = bench.machine.join(address(7), now=bench.now)
    effects = bench.machine.handle_stream_failed(stream_id, "refused", now=bench.now)
    assert effects == [PushPullFinished(stream_id, address(7), "refused")]


def test_a_reply_to_a_stream_we_did_not_open_is_dropped() -> None:
    bench = Bench()
    effects = bench.machine.handle_push_pull_reply(99, PushPull(True, (node(7),)), now=bench.now)
    assert drop_reasons(effects) == ["unknown-stream"]
    assert bench.machine.member(name(7)) is None


def test_one_incompatible_version_rejects_the_whole_state() -> None:
    bench = Bench()
    stream_id, _ = bench.machine.join(address(7), now=bench.now)
    reply = PushPull(True, (node(7), node(8, vsn=b"")))
    effects = bench.machine.handle_push_pull_reply(stream_id, reply, now=bench.now)
    assert drop_reasons(effects) == ["merge-incompatible-versions"]
    (finished,) = of_type(PushPullFinished, effects)
    assert finished.error is not None
    assert len(bench.machine.members()) == 1


def test_join_rejected_by_the_local_hook_fails_with_its_reason() -> None:
    bench = Bench(admit=reject_m9)
    stream_id, _ = bench.machine.join(address(7), now=bench.now)
    reply = PushPull(True, (node(7), node(9)))
    effects = bench.machine.handle_push_pull_reply(stream_id, reply, now=bench.now)
    assert PushPullFinished(stream_id, address(7), "no guests") in effects
    assert drop_reasons(effects) == ["merge-not-admitted"]
    assert len(bench.machine.members()) == 1


def test_join_sends_no_local_state_until_the_pool_is_admitted() -> None:
    bench = Bench(admit=lambda _members: None)
    stream_id, effects = bench.machine.join(address(7), now=bench.now)
    (pull,) = of_type(OpenPushPull, effects)
    assert pull.state == PushPull(True, ())

    pool = PushPull(True, (node(7),))
    effects = bench.machine.handle_push_pull_reply(stream_id, pool, now=bench.now)
    (push,) = of_type(OpenPushPull, effects)
    assert (push.stream_id, push.to) == (stream_id, address(7))
    assert [n.name for n in push.state.nodes] == [ME]
    assert bench.machine.member(name(7)) is None

    effects = bench.machine.handle_push_pull_reply(stream_id, pool, now=bench.now)
    assert of_type(PushPullFinished, effects) == [PushPullFinished(stream_id, address(7), None)]
    assert bench.machine.member(name(7)) is not None


def test_rejected_joiner_gets_the_reason_but_no_state() -> None:
    bench = Bench(admit=reject_m9)
    reply, effects = bench.machine.handle_push_pull(
        PushPull(True, (node(9),)), source=NON_MEMBER, now=bench.now
    )
    assert reply == ErrorReply("no guests")
    assert drop_reasons(effects) == ["merge-not-admitted"]
    assert bench.machine.member(name(9)) is None


def test_the_hook_sees_the_whole_remote_list_with_statuses() -> None:
    seen: list[list[tuple[str, MemberStatus]]] = []

    def admit(members: Sequence[Member]) -> str | None:
        seen.append([(m.name, m.status) for m in members])
        return None

    bench = Bench(admit=admit)
    bench.machine.handle_push_pull(
        PushPull(True, (node(1), node(2, 1, LEFT))), source=NON_MEMBER, now=bench.now
    )
    assert seen[0] == [("m1", MemberStatus.ALIVE), ("m2", MemberStatus.LEFT)]


def test_periodic_push_pull_targets_an_alive_member_without_the_join_flag() -> None:
    bench = Bench(members=3)
    requests = of_type(OpenPushPull, bench.run_for(300.0))
    assert 9 <= len(requests) <= 11
    assert {r.to for r in requests} <= {address(1), address(2), address(3)}
    assert not any(r.state.join for r in requests)


def test_push_pull_listing_the_local_member_as_dead_or_left_is_refuted() -> None:
    bench = Bench(incarnation=5)
    for state in (2, LEFT):
        before = bench.machine.incarnation
        about_us = node(1, before, state)._replace(name=ME)
        bench.machine.handle_push_pull(
            PushPull(False, (about_us,)), source=NON_MEMBER, now=bench.now
        )
        assert bench.machine.incarnation == before + 1


def test_restarted_member_raises_its_incarnation_above_the_one_learned_on_join() -> None:
    bench = Bench(incarnation=1, tags={"life": "second"})
    stream_id, _ = bench.machine.join(address(7), now=bench.now)
    past = node(1, 6)._replace(name=ME, addr=MY_ADDRESS.packed)
    reply = PushPull(True, (node(7), past))
    bench.machine.handle_push_pull_reply(stream_id, reply, now=bench.now)
    assert bench.machine.incarnation == 7
    claims = [m for m in of_type(Alive, messages(bench.run_for(1.0))) if m.node == ME]
    assert {m.incarnation for m in claims} == {7}


def test_push_pull_state_reflects_each_change_immediately() -> None:
    bench = Bench(members=2)

    def pushed(about: MemberName) -> tuple[int, int, bytes]:
        (entry,) = [n for n in bench.exchange(PushPull(False, ())).nodes if n.name == about]
        return entry.incarnation, entry.state, entry.meta

    tags = encode_tags({"role": "db"})
    assert pushed(name(1)) == (1, MemberState.ALIVE, NO_TAGS)
    for claim, outcome in (
        (suspect(name(1), 1, "n2"), (1, MemberState.SUSPECT, NO_TAGS)),
        (suspect(name(1), 1, "n3"), (1, MemberState.SUSPECT, NO_TAGS)),
        (alive(1, 2), (2, MemberState.ALIVE, NO_TAGS)),
        (dead(name(1), 2, "n2"), (2, MemberState.DEAD, NO_TAGS)),
        (dead(name(1), 4, "n2"), (4, MemberState.DEAD, NO_TAGS)),
        (suspect(name(1), 5, "n2"), (5, MemberState.DEAD, NO_TAGS)),
        (alive(1, 6, tags={"role": "db"}), (6, MemberState.ALIVE, tags)),
        (dead(name(1), 6, name(1)), (6, MemberState.LEFT, tags)),
    ):
        bench.receive(claim)
        assert pushed(name(1)) == outcome
    bench.receive(suspect(ME, 1, "n2"))
    assert pushed(ME) == (2, MemberState.ALIVE, NO_TAGS)
    bench.machine.set_tags({"role": "db"}, now=bench.now)
    assert pushed(ME) == (3, MemberState.ALIVE, tags)
    assert pushed(name(2)) == (1, MemberState.ALIVE, NO_TAGS)


def accept_all(*_):
    return None


def refuse_all(*_):
    return "refused"


@pytest.mark.parametrize("hook", [None, "admit", "admit_pool"])
@pytest.mark.parametrize("own_join", [False, True])
@pytest.mark.parametrize("expects", [None, bool])
def test_state_is_withheld_only_until_a_hook_or_an_expectation_has_checked_the_peer(
    hook, own_join, expects
):
    bench = SwimBench(**{hook: accept_all} if hook else {})
    (request,) = bench.call(bench.swim.push_pull, address(1), own_join=own_join, expects=expects)
    assert (request.state.nodes == ()) is bool(expects or (own_join and hook))


@pytest.mark.parametrize(
    ("hook", "is_expected", "error"),
    [
        ("admit_pool", None, "refused"),
        ("admit_pool", True, ANOTHER_POOL),
        ("admit", None, "refused"),
        ("admit", True, "refused"),
        (None, False, ANOTHER_POOL),
    ],
)
def test_refused_or_unexpected_pool_gets_no_state_and_is_not_merged(hook, is_expected, error):
    bench = SwimBench(**{hook: refuse_all} if hook else {})
    expects = None if is_expected is None else lambda _nodes: is_expected
    stream_id = bench.swim.push_pull(address(1), own_join=True, expects=expects, now=bench.now)
    effects = bench.call(bench.swim.handle_push_pull_reply, stream_id, PushPull(True, (node(1),)))
    assert effects[-1] == PushPullFinished(stream_id, address(1), error)
    assert drop_reasons(effects) == [drops.MERGE_NOT_ADMITTED] * bool(hook)
    assert (of_type(OpenPushPull, effects), bench.state(1)) == ([], None)


def test_one_rejected_member_does_not_block_a_periodic_sync():
    bench = SwimBench(admit=reject_m9)
    bench.receive_state(node(9), node(1))
    assert (bench.state(1), bench.state(9)) == ("alive", None)


def test_push_pull_with_unknown_accusers_starts_once_per_interval():
    bench, counts = SwimBench(1, probes=False), []
    for incarnation in range(1, 6):
        counts.append(len(of_type(OpenPushPull, bench.receive(suspect(ME, incarnation, "x")))))
        bench.now += ACCUSER_CHECK_S / 2
    assert counts == [1, 0, 1, 0, 1]


def test_periodic_sync_goes_only_to_alive_peers():
    bench = SwimBench(4, probes=False, push_pull_interval_s=0.5)
    for number, state in enumerate(STATES, 1):
        bench.put(number, state)
    assert {one.to for one in of_type(OpenPushPull, bench.run_for(10))} == {address(1)}


@pytest.mark.parametrize(("interval_s", "members", "count"), [(0, 1, 0), (1, 1, 8), (1, 32, 4)])
def test_periodic_sync_can_be_disabled_and_is_rarer_in_a_large_pool(interval_s, members, count):
    bench = SwimBench(members, probes=False, push_pull_interval_s=interval_s)
    assert len(of_type(OpenPushPull, bench.run_for(8))) == count


@pytest.mark.parametrize("user_state", [b"", b"state"])
def test_user_state_is_passed_up_once_and_only_an_outgoing_exchange_is_finished(user_state):
    bench, state = SwimBench(), PushPull(False, (), user_state)
    incoming = bench.call(bench.swim.handle_push_pull, state, source=NON_MEMBER)
    assert incoming == [UserStateReceived(user_state, None)] * bool(user_state)
    stream_id = bench.swim.push_pull(address(1), own_join=False, now=bench.now)
    assert bench.call(bench.swim.handle_push_pull_reply, stream_id, state) == [
        *[UserStateReceived(user_state, stream_id)] * bool(user_state),
        PushPullFinished(stream_id, address(1), None),
    ]
    assert bench.call(bench.swim.handle_stream_failed, stream_id, "closed") == []


@pytest.mark.parametrize("listed_as", MemberState)
@pytest.mark.parametrize("has_returned", [False, True])
def test_reply_has_a_tombstone_only_for_a_reaped_member_that_the_peer_lists_as_live(
    listed_as, has_returned
):
    bench = SwimBench(1)
    bench.put(1, "reaped")
    if has_returned:
        bench.receive(alive(1, 2))
    request = PushPull(False, (node(1, 1, listed_as), node(2)))
    reply = bench.swim.handle_push_pull(request, source=NON_MEMBER, now=bench.now)
    objections = [node(1, 1, MemberState.DEAD)] * (listed_as <= MemberState.SUSPECT)
    about_m1 = [one for one in reply.nodes if one.name != ME]
    assert about_m1 == ([node(1, 2)] if has_returned else objections)


@pytest.mark.parametrize(
    ("fields", "incarnation"),
    [({}, 6), ({"name": "m1"}, 1), ({"port": 9}, 1), ({"meta": encode_tags({"id": "new"})}, 1)],
    ids=["former host", "other name", "other address", "same host"],
)
def test_only_a_former_host_with_the_local_name_is_refuted_before_the_push(fields, incarnation):
    bench = SwimBench(tags={"id": "new"})
    former = bench.swim.nodes()[0]._replace(incarnation=5, meta=encode_tags({"id": "old"}))
    stream_id = bench.swim.push_pull(address(1), own_join=True, now=bench.now, expects=bool)
    reply = PushPull(True, (former._replace(**fields),))
    [push] = bench.call(bench.swim.handle_push_pull_reply, stream_id, reply)
    assert [(one.name, one.incarnation) for one in push.state.nodes] == [("me", incarnation)]
