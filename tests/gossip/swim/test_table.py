"""The member table and the probing ring (gossip protocol, 8.1, 8.2)."""

from random import Random
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip.swim.table import SUCCESSORS_MAX, MemberEntry, MemberTable
from gossip.types import Address, Incarnation, MemberState
from tests.gossip.machines import ME, MY_ADDRESS, NO_TAGS, VSN, address, name, node
from tests.gossip.swim.bench import ELSEWHERE, speaking

FOREVER = -1.0


def entry(
    number: int, state: MemberState = MemberState.ALIVE, changed_at: float = 0.0
) -> MemberEntry:
    where = address(number) if number else MY_ADDRESS
    member_name = name(number) if number else ME
    return MemberEntry(
        member_name, where.packed, where.port, NO_TAGS, VSN, Incarnation(1), state, changed_at
    )


def table_of(*entries: MemberEntry, seed: int = 1) -> MemberTable:
    table = MemberTable(ME, rng=Random(seed))
    for each in (entry(0), *entries):
        table.add(each)
    return table


def probed(table: MemberTable, count: int, forget_before: float = FOREVER) -> list[str | None]:
    found = [
        table.next_to_probe(forget_before=forget_before, forget=lambda _entry: None)
        for _ in range(count)
    ]
    return [each.name if each else None for each in found]


@given(st.integers(2, 20), st.integers(0, 1000))
def test_each_member_is_probed_once_per_shuffle(members: int, seed: int) -> None:
    table = table_of(*(entry(n) for n in range(1, members + 1)), seed=seed)
    found = [target for target in probed(table, 5 * members) if target is not None]
    rounds = [found[at : at + members] for at in range(0, len(found), members)]
    assert len(rounds) >= 3
    for each in rounds[:-1]:
        assert sorted(each) == sorted(name(n) for n in range(1, members + 1))


def test_about_half_of_ticks_have_no_target_in_a_pool_of_two() -> None:
    # Wrapping around uses one of the two steps, and the local member uses the other if the shuffle
    # puts it first.
    found = probed(table_of(entry(1)), 2000)
    assert 0.35 < found.count(None) / len(found) < 0.55


def test_single_member_has_no_probe_target() -> None:
    assert probed(table_of(), 5) == [None] * 5


def test_dead_and_left_members_are_not_probed() -> None:
    table = table_of(entry(1, MemberState.DEAD), entry(2, MemberState.LEFT), entry(3))
    assert set(probed(table, 20)) <= {name(3), None}


def test_expired_members_are_reaped_at_the_end_of_the_ring() -> None:
    table = table_of(
        entry(1),
        entry(2, MemberState.DEAD, changed_at=10.0),
        entry(3, MemberState.LEFT, changed_at=10.0),
        entry(4, MemberState.DEAD, changed_at=50.0),
    )
    forgotten: list[MemberEntry] = []
    for _ in range(10):
        table.next_to_probe(forget_before=20.0, forget=forgotten.append)
    assert {each.name for each in forgotten} == {name(2), name(3)}
    assert {each.name for each in table} == {ME, name(1), name(4)}
    assert table.get(name(2)) is None
    assert not table.has_address(address(3))
    assert table.has_address(address(4))


def test_local_member_is_never_reaped() -> None:
    table = table_of(entry(1))
    me = table.get(ME)
    assert me is not None
    table.set_state(me, MemberState.LEFT, now=1.0)
    probed(table, 10, forget_before=100.0)
    assert table.get(ME) is me


def test_moving_changes_which_addresses_are_known() -> None:
    table = table_of(entry(1))
    moved, elsewhere = table.get(name(1)), Address("10.9.9.9", 1)
    assert moved is not None
    table.move(moved, elsewhere.packed, elsewhere.port)
    assert table.has_address(elsewhere)
    assert not table.has_address(address(1))


@given(st.integers(0, 40), st.integers(0, 6), st.integers(0, 1000))
def test_sample_returns_enough_distinct_eligible_members(
    members: int, count: int, seed: int
) -> None:
    table = table_of(*(entry(n) for n in range(1, members + 1)), seed=seed)
    eligible = {name(n) for n in range(1, members + 1, 2)}
    chosen = [each.name for each in table.sample(count, lambda each: each.name in eligible)]
    assert len(chosen) == len(set(chosen))
    assert set(chosen) <= eligible
    if members + 1 <= 3 * count:
        assert len(chosen) == min(count, len(eligible))


@given(st.lists(st.tuples(st.integers(1, 6), st.sampled_from(MemberState)), max_size=30))
def test_present_counts_members_neither_dead_nor_left(
    changes: list[tuple[int, MemberState]],
) -> None:
    table = table_of(*(entry(n) for n in range(1, 7)))
    for number, state in changes:
        changed = table.get(name(number))
        assert changed is not None
        table.set_state(changed, state, now=0.0)
    assert table.present == sum(
        each.state in (MemberState.ALIVE, MemberState.SUSPECT) for each in table
    )


