"""The rules that select instances: health, tags, node metadata and suspicion."""

import pytest

from svcmesh.catalog.records import ServiceRecord
from svcmesh.catalog.view.health import (
    has_node_meta,
    has_tags,
    instance_status,
    is_passing,
    is_served,
)
from svcmesh.catalog.view.suspects import has_endpoint
from tests.svcmesh.catalog.view.nodes import check, node, view_with

WEB = ServiceRecord("web", "web", tags=("Blue", "v1"))


@pytest.mark.parametrize(
    ("of_node", "of_instance", "status"),
    [
        ("passing", "passing", "passing"),
        ("passing", "warning", "warning"),
        ("warning", "odd", None),
        ("critical", "odd", "critical"),
    ],
)
def test_worst_check_decides_whether_an_instance_is_served(of_node, of_instance, status):
    [row] = view_with(a=[WEB, check(of_node), check(of_instance, "web", "own")]).service("web")
    assert instance_status(row) == status
    assert is_served(status, only_passing=True) is is_passing(row) is (status == "passing")
    assert is_served(status, only_passing=False) is (status != "critical")


def test_instance_must_have_all_wanted_tags_and_node_metadata():
    [row] = view_with(a=[WEB, node("a", meta={"os": "linux", "rack": "1"})]).service("web")
    assert has_tags(row, ("blue", "v1"))
    assert not has_tags(row, ("blue", "v2"))
    assert has_node_meta(row.node, {"os": "linux", "rack": "1"})
    assert not has_node_meta(row.node, {"os": "linux", "rack": "2"})


@pytest.mark.parametrize(
    ("suspected", "usable", "kept"),
    [("ab", "abcd", "cd"), ("abc", "abcd", "abcd"), ("ab", "a", "acd"), ("ab", "ac", "cd")],
)
def test_suspects_are_omitted_unless_they_are_most_or_the_only_usable(suspected, usable, kept):
    view = view_with(**{name: [WEB] for name in "abcd"})
    for name in suspected:
        view.suspects.update(name, is_suspected=True)
    rows = view.suspects.omit_from(view.service("web"), lambda row: row.node.name in usable)
    assert "".join(row.node.name for row in rows) == kept


def test_setting_applies_to_current_suspicions_only():
    suspects = view_with().suspects
    for name, is_suspected in [("a", True), ("b", True), ("b", False)]:
        suspects.update(name, is_suspected=is_suspected)
    assert suspects.avoided == {"a"}
    for is_omitting, avoided in [(False, set()), (True, {"a"})]:
        suspects.configure(is_omitting=is_omitting)
        assert (suspects.names, suspects.avoided) == ({"a"}, avoided)


@pytest.mark.parametrize(
    ("address", "port", "expected"), [("", 80, True), ("", 0, False), ("db.example", 80, False)]
)
def test_endpoint_needs_an_ip_address_and_a_port(address, port, expected):
    [row] = view_with(a=[ServiceRecord("web", "web", port=port, address=address)]).service("web")
    assert has_endpoint(row) is expected
