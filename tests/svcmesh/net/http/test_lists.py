"""Incremental JSON encoding of lists, and the cache of encoded rows."""

import asyncio
import json
from collections.abc import Callable
from time import perf_counter
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.lib.loop.time_slicing import SLICE_S, run_sliced
from svcmesh.net.http.lists import PART_BYTES, RowJsonCache, Rows, encode

VALUES = st.one_of(
    st.integers(0, 99),
    st.text(max_size=4),
    st.just({}),
    st.dictionaries(st.text(max_size=3), st.lists(st.integers(0, 9), max_size=2), max_size=2),
)


def encoded(rows: Rows, *, pretty: bool = False) -> str:
    return asyncio.run(run_sliced(encode(rows, pretty=pretty))).decode()


def same(value: Any) -> object:
    return value


@given(st.lists(VALUES, max_size=5), st.sampled_from(["list", "keyed", "named", "keyed-named"]))
def test_encoding_matches_the_json_module(values: list[object], form: str) -> None:
    rows: list[tuple[str, object]] = [(str(place), value) for place, value in enumerate(values)]
    is_keyed, is_named = "keyed" in form, "named" in form
    head = {"Node": {"a": []}} if is_named else {}
    listed: object = dict(rows) if is_keyed else values
    whole: object = {**head, "Rows": listed} if is_named else listed
    subject = Rows(
        rows,
        lambda row: row[1],
        key=(lambda row: str(row[0])) if is_keyed else None,
        head=head,
        name="Rows" if is_named else "",
    )
    compact = json.dumps(whole, separators=(",", ":"), ensure_ascii=False)
    assert encoded(subject) == compact
    assert encoded(subject, pretty=True) == json.dumps(whole, indent=4, ensure_ascii=False) + "\n"


@pytest.mark.parametrize("count", [0, 1, PART_BYTES // 8])
def test_list_of_any_length_is_encoded_completely(count: int) -> None:
    numbers = list(range(10**9, 10**9 + count))
    assert encoded(Rows(numbers, same)) == json.dumps(numbers, separators=(",", ":"))
    assert encoded(Rows(numbers, same), pretty=True) == json.dumps(numbers, indent=4) + "\n"


@given(st.lists(st.integers(0, 5)), st.integers(0, 5))
def test_rows_are_filtered_then_sorted_stably(values: list[int], least: int) -> None:
    rows = list(enumerate(values))
    subject = Rows(
        rows,
        lambda row: list(row),
        keep=lambda row: row[1] >= least,
        distance=lambda row: float(row[1]),
    )
    expected = sorted((row for row in rows if row[1] >= least), key=lambda row: row[1])
    assert json.loads(encoded(subject)) == [list(row) for row in expected]


def test_rows_that_are_filtered_out_leave_no_stray_commas() -> None:
    assert encoded(Rows(range(30), same, keep=lambda row: row in (9, 21))) == "[9,21]"


def test_entries_are_expanded_into_rows() -> None:
    subject = Rows([2, 0, 3], same, expand=range, keep=lambda row: row != 1)
    assert encoded(subject) == "[0,0,2]"


@pytest.mark.parametrize("distance", [None, float])
def test_encoding_a_long_list_yields_to_the_event_loop(
    distance: Callable[[int], float] | None,
) -> None:
    def slow(row: int) -> int:
        ends_at = perf_counter() + SLICE_S / 4
        while perf_counter() < ends_at:
            pass
        return row

    async def main() -> int:
        turns = 0
        rows = Rows(range(40), slow, distance=distance)
        making = asyncio.create_task(run_sliced(encode(rows)))
        while not making.done():
            turns += 1
            await asyncio.sleep(0)
        return turns

    # The work takes ten time slices, or more on a busy machine.
    assert asyncio.run(main()) >= 8


async def test_a_row_is_rendered_once_until_it_changes() -> None:
    rendered: list[str] = []

    def render(row: str) -> str:
        rendered.append(row)
        return row

    fragments = RowJsonCache()
    rows = Rows(["a", "b"], render, is_cacheable=True)
    for changed in ([], ["b", "c"], []):
        fragments.invalidate(changed)
        assert await run_sliced(encode(rows, fragments=fragments)) == b'["a","b"]'
    assert rendered == ["a", "b", "b"]


def test_row_cache_size_is_limited() -> None:
    rendered: list[int] = []

    def render(row: int) -> str:
        rendered.append(row)
        return "x" * 1000

    of_row = RowJsonCache(bytes_max=10_000).encoder_for(render)
    for _ in range(2):
        for row in range(100):
            of_row(row)
    assert len(rendered) == 200
