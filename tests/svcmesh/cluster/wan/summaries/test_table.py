from hypothesis import given
from hypothesis import strategies as st

from svcmesh.cluster.wan.summaries.table import Entry, Table, new_generation

names = st.sampled_from(["a", "b", "c", "d"])


def table_of(changed: list[str]) -> Table:
    table = Table(1)
    for sequence, name in enumerate(changed, 1):
        table.put(name, Entry(sequence % 3, 0, sequence, sequence))
    return table


@given(st.lists(names, max_size=30), st.integers(0, 30), st.integers(1, 200))
def test_paging_synchronizes_a_table_from_any_position(
    changed: list[str], start: int, bytes_max: int
) -> None:
    table = table_of(changed)
    other = table_of(changed[:start])
    while other.through < table.through:
        before = other.through
        changes, through = table.page(before, bytes_max)
        other.append(changes, through)
        assert before < other.through <= table.through
    assert list(other.entries.items()) == list(table.entries.items())
    assert other.gone == table.gone == sum(not e.instances for e in table.entries.values())


def test_applying_a_page_is_idempotent() -> None:
    table = table_of(["a", "b", "a"])
    other = Table(1)
    for _ in range(2):
        other.append(*table.page(0, 1000))
    assert other.entries == table.entries


def test_present_omits_tombstones() -> None:
    table = table_of(["a", "b", "c"])
    assert [name for name, _ in table.present()] == ["a", "b"]


def test_new_generation_increases_and_differs_by_publisher() -> None:
    first = new_generation(0, "node-1", wall_ms=1000)
    assert new_generation(first, "node-1", wall_ms=500) > first
    assert new_generation(first, "node-2", wall_ms=2000) > first
    assert new_generation(0, "node-2", wall_ms=1000) != first
    assert new_generation(0, "x", wall_ms=2**42) < 2**64


def test_only_changes_between_the_tables_position_and_the_end_of_the_page_are_applied() -> None:
    table = table_of(["a"])
    table.append([(name, Entry(1, 1, 1, at)) for name, at in (("b", 1), ("c", 2), ("d", 4))], 3)
    assert (list(table.entries), table.through) == (["a", "c"], 3)


def test_generation_after_a_restart_is_ordered_by_the_clock() -> None:
    assert new_generation(0, "a", wall_ms=2000) > new_generation(0, "a", wall_ms=1000)
