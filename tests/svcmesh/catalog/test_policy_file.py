"""Writes and deletions of routing policies survive restarts of client agents, without servers."""

import asyncio
import errno
import shutil
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from svcmesh.catalog.records import Kind, NodeRecord
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.errors import StorageError
from tests.svcmesh.catalog.datacenter import SYNC_S, TOMBSTONE_S, Datacenter, simulate

WEB = RecordKey("", Kind.ROUTING, "web")
NODE = NodeRecord("db1", "192.0.2.9", "dc1")
EXPIRED_S = TOMBSTONE_S + 30


def test_acknowledged_changes_are_on_disk_and_replicate_after_a_crash(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", "c")
        await dc.set("s", "old")
        await asyncio.sleep(1)
        await dc.stop("s")
        await dc.delete("c", "old")
        await dc.set("c", "web", 1)
        await dc.set("c", "web", 2)
        stamp = dc.running["c"].replica.external.stamp(WEB)
        # The copy has only what was written before the acknowledgment.
        shutil.copytree(tmp_path / "c", tmp_path / "crashed")
        await dc.stop("c")
        shutil.rmtree(tmp_path / "c")
        (tmp_path / "crashed").rename(tmp_path / "c")
        await dc.boot("c", "s")
        dc.assert_everywhere(web=2)
        assert dc.running["s"].replica.external.stamp(WEB) == stamp

    simulate(tmp_path, scenario)


@pytest.mark.parametrize("is_writer_older", [False, True])
def test_new_client_gets_the_policies_of_a_restarted_one(
    tmp_path: Path, is_writer_older: bool
) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", "c1")
        dc.running["s"].put_external("db1", NODE)
        # Agents of 1.1.0 write policies into the log of their other external records.
        with patch("svcmesh.catalog.replica.publishing.is_policy", lambda _: not is_writer_older):
            await dc.set("s", "web")
            await dc.set("s", "db")
        await asyncio.sleep(1)
        await dc.stop()
        await dc.boot("c1", "c2")
        dc.assert_everywhere(web=1, db=1)
        assert dc.running["c1"].view.node("db1") is None
        await dc.stop("c1")
        await dc.boot("s")
        dc.assert_everywhere(web=1, db=1)
        assert dc.running["c2"].view.node("db1") is not None

    simulate(tmp_path, scenario)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("other", "is_writer_older"), [("s", False), ("s", True), ("c2", False)])
def test_deleted_policy_does_not_return_from_a_client_that_outlasted_the_tombstone(
    tmp_path: Path, other: str, is_writer_older: bool, seed: int
) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot(other, "c1")
        with patch("svcmesh.catalog.replica.publishing.is_policy", lambda _: not is_writer_older):
            for name in "web", "web", "db":
                await dc.set(other, name)
        await asyncio.sleep(1)
        await dc.stop("c1")
        await dc.delete(other, "web")
        await asyncio.sleep(EXPIRED_S)
        assert dc.running[other].replica.external.stamp(WEB) is None
        await dc.stop()
        changed = []
        dc.start(other).view.routing.listen(changed.append)
        await dc.boot("c1")
        dc.assert_everywhere(db=1)
        assert not changed

    simulate(tmp_path, scenario, seed)


@pytest.mark.parametrize(("off_s", "expected"), [(TOMBSTONE_S / 2, {"web": 2}), (EXPIRED_S, {})])
def test_write_that_reached_no_peer_is_dropped_after_the_lifetime_of_tombstones(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, off_s: float, expected: dict[str, int]
) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", "c")
        await dc.set("c", "db")
        await dc.set("c", "gone")
        await asyncio.sleep(SYNC_S)
        dc.cut_off.add("c")
        await dc.delete("s", "web")
        await asyncio.sleep(1)
        await dc.set("c", "web", 2)
        await dc.delete("c", "gone")
        await dc.stop("c")
        await asyncio.sleep(off_s)
        dc.cut_off.clear()
        for _ in range(2):
            await dc.boot("c")
            dc.assert_everywhere(db=1, **expected)
            await dc.set("c", "db")
            await asyncio.sleep(SYNC_S)
            await dc.stop("c")

    simulate(tmp_path, scenario)
    assert caplog.text.count("dropped a write of routing policy") == (0 if expected else 1)


