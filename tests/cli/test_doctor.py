"""`svcmesh doctor`."""

import json

import pytest

from tests.cli.conftest import Run, StubApi

FINE = {
    "Node": "n2",
    "Address": "127.0.0.2:8301",
    "UdpRttMs": 0.61,
    "UdpLost": 0,
    "DatagramBytes": 1400,
    "TcpRttMs": 1.1,
    "TcpError": "",
    "Encryption": "17f2598d",
    "Tested": True,
    "Problems": [],
}
SICK = {
    **FINE,
    "Node": "n3",
    "UdpRttMs": None,
    "DatagramBytes": 0,
    "Encryption": "unknown",
    "Problems": ["no answer by UDP", "slow"],
}
REPORT = {
    "Node": "n1",
    "Healthy": True,
    "Details": [],
    "ProblemCount": 0,
    "HasServers": True,
    "HiddenMembers": 0,
    "LoopLagMs": 1.5,
    "ClockDriftMs": -3.0,
    "HealthScore": 0,
    "Encryption": "17f2598d",
    "Members": [FINE],
}


def test_healthy_cluster_prints_one_line_and_exits_with_0(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/doctor", REPORT)
    result = run("doctor")
    assert (result.status, result.out) == (0, "No problems found, 1 other agent responded\n")


def test_only_unusual_measurements_are_printed(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/doctor", {**REPORT, "LoopLagMs": 900, "Members": [SICK, FINE]})
    assert run("doctor").out.splitlines()[:5] == [
        "n1: loop lag 900 ms at most in the last minute, clock -3 ms from the peers' median, "
        "health score 0 (0 is best), gossip encrypted with key 17f2598d",
        "",
        "Node  Address         UDP  TCP     Datagram  Encryption  Problem",
        "n3    127.0.0.2:8301  -    1.1 ms  -         unknown     no answer by UDP; slow",
        "",
    ]


def test_summary_without_visible_members(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/doctor", {**REPORT, "Members": []})
    assert run("doctor").out == "No problems found, there are no other agents\n"
    api.answer("/v1/agent/doctor", {**REPORT, "Members": [], "HiddenMembers": 1})
    assert run("doctor").out.endswith("No problems found, 1 agent hidden by ACLs\n")


def test_unhealthy_member_or_agent_exits_with_2(run: Run, api: StubApi) -> None:
    sick = {**REPORT, "Healthy": False, "Members": [SICK, FINE], "ProblemCount": 1}
    api.answer("/v1/agent/doctor", sick)
    result = run("doctor")
    assert result.status == 2
    assert "no answer by UDP; slow" in result.out
    assert result.out.endswith("1 problem, 1 of 2 other agents had connectivity problems\n")


def test_json_format_prints_the_api_response_with_the_same_exit_code(
    run: Run, api: StubApi
) -> None:
    api.answer("/v1/agent/doctor", {**REPORT, "Healthy": False})
    result = run("doctor", "-format=json")
    assert result.status == 2
    assert json.loads(result.out)["Members"] == [FINE]


def test_port_users_are_listed_only_if_no_agent_responds(
    run: Run, api: StubApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.commands.doctor._port_users", lambda: ["port 8500 is taken"])
    api.answer("/v1/agent/doctor", "no", status=500)
    refused, missing = run("doctor"), run("doctor", "-http-addr=127.0.0.1:1")
    assert (refused.status, missing.status) == (1, 1)
    assert "taken" not in refused.err
    assert "taken" in missing.err


def test_problem_is_printed_with_causes_and_advice(run: Run, api: StubApi) -> None:
    cause = {"Text": "refused\nat line 7", "Node": "n2"}
    problem = {
        "Severity": "outage", "Subject": "service", "Name": "web", "Text": "is out", "Since": None,
        "Causes": [cause], "CauseCount": 3, "Advice": "Start it.",
    }  # fmt: skip
    sick = {**REPORT, "Healthy": False, "Details": [problem]}
    api.answer("/v1/agent/doctor", {**sick, "ProblemCount": 7})
    lines = [line.strip() for line in run("doctor").out.splitlines()]
    assert lines[:4] == [
        "OUTAGE                web: is out",
        "n2: refused",
        "and 2 more",
        "Start it.",
    ]
    assert lines[-1] == "7 problems, 1 other agent responded"


def test_problems_with_the_same_reason_are_one_entry(run: Run, api: StubApi) -> None:
    problems = [
        {
            "Severity": "outage", "Subject": "service", "Name": name, "Text": "is down",
            "Since": None, "Causes": [{"Text": text, "Node": "n2"}], "CauseCount": 1, "Advice": "",
            "Repeats": name != "a", "About": {"team": name, "runbook": "wiki"},
        }
        for name, text in (("a", "db:5432 refused"), ("b", "no db:5432"), ("c", "no db:5432"))
    ]  # fmt: skip
    api.answer("/v1/agent/doctor", {**REPORT, "Details": problems})
    assert run("doctor").out.splitlines()[:5] == [
        "OUTAGE                3 services are down",
        "                      3x, such as a: db:5432 refused",
        "                      a, b, c",
        "                      runbook: wiki",
        "",
    ]


def test_cluster_without_servers_gets_a_note_and_exits_with_0(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/doctor", {**REPORT, "HasServers": False})
    result = run("doctor")
    assert (result.status, "knows of no server" in result.out) == (0, True)


def test_note_is_printed_once_and_exits_with_0(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/doctor", {**REPORT, "Notes": ["c1 depends on the servers."]})
    result = run("doctor")
    assert (result.status, result.out.count("c1 depends on the servers.")) == (0, 1)


def test_members_with_the_same_problem_share_a_row_and_untested_ones_are_counted(
    run: Run, api: StubApi
) -> None:
    tested = {**SICK, "Tested": True, "Failed": True}
    silent = [{**tested, "Node": f"s{n}", "Problems": [f"no 10.0.0.{n}"]} for n in range(6)]
    untested = [
        {**FINE, "Tested": False, "Failed": True, "Problems": ["has failed"]},
        {**FINE, "Tested": False, "Failed": False},
    ]
    api.answer("/v1/agent/doctor", {**REPORT, "Members": [tested, *silent, *untested]})
    assert run("doctor").out.splitlines()[1:] == [
        "n3             127.0.0.2:8301  -    1.1 ms  -         unknown     no answer by UDP; slow",
        "s0 and 5 more  127.0.0.2:8301  -    1.1 ms  -         unknown     no 10.0.0.0",
        "",
        "7 of 7 other agents had connectivity problems, 2 agents not tested (1 failed)",
    ]


FAILED_NODE = {
    "Subject": "node", "Name": "n2", "Severity": "degraded", "Text": "has failed", "Since": None,
    "Causes": [], "CauseCount": 0, "Advice": "", "Services": ["web", "db"],
}  # fmt: skip


def test_services_of_a_failed_node_are_named(run, api):
    api.answer("/v1/agent/doctor", REPORT | {"Details": [FAILED_NODE]})
    assert run("doctor").out.splitlines()[1].strip() == "affects db, web"


def test_summary_is_omitted_if_it_only_repeats_a_long_problem(run, api):
    def first_word(text, suffix=""):
        report = {"Summary": f"n2 {text}{suffix}", "Details": [FAILED_NODE | {"Text": text}]}
        api.answer("/v1/agent/doctor", REPORT | report)
        return run("doctor").out.split()[0]

    assert first_word("x" * 200) == "DEGRADED"
    assert first_word("x" * 20) == first_word("x" * 200, ", taking down db") == "n2"
