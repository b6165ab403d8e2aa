"""Node coordinates from gossip and the catalog, and sorting by distance."""

from gossip import Coordinate
from svcmesh.catalog.records import Kind, NodeId, NodeRecord
from svcmesh.catalog.replica.changes import ExternalNode, NodeBound, OwnNode, RecordChanged
from svcmesh.catalog.view.coordinates import NodeCoordinates, distance_key
from svcmesh.catalog.view.topics import COORDINATES, NODES
from svcmesh.catalog.view.view import CatalogView

A, B = NodeId("a" * 36), NodeId("b" * 36)


def at(x: float) -> Coordinate:
    return Coordinate((x, 0, 0, 0, 0, 0, 0, 0), 0.5, 0.0, 1.0e-5)


class Fixture:
    def __init__(self) -> None:
        self.view = CatalogView(local_node_id=A, datacenter="dc1", index_start=1)
        self.gossip: dict[str, Coordinate | None] = {}
        self.coordinates = NodeCoordinates(self.view, moves=lambda: self.gossip.items())
        for node_id, name in ((A, "Anna"), (B, "bert")):
            record = NodeRecord(name=name, address="10.0.0.1", datacenter="dc1")
            self.view.apply(RecordChanged(OwnNode(node_id), Kind.NODE, "", None, record))
            self.view.apply(NodeBound(node_id, name, is_alive=True))

    def external(self, name: str, where: Coordinate | None) -> None:
        record = NodeRecord(name=name, address="10.9.9.9", datacenter="dc1", coordinate=where)
        self.view.apply(RecordChanged(ExternalNode(name.lower()), Kind.NODE, "", None, record))


def test_agents_are_shown_as_of_the_last_refresh() -> None:
    fixture = Fixture()
    fixture.gossip["Anna"] = at(0.1)
    assert fixture.coordinates.of("anna") is None
    fixture.coordinates.refresh()
    fixture.gossip["Anna"] = at(0.2)
    assert fixture.coordinates.of("anna") == at(0.1)
    assert fixture.coordinates.all() == [("Anna", at(0.1))]


def test_departed_member_has_no_coordinate() -> None:
    fixture = Fixture()
    fixture.gossip |= {"Anna": at(0.1), "bert": at(0.2)}
    fixture.coordinates.refresh()
    fixture.gossip["Anna"] = None
    fixture.coordinates.refresh()
    assert fixture.coordinates.all() == [("bert", at(0.2))]


def test_changed_coordinates_wake_only_coordinate_watches() -> None:
    fixture = Fixture()
    woken: list[str] = []
    fixture.view.watch((COORDINATES,), lambda: woken.append("coordinates"))
    fixture.view.watch((NODES,), lambda: woken.append("nodes"))
    fixture.coordinates.refresh()
    assert woken == []
    fixture.gossip["bert"] = at(0.1)
    fixture.coordinates.refresh()
    assert woken == ["coordinates"]


def test_external_node_coordinate_comes_from_its_record() -> None:
    fixture = Fixture()
    fixture.external("Ext", at(0.3))
    assert fixture.coordinates.of("ext") == at(0.3)
    assert fixture.coordinates.all() == [("Ext", at(0.3))]


def test_external_coordinate_update_wakes_only_coordinate_watches() -> None:
    fixture = Fixture()
    fixture.external("ext", at(0.3))
    woken: list[str] = []
    fixture.view.watch((COORDINATES,), lambda: woken.append("coordinates"))
    fixture.view.watch((NODES,), lambda: woken.append("nodes"))
    modified = fixture.view.node("ext")
    assert modified is not None
    before = modified.modify_index
    fixture.external("ext", at(0.4))
    assert woken == ["coordinates"]
    assert modified.modify_index == before
    assert fixture.coordinates.of("ext") == at(0.4)


def test_member_outside_the_catalog_has_a_coordinate() -> None:
    fixture = Fixture()
    fixture.gossip["plain-serf"] = at(0.1)
    fixture.coordinates.refresh()
    assert fixture.coordinates.of("Plain-Serf") == at(0.1)
    assert fixture.coordinates.all() == [("plain-serf", at(0.1))]


def test_sort_puts_nearest_first_and_unknown_nodes_last() -> None:
    where = {"a": at(0.0), "b": at(0.3), "c": at(0.1)}
    names = ["x", "b", "y", "c", "a"]
    assert sorted(names, key=distance_key(where.get, "a")) == ["a", "c", "b", "x", "y"]


def test_sort_near_an_unknown_node_keeps_the_order() -> None:
    where = {"a": at(0.0), "b": at(0.3)}
    assert sorted(["b", "a"], key=distance_key(where.get, "x")) == ["b", "a"]
