"""Tests the row table against a dictionary model, and its garbage collection behavior."""

import gc

from hypothesis import given
from hypothesis import strategies as st

from svcmesh.store.state import Row
from svcmesh.store.state.spans import Span
from svcmesh.store.state.table import RowTable

KEYS = st.text(alphabet="abc", max_size=2)
STEPS = st.lists(st.tuples(st.booleans(), KEYS))


def row(key: str, number: int) -> Row:
    return (key, b"", 0, 0, "", 0, number)


@given(STEPS, KEYS, KEYS)
def test_table_matches_a_sorted_dictionary(
    steps: list[tuple[bool, str]], low: str, high: str
) -> None:
    table, model = RowTable(), dict[str, Row]()
    for number, (is_put, key) in enumerate(steps):
        if is_put:
            table[key] = model[key] = row(key, number)
        else:
            assert table.pop(key) == model.pop(key, None)
        assert (table.get(key), key in table) == (model.get(key), key in model)
    assert len(table) == len(model)
    assert list(table.keys()) == sorted(model)
    between = [key for key in sorted(model) if low <= key < high]
    assert list(table.keys(Span(low, high))) == between
    assert [table[key] for key in between] == [model[key] for key in between]


def test_frozen_shards_stay_out_of_garbage_collection_when_they_grow() -> None:
    table = RowTable()
    for number in range(1000):
        table[f"old {number}"] = row(f"old {number}", number)
    gc.collect()
    gc.freeze()
    try:
        for number in range(1000):
            table[f"new {number}"] = row(f"new {number}", number)
        tracked = [held for held in gc.get_objects() if isinstance(held, dict)]
        assert not any(f"old {number}" in held for held in tracked for number in range(1000))
    finally:
        gc.unfreeze()
