"""Which journals are held at startup, and which of their records return."""

import asyncio
import errno
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from svcmesh.catalog.external.recovery import Recovery, salvage
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import Kind, NodeRecord
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.catalog.replica.external.hlc import COUNTER_BITS
from svcmesh.catalog.replica.external.journal_format import (
    Replay,
    Row,
    Transaction,
    replay_untrusted,
)
from svcmesh.errors import StorageError
from svcmesh.lib.disk.journal import Journal
from svcmesh.routing.definition import parse_policy
from tests.svcmesh.catalog.datacenter import SYNC_S, simulate
from tests.svcmesh.catalog.external.journals import (
    EXPIRED_S,
    JOURNAL,
    JOURNAL_OF_1_2_0,
    NODE,
    WEB,
    check_statuses,
    cut_last_write,
    lose_withdrawals,
)
from tests.svcmesh.catalog.replica.external.stores import Agent, entry, key
from tests.svcmesh.lib.disk.faults import Disk, failing, failing_stat
from tests.svcmesh.queries.records import query_record

FULL = OSError(errno.ENOSPC, "No space left on device")


async def is_held_after_a_long_stop(dc, name):
    await dc.stop()
    await asyncio.sleep(EXPIRED_S)
    dc.start(name)
    return not dc.policies(name)


def test_confirmation_of_an_earlier_write_does_not_share_a_later_one(tmp_path):
    async def scenario(dc):
        catalog = dc.start("c")

        async def confirm_after_another_write():
            catalog.put_external("", parse_policy("later", {}))
            return True

        catalog.servers = SimpleNamespace(wait=confirm_after_another_write)
        await dc.set("c", "web")
        assert await is_held_after_a_long_stop(dc, "c")

    simulate(tmp_path, scenario)


def test_agreement_before_a_write_does_not_share_it(tmp_path):
    async def scenario(dc):
        await dc.boot("c", "c2")
        dc.cut_off.add("c")
        await dc.set("c", "web")
        await asyncio.sleep(SYNC_S)
        assert await is_held_after_a_long_stop(dc, "c")

    simulate(tmp_path, scenario)


def test_recovered_write_is_unshared_until_a_peer_has_it(tmp_path):
    async def scenario(dc):
        dc.start("c")
        await dc.set("c", "web")
        assert await is_held_after_a_long_stop(dc, "c")
        dc.running["c"].expect_no_peers()
        await asyncio.sleep(SYNC_S)
        assert dc.policies("c") == {"web": 1}
        assert await is_held_after_a_long_stop(dc, "c")

    simulate(tmp_path, scenario)


def test_only_server_never_holds_an_intact_journal(tmp_path):
    async def scenario(dc):
        dc.start("s")
        await dc.set("s", "web")
        assert not await is_held_after_a_long_stop(dc, "s")

    simulate(tmp_path, scenario)


def test_stop_with_unsaved_records_is_not_recorded_as_clean(tmp_path):
    async def scenario(dc):
        catalog = dc.start("s", has_peers=False)
        await dc.set("s", "web")
        with patch("svcmesh.lib.disk.journal.Journal.commit", side_effect=FULL):
            catalog.put_external("db1", NODE)
            await dc.stop()

    simulate(tmp_path, scenario)
    assert not (tmp_path / "s" / "external.checksum").exists()


def test_overwritten_line_is_damage_after_a_crash_too(tmp_path):
    async def scenario(dc):
        dc.start("s", has_peers=False)
        await dc.set("s", "web")
        await dc.set("s", "db")
        await dc.stop()
        (tmp_path / "s" / "external.checksum").unlink()
        path = tmp_path / "s" / JOURNAL
        lines = [*path.read_bytes().splitlines(keepends=True), b"00000000 unrelated x\n"]
        path.write_bytes(b"".join([lines[0], lines[-1], *lines[1:-1]]))
        assert "was damaged" in dc.start("s", has_peers=False).failures()[JOURNAL]

    simulate(tmp_path, scenario)


