"""The lanes, queues and send windows of the broadcast tree."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import HealthStatus, NodeId
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.codec import encoded_bytes
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.messages import Page
from svcmesh.catalog.replica.paging import size_bytes
from svcmesh.catalog.replica.sending.broadcast import ENVELOPE_BYTES, RELAYED_BYTES_MAX
from svcmesh.catalog.replica.sending.flow_control import (
    BYPASS_DIVISOR,
    QUEUED_BYTES_MAX,
    WAITING_PACKETS_MAX,
    WINDOW_PACKETS,
    Lane,
    PageQueue,
    SendWindow,
    lane_of,
)
from tests.svcmesh.catalog.replica.rows import check, service

STATUS = check("a", HealthStatus.CRITICAL, "down")
OUTPUT = check("b", HealthStatus.CRITICAL, "x" * 500)
LARGE = service("c", padding_bytes=2000)


def page(bodies):
    entries = [Entry(body_key(one), n, encode_body(one), one) for n, one in enumerate(bodies, 1)]
    return Page(False, Origin(NodeId("n"), 1), 0, 0, 0, 2, False, tuple(entries))


@pytest.mark.parametrize(
    ("pages", "lane"),
    [
        ([[STATUS]], Lane.DATAGRAM),
        ([[]], Lane.DATAGRAM),
        ([[OUTPUT], [OUTPUT]], Lane.STREAM),
        ([[OUTPUT, STATUS]], Lane.DATAGRAM),
        ([[OUTPUT], [STATUS]], Lane.DATAGRAM),
        ([[STATUS], [LARGE]], Lane.STREAM),
    ],
)
def test_only_large_records_and_long_outputs_take_the_stream_lane(pages, lane):
    assert lane_of([page(bodies) for bodies in pages], ReplicaConfig()) is lane


@pytest.mark.parametrize(("missing_bytes", "lane"), [(0, Lane.DATAGRAM), (1, Lane.STREAM)])
def test_record_that_exactly_fills_a_datagram_takes_the_datagram_lane(missing_bytes, lane):
    large = page([LARGE])
    bytes_max = large.entries[0].size_bytes + ENVELOPE_BYTES - missing_bytes
    assert lane_of([large], ReplicaConfig(datagram_bytes_max=bytes_max)) is lane


def page_of_size(size):
    small = page([STATUS])
    (entry,) = small.entries
    return replace(
        small, entries=(replace(entry, raw=entry.raw + bytes(size - size_bytes(small))),)
    )


def packet_lengths(queue, pages):
    assert all(map(queue.put, pages))
    packets = [queue.take_packet() for _ in pages]
    assert ([one for packet in packets for one in packet], len(queue)) == (pages, 0)
    return [len(packet) for packet in packets if packet]


@pytest.mark.parametrize(("missing_bytes", "lengths"), [(0, [3, 1]), (1, [2, 2])])
def test_datagram_is_filled_up_to_its_exact_size(missing_bytes, lengths):
    pages = [replace(page([STATUS]), through=number) for number in range(1, 5)]
    bytes_max = 3 * encoded_bytes(pages[0]) + ENVELOPE_BYTES - missing_bytes
    queue = PageQueue(Lane.DATAGRAM, ReplicaConfig(datagram_bytes_max=bytes_max))
    assert packet_lengths(queue, pages) == lengths


def test_stream_packet_is_filled_up_to_the_size_that_receivers_accept_but_has_at_least_one_page():
    half = RELAYED_BYTES_MAX // 2
    pages = list(map(page_of_size, [half, half, half, half + 1, RELAYED_BYTES_MAX + 1]))
    assert packet_lengths(PageQueue(Lane.STREAM, ReplicaConfig()), pages) == [2, 1, 1, 1]


def test_full_queue_rejects_pages_until_a_packet_is_taken():
    queue, half = PageQueue(Lane.STREAM, ReplicaConfig()), page_of_size(QUEUED_BYTES_MAX // 2)
    assert [queue.put(half) for _ in range(3)] == [True, True, False]
    queue.take_packet()
    assert [queue.put(half) for _ in range(2)] == [True, False]


@pytest.mark.parametrize(
    ("lane", "bypasses", "size"),
    [
        (Lane.DATAGRAM, 0, WINDOW_PACKETS[Lane.DATAGRAM]),
        (Lane.DATAGRAM, 1, WINDOW_PACKETS[Lane.DATAGRAM] // BYPASS_DIVISOR),
        (Lane.DATAGRAM, 9, 1),
        (Lane.STREAM, 0, WINDOW_PACKETS[Lane.STREAM]),
    ],
)
def test_window_admits_its_size_and_releases_waiting_packets_in_order(lane, bypasses, size):
    window = SendWindow(lane, bypasses=bypasses)
    for _ in range(2):
        assert [window.admit(n) for n in range(size + 2)] == [True] * size + [False] * 2
        for waiting in [size, size + 1] + [None] * size:
            assert not window.is_idle
            assert window.release() == waiting
        assert window.is_idle


def test_window_drops_the_oldest_waiting_packet_at_its_limit():
    window = SendWindow(Lane.STREAM, bypasses=9)
    for number in range(WAITING_PACKETS_MAX[Lane.STREAM] + 2):
        window.admit(number)
    assert window.release() == 2
