"""Saved external records reach only the cluster that they were saved in, or its successor."""

import asyncio

import pytest

from svcmesh.catalog.external import storage
from tests.support.journals import read_journal_untrusted
from tests.svcmesh.catalog.datacenter import simulate
from tests.svcmesh.catalog.external.journals import EXPIRED_S


async def save(dc, cluster_ids, *policies):
    """Run the client `c` in a cluster, and stop it. Each letter of `cluster_ids` is an ID."""
    dc.start("c").note_cluster(tuple(cluster_ids), has_servers=True)
    for name in policies:
        await dc.set("c", name)
    await dc.stop()


def set_aside(dc):
    files = [dc.root / "c" / name for name in dc.running["c"].warnings()]
    return [key.id for path in files for key in read_journal_untrusted(path, datacenter="dc1")]


@pytest.mark.parametrize("state", ["restored", "being restored", "held"])
@pytest.mark.parametrize(
    ("saved_in", "found", "is_kept"),
    [("a", "a", True), ("a", "ba", True), ("", "b", True), ("a", "b", False)],
)
def test_records_are_set_aside_only_in_an_unrelated_cluster(
    tmp_path, monkeypatch, state, saved_in, found, is_kept
):
    if state == "being restored":
        monkeypatch.setattr(storage, "INLINE_ROWS_MAX", 0)

    async def scenario(dc):
        await save(dc, saved_in, "web")
        await asyncio.sleep(EXPIRED_S * (state == "held"))
        catalog = dc.start("c")
        catalog.note_cluster((), has_servers=False)
        assert catalog.cluster_ids == tuple(saved_in)
        catalog.note_cluster(tuple(found), has_servers=True)
        catalog.expect_no_peers(any_more=True)
        await catalog.flush()
        expected = ({"web": 1}, []) if is_kept else ({}, ["web"])
        assert (dc.policies("c"), set_aside(dc)) == expected
        assert len(catalog.warnings()) == (not is_kept)
        await dc.stop()
        assert dc.start("c").cluster_ids == tuple(found)

    simulate(tmp_path, scenario)


@pytest.mark.parametrize("policies", [[], ["old"]])
def test_records_of_this_run_follow_the_agent_into_any_cluster(tmp_path, policies):
    async def scenario(dc):
        await save(dc, "a", *policies)
        catalog = dc.start("c")
        await dc.set("c", "new")
        for cluster_id in "bc":
            catalog.note_cluster((cluster_id,), has_servers=True)
            await catalog.flush()
        assert (dc.policies("c"), set_aside(dc)) == ({"new": 1}, [*policies, "new"] * len(policies))

    simulate(tmp_path, scenario)


def test_records_stay_if_the_cluster_id_changes_after_they_were_verified(tmp_path):
    async def scenario(dc):
        await save(dc, "a", "web")
        catalog = dc.start("c")
        for cluster_id in "ab":
            catalog.note_cluster((cluster_id,), has_servers=True)
        assert dc.policies("c") == {"web": 1}

    simulate(tmp_path, scenario)


def test_new_cluster_id_is_saved_without_any_other_write(tmp_path):
    async def scenario(dc):
        journal = tmp_path / "c" / "external.journal"
        catalog = dc.start("c")
        before = journal.read_bytes()
        catalog.note_cluster(("a",), has_servers=True)
        await asyncio.sleep(0.001)
        assert journal.read_bytes() != before

    simulate(tmp_path, scenario)


@pytest.mark.parametrize(
    ("saved_in", "reports", "is_shared"),
    [
        ("a", [("", False)], True),
        ("a", [("", True)], False),
        ("a", [("", True), ("a", True)], True),
        ("a", [("b", True)], False),
        ("", [("", True)], True),
    ],
)
def test_records_are_withheld_from_servers_that_may_form_another_cluster(
    tmp_path, saved_in, reports, is_shared
):
    async def scenario(dc):
        await save(dc, saved_in, "web")
        catalog = dc.start("c")
        for cluster_ids, has_servers in reports:
            catalog.note_cluster(tuple(cluster_ids), has_servers=has_servers)
        dc.start("s")
        await asyncio.sleep(3)
        assert bool(dc.policies("s")) is is_shared

    simulate(tmp_path, scenario)


def test_catalog_is_not_ready_and_ignores_its_former_peers_just_after_setting_aside(tmp_path):
    async def scenario(dc):
        await save(dc, "a", "web")
        await dc.boot("c", "c2")
        catalog = dc.running["c"]
        assert catalog.is_ready
        catalog.note_cluster(("b",), has_servers=True)
        await dc.set("c2", "foreign")
        await asyncio.sleep(0.5)
        assert (catalog.is_ready, dc.policies("c")) == (False, {})

    simulate(tmp_path, scenario)
