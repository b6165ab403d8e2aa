"""Mesh proxies are indexed under a Connect key for their destination service."""

from dnsserver.names import CONNECT
from svcmesh.catalog.records import Kind, MeshServiceRecord, NodeId, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.changes import NodeBound, OwnNode, RecordChanged
from svcmesh.catalog.view.topics import service_topic
from svcmesh.catalog.view.view import CatalogView

NODE = OwnNode(NodeId("n"))


def changed(kind: Kind, record) -> RecordChanged:
    return RecordChanged(NODE, kind, getattr(record, "id", ""), None, record)


def view_of(*services: ServiceRecord) -> CatalogView:
    view = CatalogView(local_node_id=NodeId("n"), datacenter="dc1", index_start=1)
    view.apply(NodeBound(NodeId("n"), "n1", is_alive=True))
    view.apply(changed(Kind.NODE, NodeRecord("n1", "127.0.0.1", "dc1")))
    for service in services:
        view.apply(changed(Kind.SERVICE, service))
    return view


def proxy(stands_for: str, port: int = 1) -> MeshServiceRecord:
    return MeshServiceRecord("p", "p", port=port, kind="connect-proxy", stands_for=stands_for)


def ids(view: CatalogView, name: str) -> list[str]:
    return [row.record.id for row in view.service(CONNECT + name)]


def test_connect_lookup_returns_only_proxies_of_the_service():
    view = view_of(ServiceRecord("web", "web"), proxy("Web"))
    assert ids(view, "web") == ["p"]
    assert [*view.service_tags()] == ["p", "web"]
    view.apply(changed(Kind.SERVICE, proxy("db")))
    assert (ids(view, "web"), ids(view, "db")) == ([], ["p"])


def test_proxy_change_wakes_the_connect_watch():
    view, heard = view_of(proxy("web")), []
    topic = service_topic(CONNECT + "web")
    before = view.topic_index([topic])
    view.watch([topic], lambda: heard.append(1))
    view.apply(changed(Kind.SERVICE, proxy("web", port=2)))
    assert heard == [1]
    assert view.topic_index([topic]) > before
