"""External records survive restarts, and an outdated or damaged journal revives nothing."""

import asyncio
import errno
import shutil
from functools import partial
from pathlib import Path
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from svcmesh.catalog.external import storage
from svcmesh.errors import StorageError
from tests.svcmesh.catalog.datacenter import SYNC_S, TOMBSTONE_S, Datacenter, simulate
from tests.svcmesh.catalog.external.journals import (
    DAMAGE,
    EXPIRED_S,
    JOURNAL_OF_1_2_0,
    NODE,
    WEB,
    check_statuses,
    lose_withdrawals,
)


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


@pytest.mark.parametrize("inline_max", [0, 100], ids=["in the background", "at once"])
def test_new_client_gets_the_records_of_a_restarted_one(tmp_path, monkeypatch, inline_max) -> None:
    monkeypatch.setattr(storage, "INLINE_ROWS_MAX", inline_max)

    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", "c1")
        dc.running["s"].put_external("db1", NODE)
        await dc.set("s", "web")
        await asyncio.sleep(1)
        await dc.stop()
        assert bool(dc.start("c1").view.node("db1")) is bool(inline_max)
        await dc.boot("c2")
        dc.assert_everywhere(web=1)
        assert dc.running["c2"].view.node("db1") is not None

    simulate(tmp_path, scenario)


