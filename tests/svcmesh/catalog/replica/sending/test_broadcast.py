"""The messages into which local writes are packed, and their recipients outside the tree."""

from random import Random

import pytest
from msgspec.structs import replace

from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, RecordKey
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Page, Pages, Summaries, Summary
from svcmesh.catalog.replica.sending.broadcast import (
    ENVELOPE_BYTES,
    RELAYED_BYTES_MAX,
    RUMORS_MAX,
    BroadcastMode,
    OutgoingLog,
    pages_for_tree,
    rumor_targets,
)
from svcmesh.catalog.replica.table import Table
from tests.svcmesh.catalog.replica.local_states import origin, page

CONFIG = ReplicaConfig()
ROOM_BYTES = CONFIG.datagram_bytes_max - ENVELOPE_BYTES
DIRECT, TREE = BroadcastMode.DIRECT, BroadcastMode.TREE


def log_of(*sizes_bytes: int, is_external: bool = False) -> Log:
    """Return a log with one entry of each size."""
    log = Log(origin("a"), table=Table(is_external=is_external))
    for seq, size_bytes in enumerate(sizes_bytes, start=1):
        empty = Entry(RecordKey("", "future", str(seq)), seq, b"", None)
        log.put(replace(empty, raw=bytes(size_bytes - empty.size_bytes)))
    log.advance(0, len(sizes_bytes))
    return log


def sequences(pages) -> list[list[int]]:
    return [[entry.seq for entry in one.entries] for one in pages]


def sent_pages(messages) -> list[Page]:
    return [one for message in messages if isinstance(message, Pages) for one in message.pages]


@pytest.mark.parametrize(("peer_count", "target_count"), [(2, 2), (10, 10), (11, 3)])
def test_broadcast_goes_to_all_peers_of_a_small_pool_and_to_a_sample_of_a_large_one(
    peer_count: int, target_count: int
) -> None:
    peers = [f"n{number}" for number in range(peer_count)]
    targets = rumor_targets(peers, ReplicaConfig(broadcast_peers_max=10, fanout=3), rng=Random(1))
    assert len(set(targets) & set(peers)) == len(targets) == target_count


def test_sample_is_limited_to_the_existing_peers() -> None:
    config = ReplicaConfig(broadcast_peers_max=1, fanout=3)
    assert sorted(rumor_targets(["a", "b"], config, rng=Random(1))) == ["a", "b"]


def test_writes_share_datagrams_and_are_sent_once() -> None:
    log, outgoing = log_of(*[ROOM_BYTES // 2] * 3), OutgoingLog(is_external=False)
    messages, records = outgoing.take_rumors(log, CONFIG, DIRECT)
    assert (sequences(sent_pages(messages)), len(messages), records) == ([[1, 2], [3]], 2, 3)
    assert not outgoing.has_unsent(log)
    assert outgoing.take_rumors(log, CONFIG, DIRECT) == ([], 0)


def test_batch_has_a_limited_number_of_datagrams_and_the_next_batch_has_the_rest() -> None:
    log, outgoing = log_of(*[ROOM_BYTES] * (RUMORS_MAX + 1)), OutgoingLog(is_external=False)
    assert [len(outgoing.take_rumors(log, CONFIG, DIRECT)[0]) for _ in range(2)] == [RUMORS_MAX, 1]


def test_skipped_writes_are_not_broadcast() -> None:
    log, outgoing = log_of(100), OutgoingLog(is_external=False)
    outgoing.skip(log)
    assert outgoing.take_rumors(log, CONFIG, DIRECT) == ([], 0)


def test_range_without_entries_is_broadcast_so_that_receivers_see_no_gap() -> None:
    log = log_of()
    log.advance(0, 3)
    messages, _ = OutgoingLog(is_external=False).take_rumors(log, CONFIG, DIRECT)
    assert [(one.after, one.through) for one in sent_pages(messages)] == [(0, 3)]


@pytest.mark.parametrize("is_external", [False, True])
@pytest.mark.parametrize(("mode", "bytes_max"), [(DIRECT, ROOM_BYTES), (TREE, RELAYED_BYTES_MAX)])
def test_oversized_record_is_announced_instead_of_sent(is_external, mode, bytes_max) -> None:
    log = log_of(bytes_max, bytes_max + 1, 100, is_external=is_external)
    messages, records = OutgoingLog(is_external=is_external).take_rumors(log, CONFIG, mode)
    assert (sequences(sent_pages(messages)), records) == ([[1], [3]], 3)
    summary = Summary(is_external, log.origin, 3, 0, 0 if is_external else log.hash, 0)
    assert messages[2:] == [Summaries((), (summary,), is_answer=False)]


def test_fetched_page_is_split_for_the_tree_without_the_records_above_its_size_limit() -> None:
    entries = tuple(log_of(100, RELAYED_BYTES_MAX, RELAYED_BYTES_MAX + 1, 100, 100).entries())
    fetched = replace(page("a", 1, 5), entries=entries[1:])
    parts = list(pages_for_tree(fetched, CONFIG))
    assert sequences(parts) == [[2], [4, 5]]
    assert [(part.after, part.through) for part in parts] == [(1, 2), (3, 5)]


@pytest.mark.parametrize(
    "fetched",
    [page("a", 1, 3), page("a", 1, 3, is_external=True), replace(page("a", 1, 3), entries=())],
    ids=["node", "external", "no entries"],
)
def test_small_fetched_page_is_passed_to_the_tree_unchanged(fetched: Page) -> None:
    assert list(pages_for_tree(fetched, CONFIG)) == [fetched]
