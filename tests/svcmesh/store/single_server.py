"""The store of a single server."""

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.store.server.membership_rules import AutopilotSettings
from svcmesh.store.server.server import ServerSettings
from svcmesh.store.store import ConsistentStore
from tests.support.builders import new_consistent_store, new_rpc_pool, new_servers

OUR_ID = "00000000-0000-4000-8000-000000000001"


def server_store() -> ConsistentStore:
    """Return the store of a single server that has not bootstrapped a cluster."""
    node = LocalNode("n1", OUR_ID, "dc1", epoch=1, index_start=1, expects_peers=False)
    catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
    settings = ServerSettings(expects=0, data_dir=None, autopilot=AutopilotSettings())
    return new_consistent_store(OUR_ID, catalog, new_servers(list), new_rpc_pool(), settings)
