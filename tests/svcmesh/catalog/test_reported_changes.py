"""Which catalog changes are reported in the change log."""

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.history.change_log import ChangeKind
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import NodeRecord, ServiceRecord

LOCAL_ID = "aaaaaaaa-0000-4000-8000-000000000000"
PEER_ID = "bbbbbbbb-0000-4000-8000-000000000000"


async def test_local_registration_is_reported_while_syncing() -> None:
    node = LocalNode("n1", LOCAL_ID, "dc1", epoch=1, index_start=1, expects_peers=True)
    catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
    catalog.start()
    catalog.expect_no_peers()
    catalog.put_own(NodeRecord("n1", "10.0.0.1", "dc1"))
    catalog.has_published = True
    catalog.member_alive("n2", PEER_ID, is_peer=True)
    assert not catalog.is_ready, "a new peer must trigger a sync"
    catalog.put_own(ServiceRecord("web-1", "web"))
    reported = [(change.what, change.service_id) for change in catalog.change_log.latest()]
    await catalog.close()
    assert (ChangeKind.REGISTERED, "web-1") in reported
