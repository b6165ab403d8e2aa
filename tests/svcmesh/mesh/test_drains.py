"""Which lanes of a sidecar are drained, and that this survives a restart."""

import asyncio
import time

import pytest

from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.mesh import drains as module
from svcmesh.mesh.drains import FILE, Drains


def only_web(caller: str) -> bool:
    return caller == "web"


def test_lane_is_drained_again_only_for_a_connection_opened_after_the_drain():
    drains = Drains(GroupCommitter(DataDir(None)))
    drains.note_open("db", "web", "lane1", opened_s_utc=1.0)
    drains.note_open("db", "api", "lane2", opened_s_utc=1.0)
    first = drains.drain_denied("db", only_web)
    assert [*first] == ["lane2"]
    drains.note_open("db", "api", "lane2", opened_s_utc=1.0)
    assert drains.drain_denied("db", only_web) == first
    drains.note_open("db", "api", "lane2", opened_s_utc=time.time())
    assert drains.drain_denied("db", only_web) != first


def test_caller_that_is_no_longer_reported_causes_no_drain(monkeypatch: pytest.MonkeyPatch):
    drains = Drains(GroupCommitter(DataDir(None)))
    drains.note_open("db", "api", "lane2", opened_s_utc=1.0)
    monkeypatch.setattr(module, "OPEN_S", -1.0)
    assert drains.drain_denied("db", only_web) == {}


async def test_generations_and_open_connections_survive_a_restart():
    disk = GroupCommitter(DataDir(None))
    before = Drains(disk)
    generations = before.drain("db", "lane1")
    before.note_open("db", "api", "lane2", opened_s_utc=1.0)
    saving = asyncio.create_task(before.run())
    async with asyncio.timeout(30):
        while disk.data_dir.load(FILE, bytes) is None:  # noqa: ASYNC110 -- no event for a write
            await asyncio.sleep(0.01)
    saving.cancel()
    after = Drains(disk)
    assert after.generations("db") == generations
    assert [*after.drain_denied("db", only_web)] == ["lane1", "lane2"]
