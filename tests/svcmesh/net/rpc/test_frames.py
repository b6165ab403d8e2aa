"""Incremental packing and unpacking of large RPC responses."""

import tracemalloc

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.lib.loop.steps import run_to_completion
from svcmesh.net.rpc.frames import (
    ITEMS_PER_STEP,
    LONG_ITEMS,
    FrameError,
    has_long_list,
    pack_in_pieces,
    unpack_incrementally,
    unpack_untrusted,
)
from svcmesh.store.forwarding.messages import QueryResponse


def repeat_if_small(value: object) -> object:
    """Return a list of `value` that takes two steps to unpack, unless the list would be huge."""
    return [value] * (ITEMS_PER_STEP + 1) if len(msgpack.packb(value)) < 500 else value


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.text() | st.binary(),
    lambda inner: (
        st.lists(inner, max_size=20)
        | st.dictionaries(st.text(), inner, max_size=3)
        | inner.map(repeat_if_small)
    ),
    max_leaves=6,
)


@given(VALUES)
def test_incremental_unpacking_round_trips(value: object) -> None:
    assert run_to_completion(unpack_incrementally(msgpack.packb(value))) == value


@pytest.mark.parametrize("count", [LONG_ITEMS, LONG_ITEMS + 1, LONG_ITEMS + 199])
def test_incremental_packing_produces_the_same_bytes(count: int) -> None:
    frame = [1, 7, [None, {"a": ()}, [("key", number) for number in range(count)], "end"]]
    assert has_long_list(frame) == (count > LONG_ITEMS)
    assert b"".join(pack_in_pieces(frame)) == msgpack.packb(frame)


def test_long_list_in_a_struct_is_packed_incrementally() -> None:
    rows = [("key", number) for number in range(LONG_ITEMS + 1)]
    frame = [1, 7, QueryResponse(9, rows, True, 0)]
    assert has_long_list(frame)
    assert b"".join(pack_in_pieces(frame)) == msgpack.packb([1, 7, [9, rows, True, 0]])


def test_truncated_frame_is_rejected() -> None:
    whole = msgpack.packb([1, 7, [list(range(1000)), "end"]])
    for size in (0, 1, 4, 100, len(whole) - 1):
        with pytest.raises(FrameError):
            run_to_completion(unpack_incrementally(whole[:size]))


def test_lists_that_are_longer_than_their_frame_are_not_allocated() -> None:
    size = 64 * 1024
    frame = (100 * msgpack.Packer().pack_array_header(size)).ljust(size, b"\0")
    tracemalloc.start()
    try:
        with pytest.raises(FrameError):
            unpack_untrusted(frame, containers_max=1000)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 20 * size
