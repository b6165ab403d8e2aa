"""Service pools: encoded records track the instances as they are added and removed."""

import asyncio
from collections import Counter
from random import Random

from hypothesis import given
from hypothesis import strategies as st

from dnsserver import NodeAnswer, ServiceAnswer, ServicePool
from dnsserver.directory.pool import DIRECT_MAX, ROWS_MAX, Row, address_encoding
from dnsserver.wire.records import AAAA, A


@given(
    st.lists(st.tuples(st.booleans(), st.integers(0, 12))),
    st.integers(0, 2**32),
    st.integers(1, 40),
)
def test_row_holds_each_item_once_while_referenced(
    steps: list[tuple[bool, int]], seed: int, wanted: int
) -> None:
    row, rng = Row[int]([], is_ordered=False), Random(seed)
    uses: Counter[int] = Counter()
    for adds, item in steps:
        if adds:
            row.add(item)
            uses[item] += 1
        elif uses[item]:
            row.discard(item)
            uses[item] -= 1
        expected = {item for item, count in uses.items() if count}
        drawn = row.draw(wanted, rng)
        assert len(row) == len(expected)
        assert len(drawn) == len(set(drawn)) == min(wanted, len(expected))
        assert set(drawn) <= expected


def test_in_each_round_every_item_comes_first_once() -> None:
    row, rng = Row(range(7), is_ordered=False), Random(1)
    rounds = [[row.draw(3, rng)[0] for _ in range(7)] for _ in range(5)]
    assert all(sorted(one) == list(range(7)) for one in rounds)
    assert len(set(map(tuple, rounds))) == 5


def instance(number: int, **changes: object) -> ServiceAnswer:
    node = NodeAnswer(f"n{number}", f"10.0.0.{number}")
    fields: dict[str, object] = {"address": "", "port": 80, "weight": 1}
    return ServiceAnswer(node=node, service="web", **(fields | changes))


def test_validity_marker_is_current_until_pool_changes() -> None:
    pool = ServicePool(Random(1))
    pool.put("a", instance(1))
    stamp = pool.stamp
    pool.put("a", instance(1))
    pool.discard("b")
    assert stamp.is_current
    pool.put("a", instance(1, weight=2))
    assert (stamp.is_current, pool.stamp.is_current) == (False, True)
    stamp = pool.stamp
    pool.discard("a")
    assert not stamp.is_current
    assert len(pool) == 0


def test_encoded_addresses_track_instance_changes() -> None:
    pool = ServicePool.of(map(instance, (1, 2)), Random(1))
    row = pool.address_row(A, 5)
    assert len(row) == 2
    pool.put("more", instance(3))
    pool.put("same address", instance(3, port=81))
    pool.put("other family", instance(4, address="fd00::4"))
    assert len(row) == 3
    pool.discard("more")
    pool.discard(0)
    assert sorted(record[-1] for record in row) == [2, 3]
    assert len(pool.address_row(AAAA, 5)) == 1


async def test_large_row_is_built_incrementally_during_changes() -> None:
    count = 4 * DIRECT_MAX
    pool = ServicePool.of((numbered(number) for number in range(count)), Random(1))
    encoding = address_encoding(A, 5)
    assert pool.has_row(encoding)  # a pool that is not reused is encoded directly
    pool.is_reused = True
    assert not pool.has_row(encoding)

    making = [asyncio.create_task(pool.make_row(encoding)) for _ in range(2)]
    await asyncio.sleep(0)
    pool.discard(0)
    pool.discard(count - 1)
    pool.put("new", numbered(count))
    assert not pool.has_row(encoding)
    await asyncio.gather(*making)

    assert pool.has_row(encoding)
    fresh = pool.like(pool.instances()).row(encoding)
    assert sorted(pool.row(encoding)) == sorted(fresh)
    assert len(fresh) == count - 1


def numbered(number: int) -> ServiceAnswer:
    return instance(1, address=f"10.1.{number >> 8}.{number & 255}")


def test_shared_record_stays_until_its_last_instance_is_gone() -> None:
    row = Row("aaa", is_ordered=True)
    assert [len(row.without("a" * count)) for count in (2, 3)] == [1, 0]
    for remaining in (1, 1, 0, 0):
        row.discard("a")
        assert len(row) == remaining


def test_first_draw_from_a_new_row_is_random() -> None:
    rng = Random(1)
    assert {Row("abc", is_ordered=False).draw(1, rng)[0] for _ in range(20)} == set("abc")


def test_rows_are_reused_up_to_their_limit() -> None:
    pool = ServicePool.of([instance(1)], Random(1))
    first, *_ = (pool.address_row(A, ttl_s) for ttl_s in range(ROWS_MAX))
    assert pool.address_row(A, 0) is first
    pool.address_row(A, ROWS_MAX)
    assert pool.address_row(A, 0) is not first


async def test_incrementally_built_row_omits_instances_of_the_other_address_family() -> None:
    pool = ServicePool.of([numbered(1)], Random(1))
    await pool.make_row(address_encoding(AAAA, 5))
    assert len(pool.address_row(AAAA, 5)) == 0
