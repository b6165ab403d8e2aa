from textwrap import indent

import pytest

from tests.mutation import switch
from tests.mutation.mutations import find_mutations, insert_switches


def changes(body):
    source = f"def f(a, b):\n{indent(body, '    ')}"
    return {str(each).partition(": ")[2] for each in find_mutations("f.py", source)}


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("if a: pass", {"`a` -> `not a`", "`a` -> `True`", "`a` -> `False`"}),
        ("while not a: pass", {"`not a` -> `a`", "`not a` -> `False`"}),
        ("return a and b", {"`a and b` -> `a`", "`a and b` -> `b`"}),
        ("return a < b", {"`a < b` -> `a <= b`", "`a < b` -> `not a < b`"}),
        ("return a - 1", {"`a - 1` -> `a`"}),
        ("return sum(a)", {"`sum(a)` -> `max(a)`"}),
        ("return min(a)", {"`min(a)` -> `max(a)`", "`min(a)` -> `sum(a)`"}),
        ("return max(a, b)", {f"`max(a, b)` -> `{new}`" for new in ("a", "b", "min(a, b)")}),
        ("return a.lower()", {"`a.lower()` -> `a`"}),
        ("a.clear()\nb.size = 0", {"delete `a.clear()`", "delete `b.size = 0`"}),
        ("c = 0\nc = 1\na = 2", {"delete `c = 1`", "delete `a = 2`"}),
        ("'Docstring.'\nassert a < b\nlogger.info('%s', a or b)", set()),
    ],
)
def test_mutations_of_a_function_body(body, expected):
    assert changes(body) == expected


def test_switch_applies_one_of_several_nested_mutations_at_a_time(monkeypatch):
    source = '"""Docstring."""\nfrom __future__ import annotations\n'
    source += "def f(a):\n    a += max(a - 1, 2)\n    return a"
    mutations = dict(enumerate(find_mutations("f.py", source)))
    active = None
    monkeypatch.setattr(switch, "is_mutated", lambda number: number == active)
    module = {}
    exec(insert_switches(source, mutations), module)
    assert module["f"](10) == 19

    results = {}
    for active in mutations:
        results[mutations[active].replacement] = module["f"](10)
    assert results == {None: 10, "min(a - 1, 2)": 12, "a - 1": 19, "2": 12, "a": 20}


@pytest.mark.parametrize(
    ("body", "arguments", "expected"),
    [
        ("return 1 if a else 2", (1, 1), {"False": 2}),
        ("return 1 if a else 2", (0, 1), {"True": 1}),
        ("return 1 if a and b else 2", (1, 0), {"True": 1, "a": 1}),
        ("return 1 if not (a or b) else 2", (1, 0), {"True": 1, "b": 1}),
        ("return a is None or b", (None, 5), {"b": 5}),
        ("return a is None or b", (1, 5), {}),
    ],
)
def test_dropped_condition_is_reached_only_if_its_value_changes(
    monkeypatch, body, arguments, expected
):
    source = f"def f(a, b):\n    {body}"
    mutations = dict(enumerate(each for each in find_mutations("f.py", source) if each.is_drop))
    reached, active = [], None
    monkeypatch.setattr(switch, "is_mutated", lambda n: reached.append(n) or n == active)
    module = {}
    exec(insert_switches(source, mutations), module)
    module["f"](*arguments)

    results = {}
    for active in set(reached):
        results[mutations[active].replacement] = module["f"](*arguments)
    assert results == expected


def test_name_of_a_mutation_is_unique_and_survives_a_move():
    source = "def f(a):\n    a.pop()\n    a.pop()\n"
    names = [each.name for each in find_mutations("f.py", source)]
    assert len(set(names)) == 2
    assert [each.name for each in find_mutations("f.py", f"\n\n{source}")] == names
