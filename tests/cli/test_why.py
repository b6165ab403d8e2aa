"""`svcmesh why`."""

import json
from datetime import UTC, datetime

import pytest

from tests.cli.conftest import Run, StubApi
from tests.cli.why_responses import FOUND, list_in_datacenters


def test_timeline_has_one_line_per_step(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/why/n7", FOUND)
    result = run("why", "n7")
    assert result.status == 0
    assert result.out.splitlines() == [
        "n7 has failed (127.0.0.9:8301)",
        "  2023-11-14",
        "  22:13:20.250  suspected by n3: no answer",
        "  22:13:21.750  declared failed by n3: no answer",
    ]


def test_json_format_prints_the_api_response(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/why/n7", FOUND)
    assert json.loads(run("why", "-format=json", "n7").out) == FOUND


def test_empty_timeline_is_reported(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/why/n7", {**FOUND, "Status": "alive", "Timeline": []})
    assert "no record of any suspicion" in run("why", "n7").out


def test_an_unknown_node_is_an_error(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/why/n8", "No member", status=404)
    result = run("why", "n8")
    assert (result.status, result.out) == (1, "")
    assert 'service, instance or member named "n8"' in result.err


@pytest.mark.parametrize("node_status", [403, 404])
def test_former_service_is_explained_unless_a_node_has_its_name(run, api, node_status):
    gone = {"ServiceID": "web-1", "Node": "n1", "At": "2023-11-14T22:13:20Z", "Reason": "somehow"}
    api.answer("/v1/agent/why/service/web", {"Instances": [], "Former": [gone], "Complete": True})
    api.answer("/v1/agent/why/web", "No member", status=node_status)
    assert run("why", "web").out.splitlines() == [
        "web has no registered instance",
        "  2023-11-14 22:13:20  web-1 on n1 was deregistered somehow",
    ]
    api.answer("/v1/agent/why/web", FOUND)
    assert "has failed" in run("why", "web").out


def test_missing_name_is_an_error(run: Run) -> None:
    assert run("why").status == 1


def check(kind: str, check_id: str, status: str, **more: object) -> dict[str, object]:
    return {
        "Kind": kind, "CheckID": check_id, "Name": check_id, "Status": status,
        "Since": "2023-11-14T22:13:20.250Z", "SeenBy": "n2", "Output": "", "Excludes": False,
        "History": [], **more,
    }  # fmt: skip


def instance(*checks: dict[str, object], **more: object) -> dict[str, object]:
    return {
        "AskedOf": "n1",
        "RemembersSince": "2023-11-14T20:00:00.000Z",
        "Instances": [
            {
                "Node": "n2", "ServiceID": "web-1", "Service": "web", "Address": "::1", "Port": 80,
                "External": False, "Answered": not any(one["Excludes"] for one in checks),
                "Checks": list(checks), "Member": None, **more,
            }
        ],
    }  # fmt: skip


SERVICE = "/v1/agent/why/service/web-1"
MEMBER = check("member", "serfHealth", "passing", SeenBy="n1", Since=None)


def test_healthy_service_lists_its_checks(run: Run, api: StubApi) -> None:
    api.answer(SERVICE, instance(MEMBER))
    headline, line = run("why", "web-1").out.splitlines()
    assert headline == "web-1 (web) on n2 at [::1]:80: included in DNS"
    # No time is shown, because the node may have only just joined.
    assert line == "  its node is alive, according to n1"


def test_prepared_queries_for_an_instance_are_listed(run: Run, api: StubApi) -> None:
    queries = [{"ID": "1", "Name": "near-web"}, {"ID": "2", "Name": "web-anywhere"}]
    api.answer(SERVICE, instance(MEMBER, Queries=queries))
    *_, line = run("why", "web-1").out.splitlines()
    assert line == "  prepared queries for it: near-web, web-anywhere"
    api.answer(SERVICE, instance(MEMBER, Queries=queries, MoreQueries=True))
    *_, line = run("why", "web-1").out.splitlines()
    assert line == "  prepared queries for it: near-web, web-anywhere, and more"


def test_excluding_check_shows_its_time_observer_and_output(run: Run, api: StubApi) -> None:
    before = {"At": "2023-11-14T21:00:00.000Z", "From": "critical", "To": "passing"}
    critical = check(
        "service", "c", "critical", Excludes=True, Output="refused\n\ntwice\n",
        History=[{"At": "2023-11-14T22:13:20.250Z", "From": "passing", "To": "critical"}, before],
    )  # fmt: skip
    maintenance = check(
        "maintenance", "_node_maintenance", "critical", Excludes=True, Output="disk swap"
    )
    api.answer(SERVICE, instance(critical, maintenance, MEMBER))
    lines = run("why", "web-1").out.splitlines()
    assert lines[0].endswith(": excluded from DNS")
    assert lines[1].startswith(
        "  because its check c is critical, seen by n2, since 2023-11-14 22:13:20, "
    )
    assert lines[2:5] == [
        "      refused", "      twice", "      before: 2023-11-14 21:00:00 from critical to passing"
    ]  # fmt: skip
    assert lines[5].startswith("  and its node is in maintenance, since ")
    assert lines[6] == "      disk swap"


def test_failed_member_shows_its_suspicion_timeline(run: Run, api: StubApi) -> None:
    failed = check("member", "serfHealth", "critical", SeenBy="n1", Excludes=True)
    api.answer(SERVICE, instance(failed, Member=FOUND))
    lines = run("why", "web-1").out.splitlines()
    assert lines[1].startswith("  because its node has failed, according to n1, since ")
    assert lines[3] == "      22:13:20.250  suspected by n3: no answer"


def test_an_external_node_has_no_agent(run: Run, api: StubApi) -> None:
    api.answer(SERVICE, instance(External=True))
    assert run("why", "web-1").out.splitlines() == [
        "web-1 (web) on n2, which has no agent, at [::1]:80: included in DNS",
        "  it has no health checks",
    ]


def test_name_is_tried_as_a_service_first_unless_a_flag_overrides_it(
    run: Run, api: StubApi
) -> None:
    api.answer("/v1/agent/why/service/n7", instance(MEMBER))
    api.answer("/v1/agent/why/n7", FOUND)
    assert run("why", "n7").out.startswith("web-1 ")
    assert run("why", "-service", "n7").out.startswith("web-1 ")
    assert run("why", "-node", "n7").out.startswith("n7 has failed")
    result = run("why", "-node", "-service", "n7")
    assert (result.status, result.err) == (1, "Only one of -node or -service may be provided\n")


def test_unknown_service_is_an_error(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/why/service/x", "No service", status=404)
    result = run("why", "-service", "x")
    assert result.status == 1
    assert "No service" in result.err


def test_passing_check_shows_its_history_if_it_is_flapping(run: Run, api: StubApi) -> None:
    now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S}Z"
    step = {"At": now, "From": "passing", "To": "critical"}
    for changes, is_flapping in ((2, False), (4, True)):
        api.answer(SERVICE, instance(check("service", "c", "passing", History=[step] * changes)))
        assert ("before: " in run("why", "web-1").out) is is_flapping


def test_problems_of_the_node_come_last(run: Run, api: StubApi) -> None:
    problem = {
        "Severity": "degraded", "Subject": "dns", "Name": "n7", "Text": "no recursor answers",
        "Since": None, "Causes": [], "CauseCount": 0, "Advice": "",
    }  # fmt: skip
    api.answer("/v1/agent/why/n7", {**FOUND, "Problems": [problem]})
    assert run("why", "n7").out.endswith(
        "\n\nDEGRADED              DNS on n7: no recursor answers\n"
    )


def test_from_cannot_be_combined_with_node(run: Run, api: StubApi) -> None:
    result = run("why", "-from=web", "-node", "n1")
    assert (result.status, api.requests) == (1, [])
    assert result.err == "-node may not be provided with -from: intentions apply to services\n"


def test_from_names_the_nodes_that_may_enforce_older_intentions(run: Run, api: StubApi) -> None:
    found = {"Allowed": False, "Intention": None, "Refused": [], "UnreachableNodes": ["n2"]}
    api.answer("/v1/connect/intentions/why", found)
    assert "This may not be in effect on n2" in run("why", "-from=web", "db").out


def test_line_break_in_a_name_does_not_start_a_line(run: Run, api: StubApi) -> None:
    api.answer("/v1/agent/why/n7", {**FOUND, "Node": "n7\nforged"})
    assert run("why", "n7").out.startswith("n7?forged has failed")


def test_other_datacenters_are_named_for_a_service_without_local_instances(run, api):
    list_in_datacenters(api, "Web", "dc1", "dc3")
    note = "Service web has instances in dc3."
    for args in ["web"], ["-service", "web"], ["web.service.consul"]:
        result = run("why", *args)
        assert (result.status, note in result.err) == (1, True)
    assert "dc3" not in run("why", "-node", "web").err + run("why", "db").err
    api.answer("/v1/agent/why/service/web", {"Instances": [], "Former": [], "Complete": True})
    assert note in run("why", "web").out
