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


@pytest.mark.parametrize("said", [SPRING, ASP_NET, MICROPROFILE, IETF])
def test_json_health_response_is_reduced_to_unhealthy_components(said: dict[str, object]) -> None:
    assert summarize_output(json.dumps(said)) == f"db: {REFUSED}"
    output = f"HTTP GET http://a/health: 503 Service Unavailable Output: {json.dumps(said)}"
    assert summarize_output(output) == f"503 Service Unavailable: db: {REFUSED}"


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        ("TCP connect 10.0.0.1:80:\n refused\n", "TCP connect 10.0.0.1:80: refused"),
        ('{"error": {"message": "no database"}}', "no database"),
        (json.dumps(SPRING)[:130], REFUSED),
        ('{"free": 3}', '{"free": 3}'),
        ("HTTP GET http://a/: 502 Bad Gateway Output: <html><body>nginx", "502 Bad Gateway"),
        ("", ""),
    ],
)
def test_other_output_is_reduced_to_one_line(output: str, expected: str) -> None:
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
