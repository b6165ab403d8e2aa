"""State that a forked child must not share with its parent."""

import os
from collections.abc import Callable
from random import Random
from typing import Final, Generic, TypeVar
from weakref import WeakSet

T = TypeVar("T")

_GENERATORS: Final[WeakSet[Random]] = WeakSet()


class PerProcess(Generic[T]):
    """A value that each process creates for itself on first use.

    It compares process IDs, because servers that fork in C, such as uWSGI, do not run Python's fork
    hooks. It takes no lock, because a child would inherit that lock in any state. Threads that race
    may therefore each call `create`, which must have no side effects. They all get the same value.
    """

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[int, T] = {}

    def get(self) -> T:
        pid = os.getpid()
        try:
            return self._values[pid]
        except KeyError:
            pass
        return self._values.setdefault(pid, self._create())

    def peek(self) -> T | None:
        """Return this process's value, or None if it has not been created."""
        return self._values.get(os.getpid())


def unseeded_random() -> Random:
    """Return a generator that is seeded again after a fork, so that workers choose differently."""
    rng = Random()
    _GENERATORS.add(rng)
    return rng


def _reseed() -> None:
    for rng in _GENERATORS:
        rng.seed()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reseed)
