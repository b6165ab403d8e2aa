"""The repair of external records while a deregistration waits for its agent's write budget."""

import asyncio

import pytest

from svcmesh.catalog.records import CheckRecord, Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.budget import busiest, limits, pacing
from tests.svcmesh.catalog.datacenter import simulate


@pytest.mark.parametrize("crashes", [False, True])
def test_peer_repeats_a_delayed_deletion_only_if_its_writer_crashes(tmp_path, monkeypatch, crashes):
    monkeypatch.setattr(limits.WriteBudget, "has_bytes", lambda *_, **__: False)
    # The writer's reports stand for the pages of a long batch.
    monkeypatch.setattr(busiest, "SUSTAINED_S", 0)
    monkeypatch.setattr(busiest, "REPORT_S", 0.5)

    async def scenario(datacenter):
        await datacenter.boot("a", "b")
        writer, reader = datacenter.running.values()
        writer.put_external("db", NodeRecord("db", "10.0.0.9", "dc1"))
        writer.put_external("db", CheckRecord("ping", "ping", "passing", service_id="db"))
        writer.put_external("db", ServiceRecord("db", "db"))
        await asyncio.sleep(2)

        # Keep the writer's own repair from deleting the check in the same batch.
        writer.replica.external.on_stored = lambda *_: None
        monkeypatch.setattr(pacing, "TICK_S", 20)
        writer.delete_external("db", Kind.SERVICE, "db")
        await asyncio.sleep(0.1)
        writer.delete_external("db", Kind.CHECK, "ping")
        await asyncio.sleep(1)
        node = reader.view.external_node("db")
        assert ("db" in node.services, "ping" in node.checks) == (False, True)
        if crashes:
            await datacenter.stop("a")
        await asyncio.sleep(30)
        assert "ping" not in node.checks
        assert reader.replica.written_external[1] == int(crashes)

    simulate(tmp_path, scenario)
