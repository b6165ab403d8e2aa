"""A catalog view with the service `web`."""

from svcmesh.catalog.records import Body, Kind, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import NodeBound, OwnNode, RecordChanged
from svcmesh.catalog.view.view import CatalogView

A = NodeId("aaaaaaaa-0000-0000-0000-000000000000")
WEB = ServiceRecord(
    id="web-1", name="web", tags=("Blue",), port=80, weight_passing=10, weight_warning=2
)


def put(view: CatalogView, kind: Kind, record_id: str, body: Body) -> None:
    view.apply(RecordChanged(OwnNode(A), kind, record_id, None, body))


def view_with_web() -> CatalogView:
    view = CatalogView(local_node_id=A, datacenter="DC1", index_start=1)
    put(view, Kind.NODE, "", NodeRecord("a", "10.0.0.1", "dc1", meta={"k": "v"}))
    put(view, Kind.SERVICE, WEB.id, WEB)
    view.apply(NodeBound(A, "a", is_alive=True))
    return view
