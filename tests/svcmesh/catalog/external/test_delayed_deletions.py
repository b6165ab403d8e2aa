"""The repair of external records while a deregistration waits for its agent's write budget."""

import asyncio

import pytest

from svcmesh.catalog.records import CheckRecord, Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.budget import limits, urgent
from tests.svcmesh.catalog.datacenter import simulate


@pytest.mark.parametrize("crashes", [False, True])
def test_peer_repeats_a_delayed_deletion_only_if_its_writer_crashes(tmp_path, monkeypatch, crashes):
    for name in "BURST_BYTES", "BURST_WRITES_PER_RECORD", "EXEMPT_BURST_KIB":
        monkeypatch.setattr(limits, name, 0)
    monkeypatch.setattr(limits, "BYTES_PER_S", 1000)
    monkeypatch.setattr(urgent, "URGENT_BURST", 2)

    async def scenario(datacenter):
        await datacenter.boot("a", "b")
        writer, reader = datacenter.running.values()
        writer.put_external("db", NodeRecord("db", "10.0.0.9", "dc1"))
        writer.put_external("db", CheckRecord("ping", "ping", "passing", service_id="db"))
        writer.put_external("db", ServiceRecord("db", "db"))
        await asyncio.sleep(2)
        writer.put_all_external(("db", ServiceRecord(str(n), "app")) for n in range(300))
        await asyncio.sleep(1)

        writer.delete_external("db", Kind.SERVICE, "db")
        writer.delete_external("db", Kind.CHECK, "ping")
        await asyncio.sleep(1)
        node = reader.view.external_node("db")
        assert ("db" in node.services, "ping" in node.checks) == (False, True)
        if crashes:
            await datacenter.stop("a")
        await asyncio.sleep(2 * limits.BACKLOG_S_MAX)
        assert "ping" not in node.checks
        assert reader.replica.written_external[1] == int(crashes)

    simulate(tmp_path, scenario)
