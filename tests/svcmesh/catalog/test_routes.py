"""The catalog's driver sends each message by the route that the replica chose."""

import asyncio
from collections.abc import Callable

from gossip.types import Address
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import NodeRecord, ServiceRecord

SOURCE = Address("127.0.0.1", 1)


async def test_new_agent_syncs_over_its_own_connections_only() -> None:
    loop = asyncio.get_running_loop()

    def dial(payload: bytes) -> None:
        loop.call_soon(old.receive, payload, SOURCE, reply)

    def reply(payload: bytes) -> None:
        loop.call_soon(new.receive, payload, SOURCE, dial)

    def send_streams_only(_: object, payload: bytes, by_stream: bool) -> None:
        if by_stream:
            dial(payload)

    def start(name: str, send: Callable[..., None]) -> Catalog:
        node = LocalNode(name, name, "dc1", epoch=1, index_start=1, expects_peers=name == "new")
        catalog = Catalog(node, send=send, raise_epoch=lambda _: None)
        catalog.put_own(NodeRecord(name, "10.0.0.1", "dc1"))
        for member in ("old", "new"):
            catalog.member_alive(member, member, is_peer=True)
        return catalog

    old, new = start("old", lambda *_: None), start("new", send_streams_only)
    old.put_own(ServiceRecord(id="web", name="web", port=80))
    try:
        assert await new.readiness.wait(30.0)
        assert new.readiness.doubt is None
        assert len(list(new.view.service_rows("web"))) == 1
    finally:
        await old.close()
        await new.close()