def test_held_journal_is_not_compared_with_the_checksum_of_the_current_one(tmp_path):
    async def scenario(dc):
        dc.start("c").put_external("db1", NODE)
        await dc.set("c", "web")
        assert await is_held_after_a_long_stop(dc, "c")
        await dc.set("c", "other")
        await dc.stop()
        catalog = dc.start("c", has_peers=False)
        assert (check_statuses(catalog), catalog.failures()) == ({}, {})

    simulate(tmp_path, scenario)


@pytest.mark.parametrize(
    ("name", "datacenter", "is_kept"), [("s", "dc2", True), ("c", "DC1", True), ("c", "dc2", False)]
)
def test_only_a_client_in_another_datacenter_ignores_its_records(
    tmp_path, name, datacenter, is_kept
):
    async def scenario(dc):
        dc.start(name)
        await dc.set(name, "web")
        await dc.stop()
        dc.start(name, datacenter=datacenter)
        assert bool(dc.policies(name)) is is_kept

    simulate(tmp_path, scenario)


def test_policy_file_of_an_earlier_release_does_not_replace_the_journal(tmp_path):
    async def scenario(dc):
        dc.start("c")
        await dc.set("c", "current")
        await dc.stop()
        (tmp_path / "c" / "routing-dc1.journal").write_bytes(JOURNAL_OF_1_2_0)
        dc.start("c", has_peers=False)
        assert dc.policies("c") == {"current": 1, "db": 1, "web": 2}

    simulate(tmp_path, scenario)


@pytest.mark.parametrize(
    ("is_damaged", "token", "is_kept"),
    [(False, "secret", True), (True, "", True), (True, "secret", False)],
)
def test_held_query_is_dropped_only_if_it_has_a_token_and_may_have_been_deleted(
    tmp_path, is_damaged, token, is_kept
):
    async def scenario(dc):
        dc.start("c").put_external("", replace(query_record("q"), token=token))
        await dc.set("c", "web")
        await dc.set("c", "last")
        await dc.stop()
        if is_damaged:
            cut_last_write(tmp_path / "c")
        await asyncio.sleep(EXPIRED_S)
        catalog = dc.start("c")
        catalog.expect_no_peers()
        assert (len([*catalog.view.queries]), "web" in dc.policies("c")) == (is_kept, True)

    simulate(tmp_path, scenario)


def test_deletion_that_the_held_journal_had_seen_does_not_drop_its_records(tmp_path):
    async def scenario(dc):
        await dc.boot("s", "c")
        await dc.set("s", "gone")
        await dc.delete("s", "gone")
        await asyncio.sleep(SYNC_S)
        dc.cut_off.add("c")
        await dc.set("c", "web")
        await dc.stop("c")
        await asyncio.sleep(EXPIRED_S)
        dc.cut_off.clear()
        await dc.boot("c")
        dc.assert_everywhere(web=1)

    simulate(tmp_path, scenario)


def test_damaged_journal_marks_only_nodes_that_it_adds_and_keeps_its_deletions(tmp_path):
    async def scenario(dc):
        await dc.boot("s", "c")
        dc.running["s"].put_external("old", NodeRecord("old", "192.0.2.1", "dc1"))
        await asyncio.sleep(SYNC_S)
        dc.cut_off.add("c")
        client = dc.running["c"]
        client.delete_external("old", Kind.NODE, "")
        client.put_all_external([(name, replace(NODE, name=name)) for name in ("db1", "db2")])
        await dc.set("c", "web")
        await dc.set("c", "lost")
        await dc.stop("c")
        cut_last_write(tmp_path / "c")
        await asyncio.sleep(1)
        dc.running["s"].put_external("db2", replace(NODE, name="db2"))
        dc.cut_off.clear()
        await dc.boot("c")
        stored = {(key.node, key.id) for key, _ in dc.running["s"].external_records()}
        assert stored == {("", "web"), ("db1", ""), ("db1", "damaged-journal"), ("db2", "")}

    simulate(tmp_path, scenario)


