"""Incremental packing and unpacking of large RPC responses."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from svcmesh.net.rpc.frames import (
    ITEMS_PER_STEP,
    LONG_ITEMS,
    FrameError,
    is_long,
    pack_in_steps,
    unpack_in_steps,
)
from svcmesh.store.state.steps import at_once

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.text() | st.binary(),
    lambda inner: (
        st.lists(inner, max_size=20)
        | st.dictionaries(st.text(), inner, max_size=3)
        | inner.map(lambda value: [value] * (ITEMS_PER_STEP + 1))
    ),
    max_leaves=6,
)


@given(VALUES)
def test_a_frame_says_the_same_in_steps_as_at_once(value: object) -> None:
    assert at_once(unpack_in_steps(msgpack.packb(value))) == value


@pytest.mark.parametrize("count", [LONG_ITEMS, LONG_ITEMS + 1, LONG_ITEMS + 199])
def test_a_long_answer_is_packed_in_steps_into_the_same_bytes(count: int) -> None:
    said = [1, 7, [None, {"a": ()}, [("key", number) for number in range(count)], "end"]]
    assert is_long(said) == (count > LONG_ITEMS)
    assert at_once(pack_in_steps(said)) == msgpack.packb(said)


def test_a_frame_that_is_cut_short_is_none() -> None:
    whole = msgpack.packb([1, 7, [list(range(1000)), "end"]])
    for size in (0, 1, 4, 100, len(whole) - 1):
        with pytest.raises(FrameError):
            at_once(unpack_in_steps(whole[:size]))
