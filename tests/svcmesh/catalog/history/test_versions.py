"""The application version of a service instance."""

import pytest

from svcmesh.catalog.history.versions import version_of
from svcmesh.catalog.records import ServiceRecord

LONGEST = "1." + "0" * 62


@pytest.mark.parametrize(
    ("meta", "tags", "version"),
    [
        ({"release": "1", "App_Version": "2"}, ("v3.0",), "2"),
        ({"os": "linux"}, ("10.0.0.1", "version=2.1.0-rc1"), "2.1.0-rc1"),
        pytest.param({"version": LONGEST + "0"}, (), LONGEST, id="long value"),
        pytest.param({}, (LONGEST + "0", LONGEST), LONGEST, id="long tags"),
    ],
)
def test_version_comes_from_the_metadata_or_else_a_tag(meta, tags, version):
    assert version_of(ServiceRecord("web", "web", tags, meta=meta)) == version
