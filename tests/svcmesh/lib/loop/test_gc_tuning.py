"""Garbage collector tuning: the survivors of a slow full collection are frozen."""

import gc
from collections.abc import Callable, Iterator
from itertools import count

import pytest

from svcmesh.lib.loop.gc_tuning import PASS_S_MAX, GcTuner, freezing_new_objects


class Passes:
    """A `GcTuner` with a fake clock on which each collection takes `length_s`."""

    def __init__(self) -> None:
        self.length_s = 0.0
        self.soon: list[Callable[[], object]] = []
        """The callbacks that the tuner has scheduled."""
        self._ticks = count()
        self.watch = GcTuner(self.soon.append, clock=self._clock)

    def _clock(self) -> float:
        return self.length_s * next(self._ticks)


@pytest.fixture
def passes() -> Iterator[Passes]:
    passes = Passes()
    passes.watch.start()
    try:
        yield passes
    finally:
        passes.watch.stop()


def is_frozen(thing: object) -> bool:
    return all(thing is not other for other in gc.get_objects())


def test_survivors_of_a_slow_collection_are_frozen(passes: Passes) -> None:
    rows = [[0]]
    passes.length_s = 2 * PASS_S_MAX
    gc.collect()
    assert is_frozen(rows)


def test_survivors_of_a_fast_collection_are_not_frozen(passes: Passes) -> None:
    rows = [[0]]
    passes.length_s = PASS_S_MAX / 2
    gc.collect()
    assert not is_frozen(rows)


def test_full_collection_is_scheduled_when_young_collections_exceed_the_budget(
    passes: Passes,
) -> None:
    passes.length_s = 0.4 * PASS_S_MAX
    for _ in range(2):
        gc.collect(1)
    assert passes.soon == []
    gc.collect(1)
    gc.collect(1)
    assert len(passes.soon) == 1
    full_before = gc.get_stats()[2]["collections"]
    passes.soon.pop()()
    assert gc.get_stats()[2]["collections"] == full_before + 1
    gc.collect(1)
    assert passes.soon == []


def test_stop_unfreezes_all_objects() -> None:
    watch = GcTuner([].append)
    watch.start()
    frozen = gc.get_freeze_count()
    watch.stop()
    assert frozen > 0
    assert gc.get_freeze_count() == 0
    assert not any(getattr(c, "__self__", None) is watch for c in gc.callbacks)


def test_objects_created_while_paused_are_frozen_without_a_collection() -> None:
    passes: list[str] = []

    def note(phase: str, _: dict[str, int]) -> None:
        passes.append(phase)

    gc.callbacks.append(note)
    try:
        with freezing_new_objects():
            rows = [[number] for number in range(200_000)]
        assert passes == []
        assert is_frozen(rows[0])
        assert gc.isenabled()
    finally:
        gc.callbacks.remove(note)
        gc.unfreeze()