def test_dropped_write_stays_in_effect_if_a_peer_has_it_after_all(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", "c")
        await dc.set("c", "web")
        await asyncio.sleep(0.06)
        await dc.stop("c")
        await asyncio.sleep(EXPIRED_S)
        dc.start("c")
        assert dc.policies("c") == {}
        await dc.stop("c")
        await dc.boot("c")
        dc.assert_everywhere(web=1)
        # A full transfer would mean that the client had claimed the policy to be deleted.
        assert not any(one.replica.metrics["external_rebuilds"] for one in dc.running.values())

    simulate(tmp_path, scenario)


@pytest.mark.parametrize("reason", ["a server confirmed it", "there are no peers"])
def test_old_write_is_kept(tmp_path: Path, reason: str) -> None:
    async def scenario(dc: Datacenter) -> None:
        has_peers = reason == "a server confirmed it"
        dc.start("c").wait_for_servers = lambda: asyncio.sleep(0, has_peers)
        await dc.set("c", "web")
        await dc.stop()
        await asyncio.sleep(EXPIRED_S)
        dc.start("c", has_peers=has_peers)
        assert dc.policies("c") == {"web": 1}

    simulate(tmp_path, scenario)


def test_write_is_kept_if_it_reached_a_peer_only_after_a_restart(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        dc.start("c")
        for name in "web", "db":
            await dc.set("c", name)
        await dc.stop()
        dc.cut_off.add("c3")
        await dc.boot("c", "c2", "c3")
        await dc.stop()
        await asyncio.sleep(EXPIRED_S)
        for name in "c", "c2":
            dc.start(name)
            assert dc.policies(name) == {"web": 1, "db": 1}

    simulate(tmp_path, scenario)


def test_client_does_not_bring_policies_into_another_datacenter(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        dc.start("c")
        await dc.set("c", "web")
        await dc.stop()
        dc.start("c", datacenter="dc2")
        assert dc.policies("c") == {}

    simulate(tmp_path, scenario)


def test_client_writes_nothing_to_disk_for_other_external_records(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", "c")
        dc.running["c"].put_external("db1", NODE)
        dc.running["s"].delete_external("db2", Kind.NODE, "")
        assert await dc.running["c"].saved() is False
        await asyncio.sleep(EXPIRED_S)

    simulate(tmp_path, scenario)
    assert not [*(tmp_path / "c").glob("routing*")]


def test_change_on_a_full_disk_takes_effect_but_is_not_acknowledged(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", "c")
        full = OSError(errno.ENOSPC, "No space left on device")
        with patch("svcmesh.lib.disk.journal.write_all", side_effect=full):
            with pytest.raises(StorageError, match=r"cannot write routing-dc1\.journal: No space"):
                await dc.set("c", "web")
            await asyncio.sleep(1)
            dc.assert_everywhere(web=1)
        await dc.stop()
        dc.start("c")
        assert dc.policies("c") == {"web": 1}

    simulate(tmp_path, scenario)


@pytest.mark.parametrize("seed", range(6))
def test_last_acknowledged_change_wins_after_random_restarts(tmp_path: Path, seed: int) -> None:
    async def scenario(dc: Datacenter) -> None:
        rng, expected, agents = Random(seed), {}, ["c1", "c2", "c3", "s"][: 3 + seed % 2]
        for version in range(1, 41):
            agent, name = rng.choice(agents), rng.choice("abc")
            if agent not in dc.running:
                dc.start(agent)
            elif rng.random() < 0.4:
                await dc.stop(agent)
            elif rng.random() < 0.4:
                await dc.delete(agent, name)
                expected.pop(name, None)
            else:
                await dc.set(agent, name, version)
                expected[name] = version
            dc.cut_off = set(rng.sample(agents, rng.randrange(3)))
            await asyncio.sleep(rng.uniform(0.01, 2))
        dc.cut_off = set()
        await dc.stop()
        await dc.boot(*agents)
        dc.assert_everywhere(**expected)
        # No log has a gap, which would keep its tombstones forever.
        await asyncio.sleep(EXPIRED_S)
        assert not any(one.replica.external.has_tombstones for one in dc.running.values())

    simulate(tmp_path, scenario, seed)
