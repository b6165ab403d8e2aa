"""Every regular expression in the source takes time in proportion to the length of its input.

Python's engine backtracks, so a pattern can take quadratic or exponential time, during which the
agent answers nothing. The inputs are derived from each pattern: the text that leads to one of its
repetitions, then that repetition many times, then a character that makes the match fail.
"""

import ast
import importlib
import re
import time
from pathlib import Path
from re import _constants as codes
from re import _parser as parser

import pytest

from tests.support.growth import FACTOR, RATIO_MAX, TRIALS, interrupted_if_stuck
from tests.support.kernel_features import needs_cpu_clock

ROOT = Path(__file__).parents[2]
CHARS = 1000
SUSPECT_S = 0.0003
"""A linear pattern usually takes a tenth of this for `CHARS` characters."""
CANDIDATES = "a1 \n./:-_\"'\\,A%"
ANCHORED = {"match", "fullmatch"}
FUNCTIONS = {*ANCHORED, "search", "sub", "subn", "split", "findall", "finditer"}


def characters_of(item, state):
    """Return one character of each kind that a one-character `item` matches."""
    matches = re._compiler.compile(parser.SubPattern(state, [item]), state.flags).match
    listed = (
        [chr(one) for code, one in item[1] if code is codes.LITERAL] if item[0] is codes.IN else []
    )
    found = [one for one in [*CANDIDATES, *listed[:3]] if matches(_like(one, state))]
    return list(dict.fromkeys(found)) or ["\0"]


def _like(text, state):
    return text if state.flags & re.UNICODE else text.encode("latin-1", "replace")


def walk(items, state, before, found):
    """Return a text that `items` match. Add a (prefix, repeated text) to `found` for each loop."""
    text = ""
    for item in items:
        code, value = item
        if code is codes.LITERAL:
            text += chr(value)
        elif code in (codes.IN, codes.ANY, codes.NOT_LITERAL):
            text += characters_of(item, state)[0]
        elif code is codes.BRANCH:
            text += max([walk(one, state, before + text, found) for one in value[1]], key=len)
        elif code in (codes.SUBPATTERN, codes.ASSERT, codes.ASSERT_NOT):
            inner = walk(value[-1], state, before + text, found)
            text += "" if code is codes.ASSERT_NOT else inner
        elif code is codes.ATOMIC_GROUP:
            text += walk(value, state, before + text, found)
        elif code in (codes.MAX_REPEAT, codes.MIN_REPEAT, codes.POSSESSIVE_REPEAT):
            least, most, body = value
            once = walk(body, state, before + text, found)
            if most > 1:
                is_single = len(body) == 1 and body[0][0] in (
                    codes.IN,
                    codes.ANY,
                    codes.NOT_LITERAL,
                )
                units = characters_of(body[0], state) if is_single else [once, once[:1] * 3 + once]
                found.update((before + text, unit) for unit in units)
                # A search starts again wherever the text before the loop occurs.
                found.update(("", before + text + unit) for unit in ("", units[0]))
            text += once * max(least, 1)
    return text


def inputs_for(pattern):
    parsed, found = parser.parse(pattern.pattern, pattern.flags), set()
    whole = walk(parsed, parsed.state, "", found)
    # What follows a loop can also be matched by it.
    found |= {(prefix, whole[len(prefix) :][:size]) for prefix, _ in found for size in (2, 3, 4)}
    # Keep a search from succeeding at the start of the text.
    found |= {("\0", unit) for prefix, unit in found if not prefix}
    return sorted((prefix, unit) for prefix, unit in found if unit)


def slow_input(pattern, method, trials=TRIALS):
    """Return the start of an input for which `pattern` is worse than linear, or None."""
    call = getattr(pattern, method if method in ANCHORED else "findall")

    def text_of(prefix, unit, chars):
        text = prefix + unit * (chars // len(unit)) + "\0\n!"
        return text if isinstance(pattern.pattern, str) else text.encode("latin-1", "replace")

    def is_slow(prefix, unit):
        short = text_of(prefix, unit, CHARS)
        if cpu_s(call, short) < SUSPECT_S:
            return False
        long = text_of(prefix, unit, CHARS * FACTOR)
        return all(cpu_s(call, long) > RATIO_MAX * cpu_s(call, short) for _ in range(trials))

    with interrupted_if_stuck():
        return next(
            (one + unit * 3 for one, unit in inputs_for(pattern) if is_slow(one, unit)), None
        )


def cpu_s(call, text):
    began_at = time.thread_time()
    call(text)
    return time.thread_time() - began_at


def compiled_in(value):
    if isinstance(value, re.Pattern):
        return [value]
    items = value.values() if isinstance(value, dict) else value if type(value) is tuple else ()
    return [one for one in items if isinstance(one, re.Pattern)]


def patterns_in(path, sources):
    """Yield each pattern of a source file, and the name of the method that it is used with."""
    name = ".".join(path.relative_to(ROOT).with_suffix("").parts)
    module = vars(importlib.import_module(name))
    for variable, value in module.items():
        if compiled_in(value) and re.search(rf"^{variable}\b", sources[path], re.MULTILINE):
            users = [sources[path]] if variable.startswith("_") else sources.values()
            text = "".join(one for one in users if f"{variable}." in one or f"{variable}[" in one)
            methods = set(re.findall(rf"{variable}(?:\[\w+\])?\.(\w+)", text))
            for pattern in compiled_in(value):
                for method in methods & FUNCTIONS or ["search"]:
                    yield pattern, method
    has_calls = any(f"re.{method}(" in sources[path] for method in FUNCTIONS)
    for node in ast.walk(ast.parse(sources[path] if has_calls else "")):
        match node:
            case ast.Call(ast.Attribute(ast.Name("re"), method), [ast.Constant(text), *rest]):
                flags = [one for one in map(ast.unparse, rest) if one.startswith("re.")]
                if method in FUNCTIONS:
                    yield re.compile(text, sum(getattr(re, one[3:]) for one in flags)), method


@needs_cpu_clock
def test_no_pattern_in_the_source_is_worse_than_linear():
    packages = ("cli", "dnsserver", "gossip", "svcmesh")
    sources = {path: path.read_text() for one in packages for path in (ROOT / one).rglob("*.py")}
    slow, count = {}, 0
    for path, source in sorted(sources.items()):
        name = str(path.relative_to(ROOT))
        if "\nimport re\n" in source:
            for pattern, method in patterns_in(path, sources):
                count += 1
                if (text := slow_input(pattern, method)) is not None:
                    slow[f"{name}: {pattern.pattern!r}"] = text
    assert count > 120
    assert not slow, "\n".join(f"{where} is slow for {text!r}..." for where, text in slow.items())


@pytest.mark.parametrize(
    ("pattern", "method", "is_slow"),
    [
        (r"\s+x", "search", True),
        (r"\s+x", "match", False),
        (r"\d+\d*s", "fullmatch", True),
        (r"/\*.*?\*/", "sub", True),
        (r"(?<!\s)\s++x", "search", False),
    ],
)
@needs_cpu_clock
def test_slow_patterns_are_recognized(pattern, method, is_slow):
    # Further trials only rule out false alarms.
    trials = 1 if is_slow else TRIALS
    assert (slow_input(re.compile(pattern), method, trials) is not None) is is_slow
