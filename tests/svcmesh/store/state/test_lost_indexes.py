"""A recovery skips the indexes that the lost servers may have issued, and keeps a later mesh CA."""

import pytest

from svcmesh.mesh.records import CertificateAuthority, Intention, pack_records
from svcmesh.store.state import reads
from svcmesh.store.state.commands import (
    KvSet,
    MeshChange,
    RestoreBegin,
    RestoreForward,
    RestorePart,
    SkipIndexes,
)
from svcmesh.store.state.lost_indexes import estimate_lost, skipped_count
from svcmesh.store.state.mesh_component import MeshComponent
from tests.svcmesh.store.state.logs import Log, far, restored, run_query


def frozen(log):
    return b"".join(log.store.freeze())


def restore(log, state, *, lost):
    log.do(RestoreBegin("r"))
    log.do(RestorePart("r", state))
    log.do(RestoreForward("r", lost))
    return log


def recovered_in_place():
    log = far(Log())
    log.do(SkipIndexes(500))
    return log


def recovered_from_snapshot():
    return restore(Log(), frozen(far(Log())), lost=500)


every_recovery = pytest.mark.parametrize("recover", [recovered_in_place, recovered_from_snapshot])


@every_recovery
def test_next_write_follows_the_skipped_indexes(recover):
    log = recover()
    log.do(KvSet("new", b"", 0))
    assert (log.entry("k").modify_index, log.entry("new").modify_index) == (1000, 1502)


@every_recovery
@pytest.mark.parametrize("index", [1001, 1500])
def test_skipped_index_has_no_history_and_does_not_block_after_a_restart(recover, index):
    store = restored(frozen(recover()))
    assert not store.is_unchanged(1000, index)
    assert run_query(store, reads.KvChanges("k", index, is_exact=True)).value == (1501, None)
    assert run_query(store, reads.KvAt("k", index, is_exact=True)).value == (1501, None)


@pytest.mark.parametrize("index", [1000, 1501])
def test_recovery_in_place_keeps_the_history_around_the_skipped_indexes(index):
    store = recovered_in_place().store
    assert store.is_unchanged(1000, index)
    assert run_query(store, reads.KvChanges("k", index, is_exact=True)).value == (0, [])


def test_second_recovery_remembers_the_indexes_that_the_first_skipped():
    store = restore(Log(), frozen(recovered_in_place()), lost=100).store
    assert store.skipped == [(1000, 1501), (1501, 1602)]


def test_restore_in_the_same_cluster_skips_nothing():
    log = far(Log())
    store = restore(log, frozen(log), lost=0).store
    assert (store.index, store.skipped) == (1003, [])


@pytest.mark.parametrize(
    ("age_s", "lost"), [(-5, 2**24), (0, 2**24), (60, 2**24 + 6000), (1e12, 2**27)]
)
def test_estimate_grows_with_the_age_up_to_a_limit(age_s, lost):
    assert estimate_lost(age_s=age_s) == lost


def test_repeated_recoveries_stay_below_32_bits():
    log = far(Log())
    for _ in range(50):
        log.do(SkipIndexes(2**27))
        log = restore(Log(), frozen(log), lost=2**27)
    assert 2**30 < log.store.index < 2**31 - 2**21


def test_index_that_is_already_above_32_bits_skips_all_lost_ones():
    assert skipped_count(2**24, after=2**31) == 2**24


def write_ca(log, key, cluster_id="ours"):
    log.do(MeshChange(pack_records([CertificateAuthority(cluster_id, (), key)]), [], []))


def test_restore_keeps_a_later_ca_and_rolls_back_intentions():
    log = Log()
    write_ca(log, "old")
    state = frozen(log)
    write_ca(log, "new")
    log.do(MeshChange(pack_records([Intention("1", "web", "db", "allow")]), [], []))
    table = restore(log, state, lost=0).store.part(MeshComponent).table
    assert (table.authority.key, table.intentions()) == ("new", [])


@pytest.mark.parametrize(("cluster_id", "index"), [("other", 0), ("ours", 100)])
def test_restore_replaces_an_unrelated_or_earlier_ca(cluster_id, index):
    saved, log = Log(), Log()
    saved.index, log.index = index, 50
    write_ca(saved, "saved", cluster_id)
    write_ca(log, "current")
    table = restore(log, frozen(saved), lost=0).store.part(MeshComponent).table
    assert table.authority.key == "saved"
