"""Tests for `svcmesh join` and `leave`. Expected output was recorded from Consul 1.8.7."""

from pathlib import Path

import pytest

from tests.cli.conftest import Run, StubApi

REFUSED = (
    "1 error occurred:\n\t* Failed to join 127.0.0.77: dial tcp 127.0.0.77:8301: connect: "
    "connection refused\n\n"
)


def test_join_succeeds_if_one_address_responds(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/join/127.0.0.1", "")
    api.answer("/v1/agent/join/127.0.0.77", REFUSED, status=500)
    result = run("join", "127.0.0.1", "127.0.0.77")
    assert result.status == 0
    assert result.out == "Successfully joined cluster by contacting 1 nodes.\n"
    assert result.err.startswith("Error joining address '127.0.0.77': ")


def test_failed_join_reports_each_error(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/join/127.0.0.77", REFUSED, status=500)
    result = run("join", "127.0.0.77")
    assert (result.status, result.out) == (1, "")
    assert result.err == (
        f"Error joining address '127.0.0.77': Unexpected response code: 500 ({REFUSED})\n"
        "Failed to join any nodes.\n"
    )


def test_wan_flag_becomes_a_query_parameter(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/join/%5B%3A%3A1%5D%3A8302", "")
    assert run("join", "-wan", "[::1]:8302").status == 0
    assert api.requests[0].path.endswith("?wan=1")


def test_without_an_address_usage_is_shown(run: Run) -> None:
    result = run("join")
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith(
        "At least one address to join must be specified.\n\n"
        "Usage: svcmesh join [options] address ...\n"
    )


def test_leaving_is_confirmed(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/leave", "")
    result = run("leave")
    assert (result.status, result.out, result.err) == (0, "Graceful leave complete\n", "")
    assert [request.method for request in api.requests] == ["PUT"]


def test_leaving_without_an_agent_is_an_error(run: Run) -> None:
    result = run("leave", "-http-addr=127.0.0.1:1")
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith(
        'Error leaving: Put "http://127.0.0.1:1/v1/agent/leave": '
        "dial tcp 127.0.0.1:1: connect: connection refused\n\nNo agent is listening"
    )


def test_leave_with_arguments_is_rejected_without_leaving(run: Run, api: StubApi) -> None:
    result = run("leave", "extra")
    assert result.status == 1
    assert result.err.startswith("Error found unexpected args: [extra]\n")
    assert "svcmesh force-leave NAME" in result.err
    assert "Usage: svcmesh leave [options]" in result.err
    assert api.requests == []


@pytest.mark.parametrize("is_enabled", [False, True])
def test_leave_says_if_the_unit_stays_enabled(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, is_enabled: bool
) -> None:
    monkeypatch.setattr("cli.commands.join_leave.ENABLED_UNIT", link := tmp_path / "unit")
    if is_enabled:
        link.symlink_to("svcmesh.service")
    api.answer("/v1/agent/leave", "")
    assert ("systemctl disable svcmesh" in run("leave").err) == is_enabled


def test_failed_join_shows_a_terminal_its_reason_and_the_advice_once(run, api, monkeypatch):
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    reason = "Member 'b' part of wrong datacenter 'dc2'"
    text = f"1 error occurred:\n\t* Failed to join b: {reason}: use -wan\n\nUse -wan."
    api.answer("/v1/agent/join/b", text, status=500)
    assert run("join", "b").err.startswith(f"Error joining address 'b': {reason}\nUse -wan.\n")


@pytest.mark.parametrize("count", [1, 2])
def test_join_tells_a_terminal_if_the_agent_is_still_alone(run, api, monkeypatch, count):
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    member = {"Name": "a", "Addr": "", "Port": 1, "Status": 1, "Tags": {}}
    api.answer("/v1/agent/join/b", "")
    api.answer("/v1/agent/members", [member] * count)
    result = run("join", "b")
    assert result.status == 0
    assert ("Successfully" in result.out, "only member" in result.err) == (count > 1, count == 1)


@pytest.mark.parametrize(("other", "warns"), [("10.0.0.2", True), ("127.0.0.2", False)])
def test_join_warns_if_other_hosts_cannot_reach_a_member(run, api, monkeypatch, other, warns):
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    member = {"Name": "a", "Addr": "127.0.0.1", "Port": 1, "Status": 1, "Tags": {}}
    api.answer("/v1/agent/join/b", "")
    api.answer("/v1/agent/members", [member, member | {"Addr": other}])
    assert ("loopback address" in run("join", "b").err) is warns
