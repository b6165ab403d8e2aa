"""Snapshots over HTTP."""

import pytest

from svcmesh.api import snapshot
from svcmesh.api.common import uploads
from svcmesh.cluster.wan.topology import DcPlace
from svcmesh.store.forwarding.archive import ArchiveError
from svcmesh.store.results import ConsistencyMode, NoLeaderError
from tests.svcmesh.api.client import Client
from tests.svcmesh.api.fakes import FakeAgent


async def test_snapshot_is_streamed(client: Client, agent: FakeAgent) -> None:
    answer = await client.get("/v1/snapshot?stale")
    assert (answer.status, answer.body, answer.index) == (200, b"onetwo", 7)
    assert answer.headers["Content-Type"] == "application/x-gzip"
    assert answer.headers["X-Consul-LastContact"] == "3"
    assert agent.store.snapshots.modes == [ConsistencyMode.STALE]
    agent.store.snapshots.failure = NoLeaderError()
    answer = await client.get("/v1/snapshot")
    assert (answer.status, answer.text) == (500, "No cluster leader")


async def test_restore_accepts_a_large_body(client: Client, agent: FakeAgent) -> None:
    content = b"x" * 1_000_000
    assert (await client.put("/v1/snapshot", data=content)).status == 200
    assert agent.store.snapshots.restored == [content]
    agent.store.snapshots.failure = ArchiveError("failed to decompress snapshot: EOF")
    answer = await client.put("/v1/snapshot", data=b"")
    assert (answer.status, answer.text) == (500, "failed to decompress snapshot: EOF")


async def test_snapshot_requests_are_not_forwarded_to_other_datacenters(
    client: Client, agent: FakeAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent.wan.found = [DcPlace("dc1", ()), DcPlace("Other", ())]
    # Like a client agent that has not yet fetched the list from a server.
    monkeypatch.setattr(agent.wan, "datacenters", lambda: ["dc1"])
    assert (await client.get("/v1/snapshot?dc=other")).status == 501
    assert (await client.put("/v1/snapshot?dc=other", data=b"")).status == 501
    unknown = await client.get("/v1/snapshot?dc=nowhere")
    assert (unknown.status, unknown.text) == (500, "No path to datacenter")


async def test_full_disk_during_restore_is_reported(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot.tempfile, "TemporaryFile", lambda: open("/dev/full", "r+b"))  # noqa: SIM115 -- closed by the handler
    for size in (10, uploads.WRITE_CHUNK_BYTES):
        answer = await client.put("/v1/snapshot", data=bytes(size))
        text = "failed to store the uploaded snapshot: No space left on device"
        assert (answer.status, answer.text) == (500, text)
