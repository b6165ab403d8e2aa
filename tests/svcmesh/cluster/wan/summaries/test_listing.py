import contextlib

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.cluster.wan.summaries.counting import ServiceCount
from svcmesh.cluster.wan.summaries.listing import (
    DatacenterCount,
    GlobalService,
    ListGlobalServices,
    global_services,
)
from svcmesh.cluster.wan.summaries.table import Entry
from svcmesh.errors import DecodeError

SUMMARIES = [
    ("dc1", {"web": Entry(1, 1, 10, 1), "gone": Entry(1, 1, 10, 2)}),
    ("dc2", {"web": Entry(3, 2, 20, 1), "db": Entry(1, 0, 30, 2)}),
]


def test_services_are_sorted_by_name_with_datacenters_in_the_given_order() -> None:
    counts = {"web": ServiceCount(2, 2), "new": ServiceCount(1, 1)}
    assert global_services(SUMMARIES, "dc1", counts) == [
        GlobalService("db", (DatacenterCount("dc2", 1, 0, 30),)),
        GlobalService("new", (DatacenterCount("dc1", 1, 1, 0),)),
        GlobalService("web", (DatacenterCount("dc1", 2, 2, 10), DatacenterCount("dc2", 3, 2, 20))),
    ]


def test_service_list_round_trips() -> None:
    services = global_services(SUMMARIES, "dc1", {})
    assert (
        ListGlobalServices.response_untrusted(msgpack.unpackb(msgpack.packb(services))) == services
    )


@pytest.mark.parametrize("value", [None, [["web"]], [["web", [["dc1", 1, 1]]]], [[1, []]]])
def test_malformed_service_list_is_rejected(value: object) -> None:
    with pytest.raises(DecodeError):
        ListGlobalServices.response_untrusted(value)


@given(
    st.recursive(
        st.none() | st.text(max_size=3) | st.integers(),
        lambda inner: st.lists(inner, max_size=5),
    )
)
def test_arbitrary_value_decodes_or_raises_decode_error(value: object) -> None:
    with contextlib.suppress(DecodeError):
        ListGlobalServices.response_untrusted(value)


def test_service_without_instances_is_not_listed() -> None:
    assert global_services([("dc2", {"gone": Entry(0, 0, 10, 1)})], "dc1", {}) == []
