import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.services.checks.output_summary import (
    SUMMARY_CHARS_MAX,
    normalize_cause,
    summarize_output,
)

REFUSED = "connection refused: orders-db:5432"
SPRING = {
    "status": "DOWN",
    "components": {
        "db": {"status": "DOWN", "details": {"error": REFUSED}},
        "disk": {"status": "UP", "details": {"free": 1}},
    },
}
ASP_NET = {
    "status": "Unhealthy",
    "results": {
        "db": {"status": "Unhealthy", "description": REFUSED, "data": {}},
        "queue": {"status": "Healthy", "description": "empty"},
    },
}
MICROPROFILE = {
    "status": "DOWN",
    "checks": [
        {"name": "db", "status": "DOWN", "data": {"error": REFUSED}},
        {"name": "queue", "status": "UP"},
    ],
}
IETF = {"status": "fail", "checks": {"db": [{"status": "fail", "output": REFUSED}]}}


BODIES = [json.dumps(body) for body in (SPRING, ASP_NET, MICROPROFILE, IETF)]
EXAMPLES = [
    *((body, f"db: {REFUSED}") for body in BODIES),
    *(
        (f"HTTP GET http://a/health: 503 Busy Output: {body}", f"503 Busy: db: {REFUSED}")
        for body in BODIES
    ),
    ("TCP connect 10.0.0.1:80:\n refused\n", "TCP connect 10.0.0.1:80: refused"),
    ('{"error": {"message": "no database"}}', "no database"),
    ('{"Entries": {"db": {"Status": "Unhealthy"}}} exit 2', "db: Unhealthy"),
    ('{"checks": [{"status": "DOWN", "error": "full"}]}', "full"),
    (json.dumps(SPRING)[:130], REFUSED),
    (r'{"checks": [{"error": "no \"db\""}, {"error": "res', 'no "db"; res'),
    (
        json.dumps({"checks": {name: {"status": "x"} for name in "abcdefg"}}),
        "a: x; b: x; c: x; d: x; e: x and 2 more",
    ),
    ('{"free": 3}', '{"free": 3}'),
    ("HTTP GET http://a/: 502 Bad Gateway Output: <html>\n<style>p {}", "502 Bad Gateway"),
    ("HTTP GET http://a/: 500 Error Output: org.sql.PoolException: empty", "500 Error: empty"),
    ("x" * 400 + "\nreset", "x" * 292 + "…; reset"),
    ("", ""),
]
"""Outputs and their summaries. The web UI's `gist.js` is tested against them too."""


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
