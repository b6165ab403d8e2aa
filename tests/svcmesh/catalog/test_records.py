"""Validation of catalog records."""

import pytest

from svcmesh.catalog.records import RoutingRecord


@pytest.mark.parametrize(("name", "tag"), [("web", None), ("v1.2.web", "v1.2")])
def test_policy_id_is_its_tag_and_service_in_lowercase(name, tag):
    assert RoutingRecord(id=name, service="Web", targets=()).tag == tag


@pytest.mark.parametrize(
    ("name", "service"),
    [("db", "web"), ("Web", "Web"), ("V1.web", "web"), ("v1.web", "v1.web"), (".web", ".web")],
)
def test_policy_whose_id_does_not_match_its_service_is_rejected(name, service):
    with pytest.raises(ValueError, match="lowercase tag and service"):
        RoutingRecord(id=name, service=service, targets=())