def test_records_that_do_not_fit_stay_in_the_held_journal_and_are_reported(tmp_path):
    async def scenario(dc):
        dc.start("s", has_peers=False)
        await lose_withdrawals(dc, "truncated")
        full = CatalogFullError(1)
        with patch("svcmesh.catalog.replica.replica.Replica.write_external_at", side_effect=full):
            assert "cannot recover all" in dc.start("s", has_peers=False).failures()[JOURNAL]
        await dc.stop()
        dc.start("s", has_peers=False)
        assert dc.policies("s") == {"web": 1}

    simulate(tmp_path, scenario)


def test_unreadable_journal_prevents_the_start_and_is_named(tmp_path):
    (tmp_path / "s" / JOURNAL).mkdir(parents=True)
    recovery = Recovery(tmp_path / "s", node_id="s", datacenter="dc1", is_server=True)
    with pytest.raises(StorageError, match=f"cannot read .*{JOURNAL}"):
        recovery.open(epoch=1, expired_ms=0, is_expected=True)


def test_journal_that_cannot_be_examined_is_not_replaced(tmp_path):
    (path := tmp_path / JOURNAL).write_bytes(JOURNAL_OF_1_2_0)
    recovery = Recovery(tmp_path, node_id="s", datacenter="dc1", is_server=True)
    with failing_stat(path), pytest.raises(StorageError, match=f"cannot read .*{JOURNAL}"):
        recovery.open(epoch=1, expired_ms=0, is_expected=True)
    assert path.read_bytes() == JOURNAL_OF_1_2_0


def test_start_durably_removes_the_checksum_before_the_journal_changes(tmp_path):
    (tmp_path / "external.checksum").write_bytes(b"1")
    recovery = Recovery(tmp_path, node_id="s", datacenter="dc1", is_server=True)
    with failing(Disk(0, OSError)) as disk:
        recovery.open(epoch=1, expired_ms=0, is_expected=False)
    assert disk.calls[:3] == ["unlink", "open", "fsync"]


def test_second_damage_marks_a_node_again_after_the_operator_removed_the_check(tmp_path):
    async def scenario(dc):
        dc.start("s", has_peers=False)
        await lose_withdrawals(dc, "truncated")
        server = dc.start("s", has_peers=False)
        await asyncio.sleep(1)
        server.delete_external("db1", Kind.CHECK, "damaged-journal")
        await dc.set("s", "kept")
        await dc.set("s", "lost")
        await dc.stop()
        cut_last_write(tmp_path / "s")
        assert check_statuses(dc.start("s", has_peers=False)) == {"damaged-journal": "critical"}

    simulate(tmp_path, scenario)


def test_journal_of_an_earlier_release_is_not_compared_with_a_stale_checksum(tmp_path):
    async def scenario(dc):
        dc.start("s", has_peers=False)
        await dc.set("s", "current")
        await dc.stop()
        (tmp_path / "s" / JOURNAL).write_bytes(JOURNAL_OF_1_2_0)
        assert dc.start("s", has_peers=False).failures() == {}

    simulate(tmp_path, scenario)


@pytest.mark.parametrize(
    ("name", "shared", "is_held"),
    [("c", None, True), ("c", 2**62, False), ("c2", None, False), ("s", None, False)],
)
def test_policy_file_of_an_earlier_release_is_held_only_for_an_own_unshared_write(
    tmp_path, name, shared, is_held
):
    (tmp_path / name).mkdir()
    path = tmp_path / name / "routing-dc1.journal"
    path.write_bytes(JOURNAL_OF_1_2_0)
    if shared:
        journal = Journal(path)
        journal.load()
        journal.commit({"shared": b"%d" % shared})
    node_id = "c" if name == "s" else name
    recovery = Recovery(path.parent, node_id=node_id, datacenter="dc1", is_server=name == "s")
    recovery.open(epoch=1, expired_ms=2**50, is_expected=True)
    assert bool(recovery.held) is is_held


