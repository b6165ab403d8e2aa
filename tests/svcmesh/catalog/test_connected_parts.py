"""The connections that `Catalog` makes between the replica and its other parts.

Each part has its own tests, with callbacks from the test. These use two whole catalogs instead.
"""

import asyncio
from random import Random
from unittest.mock import patch

import pytest

from gossip.types import Address
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.external.repair import ExternalRepair
from svcmesh.catalog.inbox import Inbox
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import NodeRecord, ServiceRecord
from tests.support.virtual import in_virtual_time

IDS = {name: f"{name * 8}-0000-0000-0000-000000000000" for name in "ab"}
PADDING = {"padding": "x" * 500}


class Pair:
    """The catalogs of the agents `a` and `b`, on a network that can lose the messages for `b`."""

    def __init__(self):
        self.is_losing = False
        self.a, self.b = self._start("a", "b"), self._start("b", "a")

    def _start(self, name, peer):
        def send(_, payload, __):
            if not (self.is_losing and peer == "b"):
                loop = asyncio.get_running_loop()
                loop.call_later(0.001, lambda: getattr(self, peer).receive(payload, source))

        source = Address("10.0.0.1", ord(name))
        node = LocalNode(name, IDS[name], "dc1", 1, 1, False)
        with patch("svcmesh.catalog.catalog.Random", lambda: Random(name)):
            catalog = Catalog(node, send=send, raise_epoch=lambda _: None)
        catalog.start()
        for member in IDS:
            catalog.member_alive(member, IDS[member], is_peer=member == peer)
        catalog.put_own(NodeRecord(name, "10.0.0.1", "dc1"))
        catalog.has_published = True
        return catalog

    def port_at_b(self):
        return [row.record.port for row in self.b.view.service("web")]


async def synced_pair():
    pair = Pair()
    await asyncio.sleep(5)
    return pair


@in_virtual_time
async def test_history_names_the_agent_that_wrote_an_external_record():
    pair = await synced_pair()
    pair.a.put_all_external(
        [("db", NodeRecord("db", "10.0.0.9", "dc1")), ("db", ServiceRecord("pg", "pg"))]
    )
    await asyncio.sleep(1)
    assert {one.writer for one in pair.b.change_log.latest() if one.node == "db"} == {"a"}


@pytest.mark.parametrize("has_backlog", [False, True])
@in_virtual_time
async def test_gap_is_not_requested_while_the_inbox_has_a_backlog(monkeypatch, has_backlog):
    monkeypatch.setattr(Inbox, "has_backlog", lambda _: has_backlog)
    pair = await synced_pair()
    pair.is_losing = True
    pair.a.put_own(ServiceRecord("web", "web", port=80))
    await asyncio.sleep(0.05)
    pair.is_losing = False
    pair.a.put_own(ServiceRecord("api", "api"))
    await asyncio.sleep(0.3)
    assert pair.port_at_b() == ([] if has_backlog else [80])


@in_virtual_time
async def test_write_loop_is_known_to_the_other_parts_and_ends_with_its_last_write():
    with patch("svcmesh.catalog.catalog.ExternalRepair", wraps=ExternalRepair) as repair:
        pair = await synced_pair()
    delayed_writers_at_b, port = repair.call_args.kwargs["delayed_writers"], 0
    pair.a.put_external("db", NodeRecord("db", "10.0.0.9", "dc1"))
    assert delayed_writers_at_b() == set()
    while not pair.b.writers_at_budget() and port < 10_000:
        await asyncio.sleep(0.02)
        port += 1
        pair.a.put_external("db", ServiceRecord("web", "web", port=port, meta=PADDING))
    assert (pair.b.writers_at_budget().keys(), delayed_writers_at_b()) == ({"a"}, {IDS["a"]})
    await pair.a.send_waiting_writes()
    await pair.a.close()
    assert pair.port_at_b() == [port]
