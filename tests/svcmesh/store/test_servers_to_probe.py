"""The servers with which an agent tests its connectivity."""

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from tests.support.builders import new_consistent_store, new_rpc_pool, new_servers
from tests.svcmesh.api.fakes import member


async def test_agent_without_a_leader_probes_every_live_server_but_itself() -> None:
    node = LocalNode("s1", "s1", "dc1", epoch=1, index_start=1, expects_peers=False)
    catalog = Catalog(node, send=lambda *_: None, raise_epoch=lambda _: None)
    tags = {"role": "consul", "svcmesh": "1.0.0", "store": "3:g"}
    members = [member(name, id=name, **tags) for name in ("s1", "s2", "s3")]
    store = new_consistent_store("s1", catalog, new_servers(lambda: members), new_rpc_pool(), None)
    assert sorted(server.name for server in store.servers_to_probe()) == ["s2", "s3"]
    await store.close()