def test_damage_check_is_dated_just_after_the_recovered_writes(tmp_path):
    async def scenario(dc):
        dc.start("s", has_peers=False)
        await lose_withdrawals(dc, "truncated")
        stamp = dc.start("s", has_peers=False).replica.external.stamp
        assert stamp(RecordKey("db1", Kind.CHECK, "damaged-journal")).clock == stamp(WEB).clock + 1

    simulate(tmp_path, scenario)


def restart_with(dc, name, **fields):
    """Start an agent whose `LocalNode` has these further fields."""
    with patch("tests.svcmesh.catalog.datacenter.LocalNode", partial(LocalNode, **fields)):
        return dc.start(name, has_peers=False)


def test_client_that_remembers_peers_holds_its_journal_without_join_addresses(tmp_path, caplog):
    async def scenario(dc):
        dc.start("c")
        await dc.set("c", "web")
        await dc.stop()
        await asyncio.sleep(EXPIRED_S)
        restart_with(dc, "c", known=["c2"])

    simulate(tmp_path, scenario)
    assert "is outdated" in caplog.text


@pytest.mark.parametrize(("saved", "expected"), [((), ("selected",)), (("own",), ("own",))])
def test_journal_without_a_cluster_id_belongs_to_the_selected_cluster(tmp_path, saved, expected):
    async def scenario(dc):
        dc.start("c").note_cluster(saved, has_servers=bool(saved))
        await dc.set("c", "web")
        await dc.stop()
        assert restart_with(dc, "c", selected_cluster="selected").cluster_ids == expected

    simulate(tmp_path, scenario)


@pytest.mark.parametrize("is_damaged", [False, True])
def test_records_from_before_a_downgrade_are_damaged_if_their_journal_is(tmp_path, is_damaged):
    async def scenario(dc):
        dc.start("s")
        await dc.set("s", "web")

    simulate(tmp_path, scenario)
    path = tmp_path / "s" / JOURNAL
    damage = b"00000000 unrelated x\n" * is_damaged
    path.write_bytes(JOURNAL_OF_1_2_0 + damage + path.read_bytes().partition(b"\n")[2])
    recovery = Recovery(path.parent, node_id="s", datacenter="dc1", is_server=True)
    recovery.open(epoch=2, expired_ms=0, is_expected=True)
    held = [replay for file, replay in recovery.held.items() if "downgrade" in file.name]
    assert [replay.is_damaged for replay in held] == [is_damaged]


def test_oldest_unshared_policy_of_an_earlier_release_decides(tmp_path):
    def two_own_writes(values):
        replay = replay_untrusted(values)
        for at_ms, row in zip((1000, 3000), replay.content.rows.values(), strict=True):
            row.node_id, row.clock = "c/routing", at_ms << COUNTER_BITS
        return replay

    (tmp_path / JOURNAL).write_bytes(JOURNAL_OF_1_2_0)
    recovery = Recovery(tmp_path, node_id="c", datacenter="dc1", is_server=False)
    with patch("svcmesh.catalog.external.recovery.replay_untrusted", two_own_writes):
        recovery.open(epoch=1, expired_ms=2000, is_expected=True)
    assert recovery.held


@pytest.mark.parametrize(
    ("shared", "clocks", "is_held"),
    [
        ({"shared": b"%d" % (5 << COUNTER_BITS)}, (5 << COUNTER_BITS, 1), False),
        # These are the timestamps of policies that were imported from a file of 1.1.0.
        ({}, (5 << COUNTER_BITS, 1), True),
        ({}, (5 << COUNTER_BITS, 2), True),
    ],
)
def test_shared_and_imported_policies_of_an_earlier_release_do_not_count_as_unshared(
    tmp_path, shared, clocks, is_held
):
    rows = {key(f"{one}"): Row("", "r", "id", "c/routing", 1, 1, one, None) for one in clocks}
    Journal(tmp_path / JOURNAL).replace(shared)
    recovery, replay = recovery_of(tmp_path), Replay(Transaction(rows), is_old_format=True)
    with patch("svcmesh.catalog.external.recovery.replay_untrusted", return_value=replay):
        recovery.open(epoch=1, expired_ms=2000, is_expected=True)
    assert bool(recovery.held) is is_held


