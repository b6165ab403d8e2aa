"""Keeps the garbage collector's full passes short.

A full pass goes over every object that it has not been told to leave alone: 70 ms and more over
what thousands of waiting queries hold, in which the event loop stands. Left to itself Python makes
one whenever the number of objects has grown by a quarter. Here there is one as soon as enough has
come to keep it busy for some milliseconds, and what it leaves is frozen: later passes leave it out.

Frozen objects free themselves when nobody refers to them, but those in a cycle stay until the end.
What is made often and lives for long must therefore leave no cycle when it ends: connections,
waiting queries, kept answers and rows of the catalog do not.
"""

import gc
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Final

PASS_S_MAX: Final = 0.005
"""A full pass that took longer was over too much; it is due when passes over what is new have taken
as long since the last one."""

THRESHOLDS: Final = (400, 2, 10)
"""Of Python's collector; below its own, for more passes that are shorter. Thousands of waiting
queries renew as many objects as they free, which makes passes rare, and each goes over a lot."""

_MIDDLE, _FULL = 1, 2
"""Generations of objects: what has lived through a pass over the first, and the oldest."""


@contextmanager
def paused() -> Iterator[None]:
    """Keep the collector still while a great many objects are made that are there to stay.

    It would go over all of them again and again; afterwards they are frozen.
    """
    was_enabled = gc.isenabled()
    with HeldBack():
        try:
            yield
        finally:
            if was_enabled:
                gc.freeze()


class HeldBack:
    """Keeps the collector still for a moment in which many objects are made, and most go again."""

    # No generator: that takes longer than it takes to hear a rumor again.

    def __enter__(self) -> None:
        self._was_enabled = gc.isenabled()
        gc.disable()

    def __exit__(self, *_: object) -> None:
        if self._was_enabled:
            gc.enable()


class CollectorWatch:
    """Freezes what is there to stay, from `start` to `stop`; one of it runs in a process."""

    def __init__(
        self,
        soon: Callable[[Callable[[], object]], object],
        *,
        clock: Callable[[], float] = time.thread_time,
    ) -> None:
        """`soon` calls something in a turn of its own, also when it is called from other threads.

        `clock` gives processor time: on a busy machine a short pass may end late.
        """
        self.full_passes = self.freezes = 0
        self.longest_pass_s = 0.0
        self._soon, self._clock = soon, clock
        self._began_at = 0.0
        self._since_full_s = 0.0
        """What passes over new objects have taken; infinite when a full one is on its way."""
        self._thresholds = gc.get_threshold()

    def start(self) -> None:
        """Freeze what is there, and watch the collector from now on."""
        gc.freeze()
        gc.set_threshold(*THRESHOLDS)
        gc.callbacks.append(self._on_pass)

    def stop(self) -> None:
        """Leave the collector as it was before `start`."""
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
            self._began_at = now
            return
        took_s = now - self._began_at
        if generation == _FULL:
            self._since_full_s = 0.0
            self.full_passes += 1
            self.longest_pass_s = max(self.longest_pass_s, took_s)
            if took_s > PASS_S_MAX:
                gc.freeze()
                self.freezes += 1
            return
        self._since_full_s += took_s
        if PASS_S_MAX < self._since_full_s < inf:
            self._since_full_s = inf
            self._soon(self._collect)

    def _collect(self) -> None:
        self._since_full_s = 0.0
        gc.collect()
