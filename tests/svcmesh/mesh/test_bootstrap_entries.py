import asyncio
from contextlib import suppress

from svcmesh.mesh.bootstrap_entries import write_missing
from svcmesh.mesh.records import Intention
from svcmesh.services.definitions.config_entries import ServiceDefaults, ServiceIntentions, Source
from tests.svcmesh.api.fake_store import FakeMeshStore, FakeStoreParts


async def test_missing_entries_are_written_and_existing_ones_kept() -> None:
    store = FakeMeshStore(FakeStoreParts())
    await store.change([Intention("1", "web", "db", "deny")])
    allowed = (Source("web", "allow"),)
    entries = [
        ServiceDefaults(name="db", protocol="http"),
        ServiceIntentions(allowed, name="db"),
        ServiceIntentions(allowed, name="queue"),
    ]
    with suppress(TimeoutError):
        async with asyncio.timeout(0.1):
            await write_missing(store, entries)
    assert store.table.entry("service-defaults", "db") is not None
    decided = {one.destination: one.action for one in store.table.intentions()}
    assert decided == {"db": "deny", "queue": "allow"}
