"""The policies in the file of a client agent of 1.1.0 apply until a server decides on them."""

import asyncio
from pathlib import Path
from unittest.mock import patch

import pytest

from svcmesh.catalog.records import Kind
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.catalog.replica.external.policies import IMPORTED_CLOCK
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.routing.definition import parse_policy
from tests.svcmesh.catalog.datacenter import SYNC_S, TOMBSTONE_S, Datacenter, simulate

FILE_OF_1_1_0 = b"\x92" + b"".join(
    b"\x99\xa3%b\xa3%b\x91\x92\xa3%b\x01\x90\x00\x07\xa0\xc2\xc2" % (name, name, name)
    for name in (b"api", b"web")
)
"""The policies `api` and `web`, each with `MinHealthy` 7."""


@pytest.fixture
def old_file(tmp_path: Path) -> Path:
    path = tmp_path / "c" / "routing-policies"
    path.parent.mkdir()
    path.write_bytes(FILE_OF_1_1_0)
    return path


def test_sync_with_a_server_replaces_them_before_any_answer(tmp_path: Path, old_file: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s")
        await dc.set("s", "web", 2)
        seen = []
        dc.start("c").readiness.when_ready(lambda: seen.append(dc.policies("c")))
        await asyncio.sleep(SYNC_S)
        assert seen == [{"web": 2}]
        assert dc.running["c"].replica.written_external[1] == 0

    simulate(tmp_path, scenario)
    assert not old_file.exists()


def test_they_replicate_without_servers_until_a_server_lacks_them(
    tmp_path: Path, old_file: Path
) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s")
        await dc.set("s", "web", 2)
        await dc.stop()
        await dc.boot("c")
        await dc.stop()
        await asyncio.sleep(2 * TOMBSTONE_S)
        await dc.boot("c", "c2")
        await asyncio.sleep(SYNC_S)
        dc.assert_everywhere(api=7, web=7)
        await dc.boot("s")
        dc.assert_everywhere(web=2)

    simulate(tmp_path, scenario)
    assert not old_file.exists()


def test_they_lose_to_an_earlier_deletion(tmp_path: Path, old_file: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("c2")
        await dc.delete("c2", "web")
        await dc.boot("c")
        dc.assert_everywhere(api=7)

    simulate(tmp_path, scenario)


def test_they_apply_from_the_start_unless_the_journal_has_the_name(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        dc.start("c")
        await dc.set("c", "web", 2)
        await dc.stop()
        # The agent was downgraded to 1.1.0 in between.
        (tmp_path / "c" / "routing-policies").write_bytes(FILE_OF_1_1_0)
        dc.start("c")
        assert dc.policies("c") == {"api": 7, "web": 2}

    simulate(tmp_path, scenario)


def test_server_writes_no_deletion_for_other_policies(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", "c")
        await dc.set("c", "web")
        await asyncio.sleep(SYNC_S)
        assert [one.replica.written_external[1] for one in dc.running.values()] == [0, 1]

    simulate(tmp_path, scenario)


def test_file_is_deleted_only_after_the_journal_has_its_policies(tmp_path, old_file) -> None:
    async def scenario(dc: Datacenter) -> None:
        full = OSError(28, "No space left on device")
        with patch(
            "svcmesh.catalog.external.journal_writer.TransactionJournal.commit", side_effect=full
        ):
            await dc.boot("c")
            await dc.stop()
        assert old_file.exists()
        await dc.boot("c")
        dc.assert_everywhere(api=7, web=7)

    simulate(tmp_path, scenario)
    assert not old_file.exists()


def test_server_ignores_the_file(tmp_path: Path, old_file: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        dc.start("s")
        assert dc.policies("s") == {}

    old_file.parent.rename(tmp_path / "s")
    simulate(tmp_path, scenario)


def test_server_retries_deletions_after_a_restart_unless_a_policy_was_rewritten(tmp_path) -> None:
    async def scenario(dc: Datacenter) -> None:
        server = dc.start("s", has_peers=False)
        for name in ("api", "db", "web"):
            key = RecordKey("", Kind.ROUTING, name)
            server.write_external_at(key, parse_policy(name, {}), IMPORTED_CLOCK)
        await dc.stop()
        server = dc.start("s", has_peers=False)
        with patch.object(server, "write_external_at", side_effect=CatalogFullError(3)):
            await dc.set("s", "web", 2)
            await asyncio.sleep(1)
        dc.assert_everywhere(api=1, db=1, web=2)
        await asyncio.sleep(1)
        dc.assert_everywhere(web=2)

    simulate(tmp_path, scenario)


def test_running_server_deletes_an_imported_policy_with_one_later_write(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        server, key = dc.start("s", has_peers=False), RecordKey("", Kind.ROUTING, "web")
        server.write_external_at(key, parse_policy("web", {}), IMPORTED_CLOCK)
        await asyncio.sleep(2)
        assert (dc.policies("s"), server.replica.written_external[1]) == ({}, 2)
        assert server.replica.external.stamp(key).clock > IMPORTED_CLOCK

    simulate(tmp_path, scenario)


def test_policies_stay_after_a_partial_sync_with_a_server(tmp_path: Path, old_file: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        dc.start("s")
        dc.start("c").readiness.change(Sync.PARTIAL)
        assert dc.policies("c") == {"api": 7, "web": 7}

    simulate(tmp_path, scenario)
