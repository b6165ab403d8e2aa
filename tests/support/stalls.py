"""Measure how much work an event loop does in one iteration.

Work is counted in executed lines of Python, so the result does not depend on the machine's speed or
load. Time spent inside C calls is not counted.
"""

import asyncio
import sys
from collections.abc import Callable, Coroutine
from itertools import count
from selectors import SelectorKey
from types import FrameType
from typing import Any

import pytest

from svcmesh.lib.loop import time_slicing
from tests.support.patience import PatientLoop, PatientSelector

CLOCK_READS_PER_SLICE = 4
"""How often a long task reads the fake clock per time slice. A real clock allows hundreds."""


class CountingSelector(PatientSelector):
    """A selector that records the most lines executed between two of its waits."""

    def __init__(self) -> None:
        super().__init__()
        self.lines = self.most = 0

    def select(self, timeout: float | None = None) -> list[tuple[SelectorKey, int]]:
        self.most = max(self.most, self.lines)
        ready = super().select(timeout)
        self.lines = 0
        return ready

    def trace(self, _frame: FrameType, event: str, _arg: object) -> Any:  # a tracing function
        if event == "line":
            self.lines += 1
        return self.trace


def max_lines_per_iteration(
    main: Callable[[Callable[[], None]], Coroutine[None, None, None]],
) -> int:
    """Run `main` and return the most lines executed in one event loop iteration.

    `main` receives a function that it calls to start the counting.
    """
    selector = CountingSelector()
    clock = count(step=time_slicing.SLICE_S / CLOCK_READS_PER_SLICE)

    def watch() -> None:
        sys.settrace(selector.trace)

    async def run() -> None:
        await main(watch)
        await asyncio.sleep(0)

    before = sys.gettrace()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(time_slicing, "perf_counter", clock.__next__)
            with asyncio.Runner(loop_factory=lambda: PatientLoop(selector)) as runner:
                runner.run(run())
    finally:
        sys.settrace(before)
    return selector.most
