import asyncio
from contextlib import suppress

from svcmesh.mesh.bootstrap_entries import POLL_S, write_missing
from svcmesh.mesh.records import Intention, key_of
from svcmesh.services.definitions.config_entries import ServiceDefaults, ServiceIntentions, Source
from tests.support import virtual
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
            await write_missing(store, lambda: entries)
    assert store.table.entry("service-defaults", "db") is not None
    decided = {one.destination: one.action for one in store.table.intentions()}
    assert decided == {"db": "deny", "queue": "allow"}


def test_entries_are_written_once_for_each_change_of_the_list_or_the_leader() -> None:
    async def scenario() -> None:
        store, entries = FakeMeshStore(FakeStoreParts()), list[ServiceDefaults]()
        task = asyncio.create_task(write_missing(store, lambda: tuple(entries)))

        async def is_stored() -> bool:
            await asyncio.sleep(2 * POLL_S)
            return store.table.entry("service-defaults", "db") is not None

        assert not await is_stored()
        entries.append(ServiceDefaults(name="db"))
        assert await is_stored()
        await store.change(gone=[key_of(store.table.entry("service-defaults", "db"))])
        assert not await is_stored()
        store.is_leader = False
        assert not await is_stored()
        store.is_leader = True
        assert await is_stored()
        task.cancel()

    virtual.run(scenario())
