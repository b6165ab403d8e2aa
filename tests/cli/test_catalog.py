"""Tests for `svcmesh catalog`. Expected output was recorded from Consul 1.8.7."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.cli.conftest import Run, StubApi


def node(name: str, host: str, node_id: str) -> dict[str, Any]:
    return {
        "ID": node_id,
        "Node": name,
        "Address": host,
        "Datacenter": "dc1",
        "TaggedAddresses": {"wan": host, "lan": host},
        "Meta": {"consul-network-segment": ""},
    }


A = node("cli-a", "127.0.0.1", "28b53884-2ecf-d465-dfa7-bc3b65402909")
B = node("cli-b", "127.0.0.2", "cbba6a5d-1058-98ae-56cd-449af8217599")


def test_datacenters_are_printed_one_per_line(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/datacenters", ["dc1", "dc2"])
    assert run("catalog", "datacenters").out == "dc1\ndc2\n"


def test_nodes_are_sorted_by_name_with_short_ids(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/nodes", [B, A])
    assert run("catalog", "nodes").out == (
        "Node   ID        Address    DC\n"
        "cli-a  28b53884  127.0.0.1  dc1\n"
        "cli-b  cbba6a5d  127.0.0.2  dc1\n"
    )


def test_nodes_are_sorted_case_insensitively(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/nodes", [A | {"Node": name} for name in ("Zeta", "beta", "Alpha")])
    lines = run("catalog", "nodes").out.splitlines()[1:]
    assert [line.split()[0] for line in lines] == ["Alpha", "beta", "Zeta"]


def test_detailed_nodes_show_full_ids_addresses_and_metadata(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/nodes", [A])
    header, row = run("catalog", "nodes", "-detailed").out.splitlines()
    assert header.split() == ["Node", "ID", "Address", "DC", "TaggedAddresses", "Meta"]
    assert row == (
        "cli-a  28b53884-2ecf-d465-dfa7-bc3b65402909  127.0.0.1  dc1  "
        "lan=127.0.0.1, wan=127.0.0.1  consul-network-segment="
    )


def test_near_preserves_the_response_order(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/nodes", [B, A])
    lines = run("catalog", "nodes", "-near=_agent").out.splitlines()
    assert [line.split()[0] for line in lines[1:]] == ["cli-b", "cli-a"]
    assert api.requests[0].path == "/v1/catalog/nodes?near=_agent"


def test_filter_is_passed_to_the_agent(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/nodes", [A])
    assert run("catalog", "nodes", "-filter", 'Meta.env == "x"').status == 0
    assert api.requests[0].path == "/v1/catalog/nodes?filter=Meta.env+%3D%3D+%22x%22"


def test_service_flag_queries_the_service_by_name(run: Run, api: StubApi) -> None:
    instance = {**A, "ServiceMeta": {"x": "y"}, "NodeMeta": {"n": "m"}}
    del instance["Meta"]
    api.answer("/v1/catalog/service/my%20web", [instance])
    out = run("catalog", "nodes", "-service", "my web", "-detailed").out
    assert out.endswith("  n=m\n")


@pytest.mark.parametrize(
    ("args", "path"),
    [
        (("-stale", "-datacenter=dc9"), "/v1/catalog/nodes?dc=dc9&stale="),
        (
            ("-node-meta=a=b", "-node-meta", "c=d=e"),
            "/v1/catalog/nodes?node-meta=a%3Ab&node-meta=c%3Ad%3De",
        ),
    ],
)
def test_flags_become_query_parameters(
    run: Run, api: StubApi, args: tuple[str, ...], path: str
) -> None:
    api.answer("/v1/catalog/nodes", [A])
    run("catalog", "nodes", *args)
    assert [request.path for request in api.requests] == [path]


def test_no_match_prints_to_stderr_and_succeeds(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/nodes", [])
    api.answer("/v1/catalog/services", {})
    api.answer("/v1/catalog/node/nobody", None)
    tail = "match the given query - try expanding your search.\n"
    for args, what in (
        (("nodes",), "nodes"),
        (("services",), "services"),
        (("services", "-node=nobody"), "services"),
    ):
        result = run("catalog", *args)
        assert (result.status, result.out, result.err) == (0, "", f"No {what} {tail}")


def test_services_are_printed_one_per_line_with_aligned_tags(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/services", {"web": ["t"], "consul": [], "api": ["b", "a"]})
    assert run("catalog", "services").out == "api\nconsul\nweb\n"
    assert run("catalog", "services", "-tags").out == (
        "api         a,b\nconsul      \nweb         t\n"
    )


def test_services_of_a_node_are_listed_by_name_with_the_tags_of_all_instances(
    run: Run, api: StubApi
) -> None:
    services = {
        "web-1": {"Service": "web", "Tags": ["b"]},
        "web-2": {"Service": "web", "Tags": ["a", "b"]},
        "db": {"Service": "db", "Tags": None},
    }
    api.answer("/v1/catalog/node/n1", {"Node": A, "Services": services})
    assert run("catalog", "services", "-node=n1", "-tags").out == "db       \nweb      a,b\n"


def test_json_format(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/nodes", [B, A])
    api.answer("/v1/catalog/services", {"web": ["t"]})
    assert json.loads(run("catalog", "nodes", "-format=json").out) == [A, B]
    assert json.loads(run("catalog", "services", "-format=json").out) == {"web": ["t"]}


def test_agent_error_is_reported(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/nodes", "No path to datacenter", status=500)
    result = run("catalog", "nodes", "-datacenter=zz")
    assert (result.status, result.out) == (1, "")
    assert result.err == (
        "Error listing nodes: Unexpected response code: 500 (No path to datacenter)\n"
    )


def test_extra_arguments_are_rejected(run: Run) -> None:
    result = run("catalog", "nodes", "extra")
    assert (result.status, result.out) == (1, "")
    assert result.err == "Too many arguments (expected 0, got 1)\n"


def test_node_meta_without_an_equals_sign_is_rejected(run: Run) -> None:
    result = run("catalog", "services", "-node-meta=a")
    assert result.status == 1
    assert result.err.startswith(
        'invalid value "a" for flag -node-meta: Missing "=" value in argument: a\n\nUsage: '
    )


GLOBAL = [
    {
        "Service": "web",
        "Datacenters": [
            {"Datacenter": "dc1", "Instances": 3, "Healthy": 2, "Version": 1000},
            {"Datacenter": "dc2", "Instances": 1, "Healthy": 1, "Version": 2000},
        ],
    },
    {
        "Service": "db",
        "Datacenters": [{"Datacenter": "dc2", "Instances": 1, "Healthy": 0, "Version": 1}],
    },
]


def test_global_lists_instance_counts_per_datacenter(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/services", GLOBAL)
    api.answer("/v1/agent/datacenters", [{"Name": "dc2", "Lost": False}])
    assert run("catalog", "services", "-global").out == (
        "Service  Healthy/Instances\nweb      dc1 2/3, dc2 1/1\ndb       dc2 0/1\n"
    )
    assert "global=1" in api.requests[0].path
    assert json.loads(run("catalog", "services", "-global", "-format=json").out) == GLOBAL


def test_global_marks_unreachable_datacenters(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/services", GLOBAL)
    api.answer("/v1/agent/datacenters", [{"Name": dc, "Lost": True} for dc in ("dc2", "dc3")])
    result = run("catalog", "services", "-global")
    assert "dc1 2/3, dc2 1/1 (last known)" in result.out
    assert "Datacenter dc3 is unreachable: its services are unknown." in result.err


def test_global_fails_against_a_consul_agent(run: Run, api: StubApi) -> None:
    api.answer("/v1/catalog/services", {"web": []})
    result = run("catalog", "services", "-global")
    assert (result.status, result.out) == (1, "")
    assert result.err == "Error listing services: Consul agents do not support -global\n"


def test_global_cannot_be_combined_with_node(run: Run, api: StubApi) -> None:
    result = run("catalog", "services", "-global", "-node=n1")
    assert (result.status, api.requests) == (1, [])
    assert "cannot be combined" in result.err


def test_import_uploads_the_journal_and_prints_the_counts(run, api, tmp_path):
    api.answer("/v1/catalog/import", {"Written": 3, "Deleted": 1})
    (tmp_path / "saved").write_bytes(b"journal")
    result = run("catalog", "import", str(tmp_path / "saved"))
    assert result.out == "Imported the external records: 3 written, 1 deleted\n"


@pytest.mark.parametrize(("name", "reason"), [("none", "No such file"), ("", "not a regular file")])
def test_import_names_a_file_that_it_cannot_read(run, tmp_path, name, reason):
    result = run("catalog", "import", str(tmp_path / name))
    assert (result.status, reason in result.err, str(tmp_path) in result.err) == (1, True, True)


def test_node_filter_is_read_from_a_file(run: Run, api: StubApi, tmp_path: Path) -> None:
    (tmp_path / "filter").write_text("Node==n1")
    api.answer("/v1/catalog/nodes", [])
    assert run("catalog", "nodes", f"-filter=@{tmp_path}/filter").status == 0
    assert api.paths() == ["/v1/catalog/nodes?filter=Node%3D%3Dn1"]
