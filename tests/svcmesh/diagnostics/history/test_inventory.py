"""The catalog inventory, compared with a naive count."""

from collections import Counter
from collections.abc import Generator

from hypothesis import given
from hypothesis import strategies as st

from svcmesh.catalog.records import Kind, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import NodeBound, OwnNode, RecordChanged
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.history.inventory import Tallies, count, versions_in

NODE = OwnNode(NodeId("id-1"))

Instance = tuple[str, str]
"""A service name and a version."""
instances = st.tuples(st.sampled_from(["web", "WEB", "db"]), st.sampled_from("12"))
writes = st.tuples(st.sampled_from("abcd"), st.none() | instances)


def result_of(steps: Generator[None, None, Tallies]) -> Tallies:
    try:
        while True:
            next(steps)
    except StopIteration as stop:
        return dict(stop.value)


@given(st.lists(st.lists(writes, max_size=4), max_size=6))
def test_inventory_built_on_the_previous_one_matches_the_catalog(
    periods: list[list[tuple[str, Instance | None]]],
) -> None:
    view = CatalogView(local_node_id=NODE.node_id, datacenter="dc1", index_start=1)
    view.apply(
        NodeBound(NODE.node_id, "n1", is_alive=True),
        RecordChanged(NODE, Kind.NODE, "", None, NodeRecord("n1", "10.0.0.1", "dc1")),
    )
    registered: dict[str, Instance | None] = {}
    tallies: Tallies = {}
    index = -1
    for period in periods:
        for service_id, instance in period:
            registered[service_id] = instance
            record = instance and ServiceRecord(
                service_id, instance[0], meta={"version": instance[1]}
            )
            view.apply(RecordChanged(NODE, Kind.SERVICE, service_id, None, record))
        tallies, index = result_of(count(view, tallies, previous_index=index)), view.index
        counted = {
            (key.removeprefix("s "), version): number
            for key, tally in tallies.items()
            for version, number in versions_in(tally).items()
        }
        assert counted == Counter(filter(None, registered.values()))
        assert "n n1" in tallies
