"""A saved file eventually has the latest content, despite failed writes."""

import asyncio
import logging
import threading
from types import SimpleNamespace

import pytest

from svcmesh.agent.membership.persistent_state import OwnState
from svcmesh.catalog.records import HealthStatus
from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.config import load_config
from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import RETRY_S, GroupCommitter
from svcmesh.services import last_states
from svcmesh.services.persistence import load_persisted
from tests.support.builders import new_peer_discovery
from tests.support.patience import until
from tests.support.virtual import run
from tests.svcmesh.lib.disk.faults import FullDisk
from tests.svcmesh.services.world import Published, local_state, ttl


@pytest.mark.parametrize("latest", [b"2", None])
def test_failed_write_is_retried_unless_newer_content_replaces_it(
    latest: bytes | None,
) -> None:
    async def main() -> None:
        disk = FullDisk(DataDir(None))
        await asyncio.wait([disk.save({"one": b"1"})])
        await asyncio.wait([disk.save({"other": b"1"})])
        await asyncio.sleep(3 * RETRY_S)
        disk.is_full = False
        await asyncio.wait([disk.save({"one": latest})])
        assert disk.data_dir.load("one", bytes) == latest
        await asyncio.sleep(2 * RETRY_S)
        assert disk.data_dir.load("one", bytes) == latest
        assert disk.data_dir.load("other", bytes) == b"1"

    run(main())


class SmallDisk(DataDir):
    """Records the names that it writes, and rejects a write of more than `free_bytes`."""

    def __init__(self, free_bytes):
        super().__init__(None, journaled=["services/"])
        self.free_bytes, self.written = free_bytes, []
        self.failures = 0

    def commit(self, changes):
        if sum(len(content or b"") for content in changes.values()) > self.free_bytes:
            self.failures += 1
            raise StorageError("No space left on device")
        self.written += changes
        super().commit(changes)


def test_lasting_failure_and_the_recovery_are_each_logged_once(caplog):
    async def main():
        disk = GroupCommitter(SmallDisk(0))
        for name in ("one", "other", "services/web"):
            disk.save({name: b"1"})
            await asyncio.sleep(3 * RETRY_S)
        disk.data_dir.free_bytes = 10
        await asyncio.sleep(3 * RETRY_S)

    caplog.set_level(logging.INFO)
    run(main())
    assert caplog.messages == [
        "No space left on device; the agent keeps running and will retry",
        "data_dir is writable again: no state was lost",
    ]


def test_file_that_does_not_fit_fails_no_later_write(caplog):
    async def main():
        disk = GroupCommitter(SmallDisk(10))
        with pytest.raises(StorageError, match="in effect but was not saved"):
            await disk.save_for_request({"large": bytes(11), "small": b"1"})
        for _ in range(3):
            await disk.commit({"services/web": b"1"})
            await asyncio.sleep(RETRY_S)
        await disk.close()
        assert {*disk.data_dir.written} == {"small", "services/web"}

    run(main())
    assert caplog.messages[-1] == "data_dir: the last changes to large are lost"


def test_shutdown_retries_what_was_saved_but_not_a_failed_commit():
    async def main():
        disk = GroupCommitter(SmallDisk(0))
        disk.save({"saved": b"1", "services/saved": b"1"})
        with pytest.raises(StorageError):
            await disk.commit({"services/rejected": b"1"})
        disk.data_dir.free_bytes = 10
        await disk.close()
        assert {*disk.data_dir.written} == {"saved", "services/saved"}

    run(main())


def test_unchanged_state_files_are_not_written_again():
    async def main():
        data_dir = SmallDisk(1000)
        own = OwnState(load_config({"dev": True}, []), GroupCommitter(data_dir))
        await own.save()
        data_dir.written.clear()
        own.raise_epoch(own.epoch + 1)
        await own.save()
        await own.save()
        assert data_dir.written == ["epoch"]

    run(main())


async def test_server_addresses_are_written_again_after_a_failure(tmp_path):
    consensus = SimpleNamespace(raft=SimpleNamespace(members=SimpleNamespace(servers=["id"])))
    servers = [KnownServer("id", "s1", ("127.0.0.1", 8300), 0, ServerLiveness.FAILED)]
    discovery = new_peer_discovery(consensus, None, list, directory=tmp_path / "raft")
    await discovery.save_addresses(servers)
    (tmp_path / "raft").mkdir()
    await discovery.save_addresses(servers)
    assert "s1" in (tmp_path / "raft/servers.json").read_text()


def test_check_states_are_postponed_after_the_first_failed_batch(monkeypatch):
    async def main():
        local = local_state(data_dir := SmallDisk(1000), Published())
        for name in "abc":
            await local.register_check(ttl(name))
            await local.report(name, HealthStatus.PASSING, "old")
            await local.report(name, HealthStatus.PASSING, "new")
        data_dir.free_bytes = 0
        await asyncio.sleep(1.5 * last_states.SAVE_PAUSE_S)
        assert data_dir.failures == 1
        data_dir.free_bytes = 1000
        await asyncio.sleep(2 * RETRY_S)
        assert [state.output for state in load_persisted(data_dir).last_states] == ["new"] * 3

    monkeypatch.setattr(last_states, "SAVE_BATCH_SIZE", 1)
    run(main())


async def test_writes_share_one_thread_that_ends_with_the_committer() -> None:
    threads = set()

    class Recording(DataDir):
        def commit(self, changes) -> None:
            threads.add(threading.current_thread())

    disk = GroupCommitter(Recording(None))
    for content in (b"1", b"2", b"3"):
        await disk.commit({"one": content})
    await disk.close()
    (writer,) = threads
    await until(lambda: not writer.is_alive())
