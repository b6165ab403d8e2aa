"""Only the deletion of a node or a service has a marker."""

import pytest

from svcmesh.catalog.records import Kind
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.catalog.replica.external.markers import deleted_key, marker_key


@pytest.mark.parametrize("kind", Kind)
def test_marker_and_tombstone_name_the_same_node_or_service(kind):
    key = RecordKey("db", kind, "id")
    marker = marker_key(key)
    if kind in (Kind.NODE, Kind.SERVICE):
        assert deleted_key(marker) == deleted_key(key) == key != marker
    else:
        assert (marker, deleted_key(key)) == (None, None)
