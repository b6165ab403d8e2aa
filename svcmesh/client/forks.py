"""State that a forked child must not share with its parent."""

import os
from collections.abc import Callable
from random import Random
from typing import Final
from weakref import WeakSet

ProcessKey = tuple[int, int]

_GENERATORS: Final[WeakSet[Random]] = WeakSet()
_fork_depth = 0


def this_process() -> ProcessKey:
    """Return a value that differs between this process and each of its ancestors.

    The process ID alone is not enough, because a worker can get the ID of an ancestor that has
    exited. Neither is the number of forks, because servers that fork in C, such as uWSGI, do not
    run Python's fork hooks.
    """
    return os.getpid(), _fork_depth


class PerProcess[T]:
    """A value that each process creates for itself on first use.

    It takes no lock, because a child would inherit that lock in any state. Threads that race may
    therefore each call `create`, which must have no side effects. They all get the same value.
    """

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[ProcessKey, T] = {}

    def get(self) -> T:
        process = this_process()
        try:
            return self._values[process]
        except KeyError:
            pass
        return self._values.setdefault(process, self._create())

    def peek(self) -> T | None:
        """Return this process's value, or None if it has not been created."""
        return self._values.get(this_process())

    def pop(self) -> T | None:
        """Like `peek`, but also forget the value, so that `get` creates a new one."""
        return self._values.pop(this_process(), None)


def unseeded_random() -> Random:
    """Return a generator that is seeded again after a fork, so that workers choose differently."""
    rng = Random()
    _GENERATORS.add(rng)
    return rng


def _handle_fork() -> None:
    global _fork_depth
    _fork_depth += 1
    for rng in _GENERATORS:
        rng.seed()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_handle_fork)