def test_agent_is_not_ready_before_it_has_restored_its_records(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(storage, "INLINE_ROWS_MAX", 0)
    monkeypatch.setattr(storage, "run_sliced", lambda _: asyncio.sleep(1000))

    async def scenario(dc: Datacenter) -> None:
        dc.start("c")
        await dc.set("c", "web")
        await dc.stop()
        await dc.boot("c")
        assert not dc.running["c"].is_ready
        dc.running["c"].expect_no_peers()
        assert dc.running["c"].is_ready
        dc.assert_everywhere(web=1)
        await dc.stop()
        dc.start("c", has_peers=False)
        dc.assert_everywhere(web=1)

    simulate(tmp_path, scenario)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("other", ["s", "c2"])
def test_deleted_policy_does_not_return_from_a_client_that_outlasted_the_tombstone(
    tmp_path: Path, other: str, seed: int
) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot(other, "c1")
        for name in "web", "web", "db":
            await dc.set(other, name)
        await asyncio.sleep(1)
        await dc.stop("c1")
        await dc.delete(other, "web")
        await asyncio.sleep(EXPIRED_S)
        assert dc.running[other].replica.external.stamp(WEB) is None
        await dc.stop()
        changed = []
        catalog = dc.start(other)
        # An agent that holds its journal has recovered it before a waiting request resumes.
        watch = partial(catalog.view.routing.listen, changed.append)
        catalog.readiness.when_ready(partial(asyncio.get_running_loop().call_soon, watch))
        await dc.boot("c1")
        dc.assert_everywhere(db=1)
        assert not changed

    simulate(tmp_path, scenario, seed)


@pytest.mark.parametrize(("off_s", "expected"), [(TOMBSTONE_S / 2, {"web": 2}), (EXPIRED_S, {})])
def test_write_that_reached_no_peer_is_dropped_if_a_deletion_was_missed(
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
    assert caplog.text.count("dropped 1 external records") == (0 if expected else 1)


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
        dc.start("c").servers = SimpleNamespace(wait=lambda: asyncio.sleep(0, has_peers))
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


def test_change_on_a_full_disk_takes_effect_but_is_not_acknowledged(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", "c")
        full = OSError(errno.ENOSPC, "No space left on device")
        with patch("svcmesh.lib.disk.journal.replace_file", side_effect=full):
            with pytest.raises(StorageError, match=r"in effect.*external\.journal: No space"):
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
        asyncio.get_running_loop().skip(EXPIRED_S - SYNC_S)
        await asyncio.sleep(SYNC_S)
        assert not any(one.replica.external.has_tombstones for one in dc.running.values())

    simulate(tmp_path, scenario, seed)


@pytest.mark.parametrize("writer", ["c", "s2"])
@pytest.mark.parametrize("has_deleted", [False, True])
def test_old_unshared_update_is_kept_unless_a_deletion_was_missed(tmp_path, writer, has_deleted):
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", writer)
        await dc.set("s", "web", 1)
        await dc.set("s", "gone")
        await asyncio.sleep(SYNC_S)
        dc.cut_off.add(writer)
        await dc.set(writer, "web", 2)
        await dc.delete(writer, "gone")
        if has_deleted:
            await dc.delete("s", "other")
        # The writer purges its own tombstone too.
        await asyncio.sleep(EXPIRED_S)
        await dc.set(writer, "recent")
        for _ in range(2):
            await dc.stop(writer)
            await dc.boot(writer)
        dc.cut_off.clear()
        await asyncio.sleep(SYNC_S)
        dc.assert_everywhere(web=1 if has_deleted else 2, recent=1)
        assert bool(dc.running[writer].failures()) is has_deleted

    simulate(tmp_path, scenario)
    assert not [*tmp_path.glob("*/*.held")]


@pytest.mark.parametrize(("off_s", "at_start"), [(0, {"db": 1, "web": 2}), (EXPIRED_S, {})])
def test_policies_that_a_client_of_1_2_0_saved_are_kept(tmp_path, off_s, at_start) -> None:
    (tmp_path / "c").mkdir()
    (tmp_path / "c" / "routing-dc1.journal").write_bytes(JOURNAL_OF_1_2_0)

    async def scenario(dc: Datacenter) -> None:
        await asyncio.sleep(off_s)
        dc.start("c")
        assert dc.policies("c") == at_start
        await dc.boot("c2")
        await dc.set("c", "new")
        await dc.stop()
        await dc.boot("c")
        dc.assert_everywhere(db=1, web=2, new=1)

    simulate(tmp_path, scenario)


def test_records_from_before_a_downgrade_return_unless_they_were_deleted(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s2", "c2")
        await dc.set("s2", "deleted")
        await asyncio.sleep(SYNC_S)
        dc.cut_off.add("s2")
        await dc.delete("c2", "deleted")
        await dc.set("s2", "kept")
        await dc.stop()
        dc.cut_off.clear()
        path = tmp_path / "s2" / "external.journal"
        header, _, batches = path.read_bytes().partition(b"\n")
        # 1.2.0 logs an error for an unknown header, and keeps the values that it cannot read.
        assert not JOURNAL_OF_1_2_0.startswith(header)
        path.write_bytes(JOURNAL_OF_1_2_0 + batches)
        # This write replaces the journal before the catalog is complete.
        await dc.boot("s2")
        await dc.set("s2", "new")
        await dc.stop()
        await dc.boot("s2", "c2")
        dc.assert_everywhere(db=1, web=2, kept=1, new=1)

    simulate(tmp_path, scenario)
    assert not [*tmp_path.glob("*/*.held")]


@pytest.mark.parametrize("damage", DAMAGE)
def test_damaged_journal_is_replaced_by_the_copy_of_a_peer(tmp_path: Path, damage: str) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", "c")
        await lose_withdrawals(dc, damage)
        await dc.stop()
        await dc.boot("s")
        server = dc.running["s"]
        assert (server.view.node("db1"), server.readiness.doubt.name) == (None, "PARTIAL")
        await dc.boot("c")
        dc.assert_everywhere(web=1)
        assert (check_statuses(server), [*server.view.queries]) == ({"alive": "critical"}, [])

    simulate(tmp_path, scenario)


@pytest.mark.parametrize("damage", DAMAGE)
def test_nodes_that_only_a_damaged_journal_has_are_critical(tmp_path: Path, damage: str) -> None:
    async def scenario(dc: Datacenter) -> None:
        dc.start("s", has_peers=False)
        await lose_withdrawals(dc, damage)
        assert "was damaged" in dc.start("s").failures()["external.journal"]
        for _ in range(2):
            await asyncio.sleep(1)
            await dc.stop()
            server = dc.start("s", has_peers=False)
            assert check_statuses(server) == {"damaged-journal": "critical"}
            assert (dc.policies("s"), [*server.view.queries]) == ({"web": 1}, [])
        assert not server.failures()

    simulate(tmp_path, scenario)


def test_missing_journal_of_a_server_is_logged(tmp_path: Path, caplog) -> None:
    async def scenario(dc: Datacenter) -> None:
        for _ in range(2):
            dc.start("s")
            await dc.stop()
        assert "is missing" not in caplog.text
        (tmp_path / "s" / "external.journal").unlink()
        dc.start("s")
        assert "external.journal is missing" in caplog.text

    simulate(tmp_path, scenario)


def test_client_batches_the_writes_of_a_busy_peer(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", "c")
        for version in range(1, 61):
            await dc.set("s", "web", version)
            await asyncio.sleep(0.1)

    simulate(tmp_path, scenario)
    assert 10 < (tmp_path / "c" / "external.journal").read_bytes().count(b"\n") < 20


def test_recovered_journal_still_shows_what_was_deleted(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("c1", "c2")
        await dc.set("c2", "web")
        await asyncio.sleep(SYNC_S)
        await dc.stop("c2")
        await dc.delete("c1", "web")
        await asyncio.sleep(EXPIRED_S)
        await dc.stop()
        await dc.boot("c1", "c3")
        await dc.boot("c2")
        dc.assert_everywhere()

    simulate(tmp_path, scenario)


def test_damaged_journal_does_not_revive_a_record_whose_tombstone_is_gone(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("s", "c")
        await lose_withdrawals(dc, "truncated")
        await dc.delete("c", "web")
        dc.running["c"].replica.external.forget_deletes(before=float("inf"))
        await dc.boot("s")
        dc.assert_everywhere()

    simulate(tmp_path, scenario)


def test_write_counts_as_shared_if_a_peer_gets_it_much_later(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("c")
        await dc.set("c", "web")
        await asyncio.sleep(SYNC_S)
        await dc.boot("c2")
        await dc.stop()
        await asyncio.sleep(EXPIRED_S)
        dc.start("c")
        dc.assert_everywhere(web=1)

    simulate(tmp_path, scenario)


def test_held_journal_is_kept_until_its_records_are_on_disk(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        dc.start("s", has_peers=False)
        await lose_withdrawals(dc, "truncated")
        full = OSError(errno.ENOSPC, "No space left on device")
        with patch("svcmesh.lib.disk.journal.replace_file", side_effect=full):
            dc.start("s", has_peers=False)
            await asyncio.sleep(SYNC_S)
            await dc.stop()
        dc.start("s", has_peers=False)
        assert dc.policies("s") == {"web": 1}

    simulate(tmp_path, scenario)


def test_write_is_not_shared_while_a_peer_compares_catalogs_but_lacks_it(tmp_path: Path) -> None:
    async def scenario(dc: Datacenter) -> None:
        await dc.boot("c", "c2")
        receive = dc.running["c2"].receive
        dc.running["c2"].receive = lambda data, source: b"web" in data or receive(data, source)
        await dc.set("c", "web")
        await asyncio.sleep(SYNC_S)
        assert dc.policies("c2") == {}
        await dc.stop()
        await asyncio.sleep(EXPIRED_S)
        dc.start("c")
        assert dc.policies("c") == {}

    simulate(tmp_path, scenario)
