import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.services.checks.output_summary import (
    SUMMARY_CHARS_MAX,
    normalize_cause,
    summarize_output,
)
from tests.svcmesh.services.checks.health_responses import (
    EXAMPLES,
)


@pytest.mark.parametrize(("output", "expected"), EXAMPLES)
def test_output_is_reduced_to_one_line(output: str, expected: str) -> None:
    assert summarize_output(output) == expected


def test_causes_that_differ_only_in_numbers_and_addresses_are_equal() -> None:
    texts = (
        "no answer from 10.0.0.1:80 after 5001 ms, request 4f1a-22",
        "no answer from [fe80::1]:80 after 12 ms, request 9c",
    )
    assert len({normalize_cause(text.replace("[", "").replace("]", "")) for text in texts}) == 1
    assert normalize_cause("db refused") != normalize_cause("disk full")


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: (
        st.lists(inner)
        | st.dictionaries(st.sampled_from(["status", "checks", "error", "data", "db"]), inner)
    ),
)


@given(st.text() | JSON.map(json.dumps))
def test_any_output_becomes_one_short_line(output: str) -> None:
    summary = summarize_output(output)
    assert len(summary) <= SUMMARY_CHARS_MAX
    assert "\n" not in summary


@pytest.mark.parametrize(
    "output",
    [
        '{"checks": {"db": {"status": "DOWN", "error": "LONG"}, '
        '"pay": {"status": "DOWN", "error": "reset"}}}',
        '{"checks": [{"error": "LONG"}, {"error": "pay: reset',
        "db: LONG\npay: reset",
    ],
)
def test_long_part_does_not_hide_the_next(output: str) -> None:
    summary = summarize_output(output.replace("LONG", "org.sql.PoolException: " + "slow " * 100))
    assert summary.endswith("…; pay: reset")
    assert "Exception" not in summary
    assert len(summary) <= SUMMARY_CHARS_MAX


def test_nesting_beyond_the_depth_limit_is_ignored():
    body = {"status": "DOWN", "error": "too deep"}
    for _ in range(20):
        body = {"status": "DOWN", "components": {"db": body}}
    assert summarize_output(json.dumps(body)) == "db: DOWN"