@given(st.lists(st.tuples(st.integers(1, 5), st.integers(1, 3))))
def test_lookup_by_address_follows_members_that_move(moves: list[tuple[int, int]]) -> None:
    entries = {number: entry(number) for number in range(1, 6)}
    table = table_of(*entries.values())
    for number, to in moves:
        table.move(entries[number], address(to).packed, address(to).port)
    for where in map(address, entries):
        expected = [each.name for each in entries.values() if each.address == where]
        assert sorted(each.name for each in table.at(where)) == expected
        assert table.has_address(where) == bool(expected)


@given(st.lists(st.tuples(st.sampled_from("aimsu"), st.integers(1, 12), st.booleans())))
def test_cached_member_list_matches_the_entries_after_any_changes(steps):
    table = table_of()
    for number, (action, member, is_read) in enumerate(steps, 2):
        found = table.get(name(member))
        if found is None:
            table.add(entry(member))
        elif action == "i":
            table.set_incarnation(found, Incarnation(number))
        elif action == "m":
            table.move(found, found.addr, number)
        elif action == "u":
            table.update(found, replace(found.as_alive(), meta=b"%d" % number))
        else:
            state = MemberState.ALIVE if action == "a" else MemberState.DEAD
            table.set_state(found, state, now=0.0)
        if is_read:
            assert list(table.nodes()) == sorted(each.as_node() for each in table)
        probed(table, 1, forget_before=1.0)


def test_successors_are_the_next_live_members_on_the_hash_ring_after_any_change():
    rng, table = Random(1), table_of()
    for _ in range(300):
        number = rng.randrange(1, 3 * SUCCESSORS_MAX)
        if found := table.get(name(number)):
            table.set_state(found, rng.choice(list(MemberState)), now=0.0)
        elif rng.random() < 0.5:
            table.add(entry(number, rng.choice(list(MemberState))))
        else:
            table.adopt([node(number)], now=0.0)
        live = [each.name for each in table if not each.is_gone]
        ring = sorted(live, key=lambda each: (crc32(each.encode()) - crc32(b"me")) % 2**32)
        assert [each.name for each in table.successors()] == ring[1 : 1 + SUCCESSORS_MAX]
        assert (table.present, table.others_present) == (len(live), len(live) - 1)


def test_others_present_excludes_the_local_member_before_it_starts_and_after_it_leaves():
    table = MemberTable(ME, rng=Random(1))
    table.add(entry(1))
    assert table.others_present == 1
    table.add(entry(0, MemberState.LEFT))
    assert table.others_present == 1


def test_adopted_members_are_listed_and_known_names_are_skipped():
    table = table_of(entry(1, MemberState.DEAD))
    before = table.nodes()
    table.adopt([node(1, 9), node(2)], now=0.0)
    assert table.nodes() == tuple(sorted([*before, node(2)]))
    assert table.at(address(2)) == [table.get(name(2))]


@pytest.mark.parametrize(
    ("field", "value", "agrees"),
    [
        ("incarnation", 2, False),
        ("state", MemberState.SUSPECT, False),
        ("addr", ELSEWHERE.packed, False),
        ("port", 1, False),
        ("meta", b"x", True),
        ("vsn", speaking(4), True),
    ],
)
def test_each_field_reaches_the_push_pull_entry_and_its_comparison(field, value, agrees):
    changed, other = entry(1), node(1)._replace(**{field: value})
    assert changed.as_node() == node(1)
    assert changed.agrees_with(other) is agrees
    setattr(changed, field, value)
    assert changed.as_node() == other
    assert changed.agrees_with(node(1)) is agrees


@pytest.mark.parametrize(("before", "is_reaped"), [(10.0, False), (10.5, True)])
def test_only_members_gone_for_long_enough_are_reaped_from_the_member_list(before, is_reaped):
    gone = entry(1, MemberState.DEAD, changed_at=10.0)
    table = table_of(gone, entry(2, MemberState.SUSPECT))
    table.nodes()
    probed(table, 9, forget_before=before)
    table.nodes()
    table.set_incarnation(gone, Incarnation(2))
    assert [each.name for each in table.nodes()] == [name(1), name(2), ME][is_reaped:]


@pytest.mark.parametrize("how", ["added", "adopted"])
def test_members_probe_in_different_orders_that_change_with_each_pass(how):
    orders = set()
    for seed in 1, 2:
        table = table_of(*map(entry, range(1, 10) if how == "added" else ()), seed=seed)
        if how == "adopted":
            table.adopt(map(node, range(1, 10)), now=0.0)
        orders |= {tuple(probed(table, 9)) for _ in range(2)}
    assert len(orders) == 4


@pytest.mark.parametrize("members", [8, 30])
def test_sample_of_a_healthy_pool_has_exactly_the_requested_size(members):
    table = table_of(*map(entry, range(1, members + 1)))
    assert {len(set(table.sample(3, lambda _each: True))) for _ in range(30)} == {3}


def test_sample_of_a_small_pool_always_finds_the_only_eligible_member():
    table = table_of(entry(1), entry(2))
    assert all(table.sample(1, lambda each: each.name == name(1)) for _ in range(300))
