"""Large responses are packed once, but only a bounded number stays in memory that way."""

from contextlib import AsyncExitStack

import pytest

from svcmesh.net.rpc.large_responses import KEPT_BYTES_MAX, KEPT_MAX, measured
from svcmesh.net.rpc.packing import pack


@pytest.mark.parametrize(("row_count", "is_kept"), [(100, True), (KEPT_BYTES_MAX // 1000, False)])
async def test_response_is_kept_packed_up_to_a_size(row_count, is_kept):
    frame = [1, 7, [bytes(1000)] * row_count]
    async with measured(frame) as (size, pieces):
        assert isinstance(pieces, list) == is_kept
        assert (size, b"".join(pieces)) == (len(pack(frame)), pack(frame))


async def test_number_of_packed_responses_is_limited_until_they_are_sent():
    for _ in range(2):
        async with AsyncExitStack() as stack:
            waiting = [await stack.enter_async_context(measured([1])) for _ in range(2 * KEPT_MAX)]
            assert sum(isinstance(one.pieces, list) for one in waiting) == KEPT_MAX
