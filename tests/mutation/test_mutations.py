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
