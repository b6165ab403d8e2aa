"""Keeps the garbage collector's full collections short.

A full collection visits every object that is not frozen. With thousands of blocking queries, it
stalls the event loop for 70 ms or more. By default, Python runs one when the number of objects has
grown by a quarter. This module runs one as soon as there are a few milliseconds' worth of new
objects, and freezes the survivors of a slow one so that later collections skip them.

Reference counting still frees frozen objects, but frozen cycles are never collected. Objects that
are created often and live long must therefore leave no cycle behind. This applies to connections,
blocking queries, cached responses and catalog rows (see `cycles.py`). Collecting the frozen objects
from time to time would bound all such leaks, but it stalls the event loop for 100 ms with 100,000
instances, and for 160 ms with 5,000 blocking queries.
"""

import gc
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Final

PASS_S_MAX: Final = 0.005
"""The time budget of a full collection. Survivors of a slower one are frozen.

A full collection is triggered when generation 1 collections have used this much time since the last
full one.
"""

THRESHOLDS: Final = (400, 2, 10)
"""Collector thresholds, lower than Python's defaults, for shorter, more frequent collections.

Blocking queries allocate as many objects as they free, which otherwise makes collections rare and
long.
"""

_MIDDLE, _FULL = 1, 2
"""The collector's middle and oldest generations."""


@contextmanager
def freezing_new_objects() -> Iterator[None]:
    """Disable garbage collection while many long-lived objects are created, then call `gc.freeze`.

    The collector would otherwise traverse these objects repeatedly. Nothing is frozen if garbage
    collection was already disabled.
    """
    was_enabled = gc.isenabled()
    with GcDisabled():
        try:
            yield
        finally:
            if was_enabled:
                gc.freeze()


class GcDisabled:
    """A context manager that disables garbage collection during a burst of allocations."""

    # Not a `contextmanager` generator, which would cost more than handling a duplicate gossip
    # message.

    def __enter__(self) -> None:
        self._was_enabled = gc.isenabled()
        gc.disable()

    def __exit__(self, *_: object) -> None:
        if self._was_enabled:
            gc.enable()


class GcTuner:
    """Triggers early full collections and freezes long-lived objects. Use one per process."""

    def __init__(
        self,
        call_soon: Callable[[Callable[[], object]], object],
        *,
        clock: Callable[[], float] = time.thread_time,
    ) -> None:
        """Create the tuner without starting it.

        Args:
            call_soon: Schedules a function on the event loop. Must be thread-safe.
            clock: Returns CPU time, because elapsed time is misleading on a busy host.
        """
        self._call_soon, self._clock = call_soon, clock
        self._started_at = 0.0
        self._since_full_s = 0.0
        """Time in generation 1 collections since the last full one; infinite if one is scheduled.
        """
        self._thresholds = gc.get_threshold()

    def start(self) -> None:
        """Freeze all existing objects and start monitoring collections."""
        gc.freeze()
        gc.set_threshold(*THRESHOLDS)
        gc.callbacks.append(self._on_pass)

    def stop(self) -> None:
        """Restore the collector's thresholds and unfreeze all objects."""
        if self._on_pass in gc.callbacks:
            gc.callbacks.remove(self._on_pass)
            gc.set_threshold(*self._thresholds)
            gc.unfreeze()

    def _on_pass(self, phase: str, info: dict[str, int]) -> None:
        generation = info["generation"]
        if generation < _MIDDLE:
            return
        now = self._clock()
        if phase == "start":
            self._started_at = now
            return
        duration_s = now - self._started_at
        if generation == _FULL:
            self._since_full_s = 0.0
            if duration_s > PASS_S_MAX:
                gc.freeze()
            return
        self._since_full_s += duration_s
        if PASS_S_MAX < self._since_full_s < inf:
            self._since_full_s = inf
            self._call_soon(self._collect)

    def _collect(self) -> None:
        self._since_full_s = 0.0
        gc.collect()
