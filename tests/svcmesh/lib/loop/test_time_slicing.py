"""Time slices for long computations."""

import asyncio

import pytest

from svcmesh.lib.loop import time_slicing
from svcmesh.lib.loop.time_slicing import SLICE_S, run_sliced


@pytest.mark.parametrize(
    ("first_step_s", "expected"),
    [(SLICE_S / 2, ["second step", "other work"]), (2 * SLICE_S, ["other work", "second step"])],
)
async def test_second_step_waits_only_if_the_first_used_up_the_slice(
    monkeypatch, first_step_s, expected
):
    clock, events = [0.0], []
    monkeypatch.setattr(time_slicing, "perf_counter", lambda: clock[0])

    def steps():
        asyncio.get_running_loop().call_soon(events.append, "other work")
        clock[0] += first_step_s
        yield
        events.append("second step")

    await run_sliced(steps())
    await asyncio.sleep(0)
    assert events == expected
