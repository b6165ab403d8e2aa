import json
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.cli.conftest import Run, StubApi

PATH = "/v1/agent/consistency"


LONG_S = 3 * 3600 + 5 * 60 + 30
"""Printed as 3h5m, with 30 s of slack for a slow machine."""


def ago(seconds: float) -> str:
    return (datetime.now(UTC) - timedelta(seconds=seconds)).isoformat()


def peer(name: str, agrees: bool | None, **more: Any) -> dict[str, Any]:  # JSON
    known = agrees is not None
    return {
        "Node": name, "Agrees": agrees, "Since": ago(LONG_S) if known else None,
        "Compared": ago(3630) if known else None, "DifferingBuckets": 0, "Differences": [], **more,
    }  # fmt: skip


def report(agrees: bool | None, *peers: dict[str, Any], lag_s: float = 0.0) -> dict[str, Any]:
    return {
        "Node": "n1", "Agrees": agrees, "Since": ago(LONG_S), "LagSeconds": lag_s,
        "Fingerprint": "00ab", "Ready": True, "Peers": list(peers),
    }  # fmt: skip


def test_agreement_exits_with_0(run: Run, api: StubApi) -> None:
    api.answer(PATH, report(True, peer("n2", True), peer("n3", True)))
    result = run("consistency")
    assert result.status == 0
    assert result.out.startswith("n1 agrees with 2 peers, since ")
    assert ", 3h5m ago (fingerprint 00ab)\n" in result.out
    header, row, _ = result.out.splitlines()[2:]
    assert header.split() == ["Peer", "Agrees", "For", "Compared", "Differs", "in"]
    assert row.split() == ["n2", "yes", "3h5m", "1h", "ago", "-"]


@pytest.mark.parametrize(
    ("difference", "text"),
    [
        (((1, 4), (1, 9), True, False), "records of n3: this agent is missing 5 changes, since "),
        (((1, 9), (1, 8), False, False), "records of n3: n2 is missing 1 change, since "),
        (((1, 9), (2, 1), True, False), "of n3: this agent is missing the latest epoch, since "),
        (((0, 0), (0, 0), True, True), "external records by n3: different content"),
    ],
)
def test_difference_names_the_records_and_the_lagging_agent(
    run: Run,
    api: StubApi,
    difference: tuple[tuple[int, int], tuple[int, int], bool, bool],
    text: str,
) -> None:
    local, remote, we_lack, is_external = difference
    found = {
        "Node": "n3", "External": is_external, "WeLack": we_lack, "Since": ago(15),
        "Ours": {"Epoch": local[0], "Sequence": local[1]},
        "Theirs": {"Epoch": remote[0], "Sequence": remote[1]},
    }  # fmt: skip
    api.answer(PATH, report(False, peer("n2", False, Differences=[found]), lag_s=15.0))
    result = run("consistency")
    assert result.status == 2
    assert result.out.startswith(
        "n1 differs from 1 of 1 peer; it has been missing changes for 15 s\n"
    )
    assert text in result.out


def test_recent_difference_exits_with_0(run: Run, api: StubApi) -> None:
    found = {
        "Node": "n3", "External": False, "WeLack": False, "Since": ago(1),
        "Ours": {"Epoch": 1, "Sequence": 9}, "Theirs": {"Epoch": 1, "Sequence": 8},
    }  # fmt: skip
    api.answer(PATH, report(False, peer("n2", False, Differences=[found])))
    result = run("consistency")
    assert result.status == 0
    assert result.out.startswith(
        "n1 differs from 1 of 1 peer only in recent writes; it is not missing changes\n"
    )


def test_difference_without_details_shows_the_bucket_count(run: Run, api: StubApi) -> None:
    api.answer(PATH, report(False, peer("n2", False, DifferingBuckets=3)))
    assert "3 of 128 buckets" in run("consistency").out


def test_agent_without_peers_exits_with_0(run: Run, api: StubApi) -> None:
    api.answer(PATH, report(True))
    result = run("consistency")
    assert (result.status, result.out) == (0, "n1 has no peers to compare with\n")


def test_no_comparison_yet_exits_with_2(run: Run, api: StubApi) -> None:
    api.answer(PATH, report(None, peer("n2", None)))
    result = run("consistency")
    assert result.status == 2
    assert result.out.startswith("n1 has not been compared with any of its 1 peer yet\n")
    assert result.out.splitlines()[-1].split() == ["n2", "-", "-", "never", "-"]


def test_json_format_prints_the_api_response(run: Run, api: StubApi) -> None:
    found = report(True, peer("n2", True))
    api.answer(PATH, found)
    assert json.loads(run("consistency", "-format=json").out) == found


def test_agent_that_is_cut_off_reports_an_unknown_result(run, api):
    found = {"Node": "n3", "Agrees": None, "Peers": [], "Unreachable": ["n2"]}
    api.answer("/v1/agent/consistency", found)
    result = run("consistency")
    assert result.status == 2
    assert "n3 cannot tell" in result.out
    assert "unreachable: n2" in result.out
