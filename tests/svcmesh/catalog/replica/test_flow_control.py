"""The choice of a lane in the broadcast tree."""

import pytest

from svcmesh.catalog.records import HealthStatus, NodeId
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.flow_control import Lane, lane_of
from svcmesh.catalog.replica.messages import Page
from tests.svcmesh.catalog.replica.rows import check, service

STATUS = check("a", HealthStatus.CRITICAL, "down")
OUTPUT = check("b", HealthStatus.CRITICAL, "x" * 500)
LARGE = service("c", padding_bytes=2000)


def page(bodies):
    entries = [Entry(body_key(one), n, encode_body(one), one) for n, one in enumerate(bodies, 1)]
    return Page(False, Origin(NodeId("n"), 1), 0, 0, 0, 2, False, tuple(entries))


@pytest.mark.parametrize(
    ("pages", "lane"),
    [
        ([[STATUS]], Lane.DATAGRAM),
        ([[]], Lane.DATAGRAM),
        ([[OUTPUT], [OUTPUT]], Lane.STREAM),
        ([[OUTPUT, STATUS]], Lane.DATAGRAM),
        ([[OUTPUT], [STATUS]], Lane.DATAGRAM),
        ([[STATUS], [LARGE]], Lane.STREAM),
    ],
)
def test_only_large_records_and_long_outputs_take_the_stream_lane(pages, lane):
    assert lane_of([page(bodies) for bodies in pages], ReplicaConfig()) is lane
