"""Which instances a sidecar serves, and whose maintenance applies to it."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.view.maintenance import maintenance_checks
from svcmesh.catalog.view.sidecars import served_id, served_instances, upstreams_at
from tests.svcmesh.catalog.view.nodes import check, maintenance, sidecar, view_with

INSTANCES = ServiceRecord("w1", "web"), ServiceRecord("w2", "Web"), ServiceRecord("d1", "db")


@pytest.mark.parametrize(
    ("record", "served", "only"),
    [
        (sidecar("WEB"), ["w1", "w2"], ""),
        (sidecar(DestinationServiceID="w2"), ["w2"], "w2"),
        (sidecar(DestinationServiceID="proxy"), [], "proxy"),
        (replace(sidecar("db"), proxy="[malformed"), ["d1"], "d1"),
        (replace(sidecar("db"), kind=""), [], ""),
        (ServiceRecord("proxy", "proxy"), [], ""),
    ],
)
def test_sidecar_serves_its_declared_instance_or_else_all_of_its_service(record, served, only):
    [row] = view_with(a=[*INSTANCES, record]).service("proxy")
    assert [one.record.id for one in served_instances(row)] == served
    assert served_id(record, row.node) == only


def test_sidecar_without_a_node_serves_only_a_declared_instance():
    assert served_id(sidecar(DestinationServiceID="w1"), None) == "w1"
    assert served_id(sidecar(), None) == ""


def test_only_services_of_the_local_datacenter_count_as_upstreams():
    upstreams = [
        {"DestinationName": "db", "LocalBindPort": 1},
        {"DestinationName": "other-port", "LocalBindPort": 2},
        {"DestinationName": "remote", "LocalBindPort": 1, "Datacenter": "dc2"},
        {"DestinationName": "query", "LocalBindPort": 1, "DestinationType": "prepared_query"},
    ]
    node = view_with(a=[*INSTANCES, sidecar(Upstreams=upstreams)]).node("a")
    assert [*upstreams_at(node, 1)] == ["db"]


@pytest.mark.parametrize(
    ("checks", "affected"),
    [
        ([check("critical"), replace(maintenance(), status="passing")], []),
        ([maintenance("w1")], ["w1"]),
        ([maintenance("w1"), maintenance("w2")], ["w1", "w2", "proxy"]),
        ([maintenance()], ["", "w1", "w2", "d1", "proxy"]),
    ],
)
def test_sidecar_is_in_maintenance_with_its_node_or_with_all_its_instances(checks, affected):
    node = view_with(a=[*INSTANCES, sidecar(), *checks]).node("a")
    assert [one for one in ("", *node.services) if maintenance_checks(node, one)] == affected
