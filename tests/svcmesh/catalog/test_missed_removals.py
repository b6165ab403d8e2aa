"""A removal that a node may have made while it was cut off is not a withdrawal."""

from random import Random

import pytest

from gossip.types import Address
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import Kind, NodeRecord, ServiceRecord
from tests.support import virtual
from tests.support.patience import until


async def departure_on_a_peer(has_returned, is_alone, crash):
    catalogs = {}

    def send(to, payload, _by_stream):
        if to in catalogs:
            catalogs[to].receive(payload, Address("10.0.0.1", 1))

    for name in ("writer", "reader"):
        node = LocalNode(name, name, "dc1", epoch=1, index_start=1, expects_peers=False)
        catalogs[name] = Catalog(node, send=send, raise_epoch=lambda _: None)
    writer, reader = catalogs.values()
    for catalog in catalogs.values():
        for name in catalogs:
            catalog.member_alive(name, name, is_peer=True)
    writer.put_own(NodeRecord("writer", "10.0.0.1", "dc1"))
    writer.put_own(ServiceRecord("web", "web"))
    await until(lambda: reader.readiness.is_ready and reader.view.service("web"))
    for number in range(100):
        reader.member_alive(f"n{number}", f"n{number}", is_peer=True)
    if has_returned:
        reader.member_failed("writer")
        reader.member_alive("writer", "writer", is_peer=True)
    writer.note_peers(are_lost=is_alone, is_leader=False)
    writer.delete_own(Kind.SERVICE, "web", crash=crash)
    await until(lambda: not reader.view.service("web"))
    for catalog in catalogs.values():
        await catalog.close()
    return reader.change_log.departure("web", None)


@pytest.mark.parametrize(
    ("has_returned", "is_alone", "crash", "has_failed"),
    [
        (False, True, "", False),
        (True, True, "", True),
        (True, False, "", False),
        (False, False, "\udc80" * 2000, True),
    ],
    ids=["no reason", "no reason after a return", "request after a return", "unencodable crash"],
)
def test_removal_in_a_large_pool_is_judged_by_its_reason_or_else_its_time(
    has_returned, is_alone, crash, has_failed, seed, monkeypatch
):
    monkeypatch.setattr("svcmesh.catalog.catalog.Random", lambda: Random(seed))
    # In real time, anti-entropy could fetch the removal before its broadcast arrives.
    departure = virtual.run(departure_on_a_peer(has_returned, is_alone, crash))
    assert departure.has_failed is has_failed
