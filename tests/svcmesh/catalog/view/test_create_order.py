"""The leader gives a new instance a higher `CreateIndex` than all others of its service."""

import pytest

from svcmesh.catalog.records import CREATE_INDEX_MAX, ServiceRecord
from svcmesh.catalog.view.create_order import CreateOrder
from tests.svcmesh.catalog.view.nodes import view_with


def instances(name, **numbers):
    return [ServiceRecord(id_, name, create_index=number) for id_, number in numbers.items()]


@pytest.mark.parametrize(
    ("existing", "claimed", "raised"),
    [
        (5, {"x": 6, "y": 9}, {}),
        (5, {"x": 5}, {"x": 6}),
        (5, {"x": 3, "y": 2}, {"y": 6, "x": 7}),
        (CREATE_INDEX_MAX, {"x": 2}, {"x": CREATE_INDEX_MAX}),
    ],
)
def test_claimed_instances_follow_the_existing_ones_in_their_own_order(existing, claimed, raised):
    view = view_with(a=instances("web", **claimed), b=instances("web", first=1, last=existing))
    assert CreateOrder(view).place("a", [*claimed, *claimed, "unknown"]) == raised


def test_number_is_taken_before_its_writer_has_published_it():
    order = CreateOrder(view_with(a=instances("Web", x=2), b=instances("WEB", x=2)))
    assert [order.place(node, ["x"]) for node in ("a", "b", "unknown")] == [{"x": 3}, {"x": 4}, {}]


def test_hosts_are_the_nodes_that_run_a_claimed_service():
    view = view_with(a=instances("web", x=2), b=instances("web", y=2), c=instances("db", x=2))
    assert CreateOrder(view).hosts("a", ["x"]) == {"a", "b"}