def recovery_of(directory, *, is_server=False):
    return Recovery(directory, node_id="c", datacenter="dc1", is_server=is_server)


@pytest.mark.parametrize(("unshared_ms", "is_held"), [(0, False), (999, True), (1000, False)])
def test_journal_is_held_only_for_an_unshared_write_that_is_older_than_the_tombstones(
    tmp_path, unshared_ms, is_held
):
    agent = Agent("c")
    agent.write(x=1)
    Journal(tmp_path / JOURNAL).replace(
        replace(agent.saved(), unshared_ms=unshared_ms).pack(after=0)
    )
    recovery = recovery_of(tmp_path)
    journal, replay = recovery.open(epoch=1, expired_ms=1000, is_expected=True)
    assert (bool(recovery.held), not journal.values, not replay.content) == (is_held,) * 3
    assert ([*tmp_path.glob("*.held")], recovery.losses) == ([*recovery.held], [])
    assert (tmp_path / JOURNAL).exists()


@pytest.mark.parametrize(
    ("seen_through", "written_ms", "output", "is_dropped"),
    [
        (0, 999, 1, True),
        (1, 999, 1, True),
        (2, 999, 1, False),
        (0, 1000, 1, False),
        (0, 999, None, False),
    ],
)
def test_held_record_is_dropped_if_it_is_old_and_any_purged_deletion_was_missed(
    tmp_path, seen_through, written_ms, output, is_dropped
):
    held, agent, recovery = Agent("c"), Agent("a"), recovery_of(tmp_path)
    agent.receive("other", through=1)
    agent.receive("z", entry("gone", 2, None))
    agent.purge()
    if seen_through:
        held.receive("z", through=seen_through)
    held.wall_ms = written_ms
    held.write(x=output)
    dropped = recovery.unsafe_keys(Replay(held.saved()), agent.store, expired_ms=1000)
    assert (dropped, len(recovery.losses)) == (({key("x")}, 1) if is_dropped else (set(), 0))


def test_salvage_writes_only_what_the_catalog_has_neither_seen_nor_replaced():
    held, agent = Agent("c"), Agent("a")
    names = ["seen", "replaced", "same", "newer", "ignored"]
    held.receive("z", *(entry(id_, seq, clock=5) for seq, id_ in enumerate(names, 1)))
    held.receive("z", entry("deleted", 6, None, clock=7))
    saved = held.saved()
    saved.rows["db", "later", "x"] = Row("db", "later", "x", "z", 1, 7, 5, b"of a later release")
    agent.receive("z", through=1)
    agent.receive("y", entry("replaced", 1, clock=6), entry("same", 2, clock=5), entry("newer", 3))
    writes = salvage(saved, agent.store, ignored={key("ignored")})
    assert [(one.key.id, bool(one.body), one.clock) for one in writes] == [
        ("damaged-journal", True, 8),
        ("newer", True, 5),
        ("deleted", False, 7),
    ]


def test_full_disk_does_not_prevent_a_start_after_a_downgrade_but_is_reported(tmp_path):
    agent, path = Agent("c"), tmp_path / JOURNAL
    agent.write(x=1)
    Journal(path).replace(agent.saved().pack(after=0))
    path.write_bytes(JOURNAL_OF_1_2_0 + path.read_bytes().partition(b"\n")[2])
    recovery = recovery_of(tmp_path, is_server=True)
    with patch("svcmesh.lib.disk.journal.replace_file", side_effect=FULL):
        recovery.open(epoch=1, expired_ms=0, is_expected=True)
    assert [[*replay.content.rows] for replay in recovery.held.values()] == [[key("x")]]
    assert "No space left" in recovery.losses[0]
