from urllib.parse import parse_qs, urlsplit

import pytest

from cli.tables import FORMATS
from tests.cli.conftest import Run, StubApi

PATH = "/v1/agent/find"
EMPTY = {"Name": "", "Why": "", "ID": "", "Node": "", "Service": "", "Address": "", "Status": ""}
WEB = {
    **EMPTY, "Kind": "instance", "Name": "web-1", "Why": "port 8044", "Node": "n1",
    "Address": "10.0.0.5:8044", "Status": "passing",
}  # fmt: skip
ACTION = {
    **EMPTY, "Kind": "action", "Name": "Start maintenance of web-1 on n1", "Node": "n1",
    "Service": "web", "ID": "web;1",
}  # fmt: skip


def test_matches_are_listed_with_the_reason(run: Run, api: StubApi) -> None:
    api.answer(PATH, {"Found": [WEB, ACTION], "Totals": {"instance": 3}, "Missing": ""})
    result = run("find", "-values", "-datacenter=dc2", "web", "8044")
    assert result.status == 0
    assert result.out.splitlines()[1].split(maxsplit=5) == [
        "instance", "web-1", "n1", "10.0.0.5:8044", "passing", "port 8044",
    ]  # fmt: skip
    assert result.out.splitlines()[2] == (
        "Start maintenance of web-1 on n1: svcmesh maint -enable -node=n1 -service='web;1' -for=2h"
    )
    assert result.err == "and 2 more of kind instance\n"
    (query,) = (parse_qs(urlsplit(path).query) for path in api.paths())
    assert (query["text"], query["dc"]) == (["web 8044"], ["dc2"])
    assert query["in"] == ["catalog,store,values"]


def test_no_match_exits_with_1_and_reports_what_was_not_searched(run: Run, api: StubApi) -> None:
    api.answer(PATH, {"Found": [], "Totals": {}, "Missing": "keys: no server answers"})
    result = run("find", "x")
    assert (result.status, result.out) == (1, "")
    assert result.err == "Not searched: keys: no server answers\nNo matches for 'x'\n"


def test_empty_search_text_is_rejected(run: Run) -> None:
    result = run("find", " ")
    assert (result.status, result.err) == (2, "Expected one argument: the text to search for\n")


def test_suggested_action_counts_as_a_match_in_every_format(run: Run, api: StubApi) -> None:
    api.answer(PATH, {"Found": [ACTION], "Totals": {}, "Missing": ""})
    assert [run("find", f"-format={one}", "maintenance web").status for one in FORMATS] == [0, 0]


def test_name_in_another_datacenter_is_searched_there_without_its_actions(run, api) -> None:
    key = {**EMPTY, "Kind": "key", "Name": "upstream"}
    api.answer(PATH, {"Found": [key], "Totals": {"key": 1}, "Missing": "", "Elsewhere": "dc2"})
    api.then(PATH, {"Found": [WEB, ACTION], "Totals": {"instance": 2}, "Missing": ""})
    result = run("find", "web.service.dc2.consul")
    _, remote, local = result.out.splitlines()
    assert remote.endswith("in dc2, port 8044")
    assert local.split()[:2] == ["key", "upstream"]
    assert (result.status, result.err) == (0, "and 1 more of kind instance\n")
    assert [parse_qs(urlsplit(path).query).get("dc") for path in api.paths()] == [None, ["dc2"]]


@pytest.mark.parametrize(("found", "status"), [([WEB], 0), ([], 2)])
def test_unreachable_datacenter_is_reported_beside_the_local_matches(run, api, found, status):
    api.answer(PATH, {"Found": found, "Totals": {}, "Missing": "", "Elsewhere": "dc2"})
    api.then(PATH, "No path to datacenter", status=500)
    result = run("find", "web.service.dc2.consul")
    assert (result.status, "web-1" in result.out) == (status, bool(found))
    assert result.err.startswith("Not searched: datacenter dc2: ")
    assert "No path to datacenter" in result.err
