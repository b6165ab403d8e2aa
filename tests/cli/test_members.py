"""Tests for `svcmesh members`. Expected output was recorded from Consul 1.8.7."""

import json
from typing import Any

import pytest

from tests.cli.conftest import Run, StubApi


def member(name: str, host: str, *, status: int = 1, **tags: str) -> dict[str, Any]:
    return {"Name": name, "Addr": host, "Port": 8301, "Status": status, "Tags": tags}


SERVER = member(
    "cli-a", "127.0.0.1", role="consul", build="1.8.7:abc", vsn="2", dc="dc1", id="28b5", segment=""
)
CLIENT = member("cli-b", "127.0.0.2", role="node", build="1.8.7:", vsn="2", dc="dc1", segment="")


@pytest.fixture(autouse=True)
def answer(api: StubApi) -> None:
    api.answer("/v1/agent/members", [CLIENT, SERVER])


def test_members_are_listed_servers_first(run: Run) -> None:
    result = run("members")
    assert (result.status, result.err) == (0, "")
    assert result.out == (
        "Node   Address         Status  Type    Build  Protocol  DC   Segment\n"
        "cli-a  127.0.0.1:8301  alive   server  1.8.7  2         dc1  <all>\n"
        "cli-b  127.0.0.2:8301  alive   client  1.8.7  2         dc1  <default>\n"
    )


def test_detailed_shows_sorted_tags(run: Run) -> None:
    assert run("members", "-detailed").out == (
        "Node   Address         Status  Tags\n"
        "cli-a  127.0.0.1:8301  alive   "
        "build=1.8.7:abc,dc=dc1,id=28b5,role=consul,segment=<all>,vsn=2\n"
        "cli-b  127.0.0.2:8301  alive   build=1.8.7:,dc=dc1,role=node,segment=<default>,vsn=2\n"
    )


def test_the_status_filter_is_a_regular_expression(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/members", [SERVER, member("cli-c", "::1", status=4, role="node")])
    lines = run("members", "-status", "fail.*").out.splitlines()
    assert [line.split()[:3] for line in lines[1:]] == [["cli-c", "[::1]:8301", "failed"]]


def test_filter_is_passed_to_the_agent(run: Run, api: StubApi) -> None:
    assert run("members", "-filter", 'Tags["dc"] == dc1').status == 0
    assert "filter=Tags%5B%22dc%22%5D" in api.paths()[-1]


def test_no_match_prints_nothing_and_exits_with_2(run: Run) -> None:
    result = run("members", "-status=fail.*")
    assert (result.status, result.out, result.err) == (2, "", "")


def test_invalid_status_regex_is_rejected_before_any_request(run: Run, api: StubApi) -> None:
    result = run("members", "-status=(")
    assert (result.status, result.out) == (1, "")
    assert result.err == (
        "Failed to compile status regexp: error parsing regexp: missing closing ): `(`\n"
    )
    assert api.requests == []


def test_plain_serf_member_has_an_unknown_type(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/members", [member("serf-1", "127.0.0.9", role="web")])
    assert run("members").out.splitlines()[1].split() == [
        "serf-1", "127.0.0.9:8301", "alive", "unknown",
    ]  # fmt: skip


def test_members_as_json(run: Run) -> None:
    shown = json.loads(run("members", "-format=json").out)
    assert [one["Name"] for one in shown] == ["cli-a", "cli-b"]
    assert run("members", "-format=xml").err == (
        "Invalid format: xml. Valid formats are: pretty, json\n"
    )


def test_agent_error_is_reported(run: Run, api: StubApi) -> None:
    text = "Network segments are not supported in this version of Consul"
    api.answer("/v1/agent/members", text, status=500)
    result = run("members", "-segment=x")
    assert (result.status, result.out) == (1, "")
    assert result.err == f"Error retrieving members: Unexpected response code: 500 ({text})\n"


def test_connection_error_includes_the_request_url(run: Run) -> None:
    result = run("members", "-http-addr=127.0.0.1:1")
    assert (result.status, result.out) == (1, "")
    assert result.err.startswith(
        'Error retrieving members: Get "http://127.0.0.1:1/v1/agent/members?segment=_all": '
        "dial tcp 127.0.0.1:1: connect: connection refused\n\nNo agent is listening"
    )


def test_build_of_a_svcmesh_member_is_its_own_version(run: Run, api: StubApi) -> None:
    tags = {"role": "node", "build": "1.17.0:abc", "svcmesh": "0.2.0", "segment": ""}
    api.answer("/v1/agent/members", [member("n1", "127.0.0.1", status=1, **tags)])
    assert run("members").out.splitlines()[1].split()[4] == "0.2.0"


def test_empty_wan_list_says_that_only_servers_have_one(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/members", [])
    result = run("members", "-wan")
    assert (result.status, "run this on a server" in result.err) == (2, True)
