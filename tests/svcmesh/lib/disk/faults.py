"""A disk that fails at any step.

`Disk` stands between the code and the system calls that change files. It can stop everything at
the n-th of them, as a crash does, or refuse it, as a full or dying disk does.
"""

import errno
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

import pytest

from svcmesh.errors import StorageError
from svcmesh.lib.disk.group_commit import GroupCommitter

CALLS = (
    "open", "write", "pwrite", "fsync", "fdatasync", "replace", "rename", "unlink", "ftruncate",
    "mkdir",
)  # fmt: skip


class Crash(BaseException):
    """The process is gone: nothing after it runs, no handler of an error either."""


class Disk:
    """Counts the calls that change files; the one numbered `stop_at` meets `fate`."""

    def __init__(self, stop_at: int, fate: Callable[[], BaseException]) -> None:
        self.calls: list[str] = []
        self._stop_at, self._fate = stop_at, fate

    def wrap(self, name: str) -> Callable[..., object]:
        real = getattr(os, name)

        def call(*args: object, **kwargs: object) -> object:
            self.calls.append(name)
            if len(self.calls) == self._stop_at:
                if name in ("write", "pwrite"):
                    # Half of it reaches the disk.
                    descriptor, data, *at = args
                    real(descriptor, bytes(data)[: len(data) // 2], *at)
                raise self._fate()
            return real(*args, **kwargs)

        return call


@contextmanager
def failing(disk: Disk) -> Iterator[Disk]:
    with pytest.MonkeyPatch.context() as patch:
        for name in CALLS:
            patch.setattr(os, name, disk.wrap(name))
        yield disk


def refusal() -> OSError:
    """What a full disk says."""
    return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


class FullDisk(GroupCommitter):
    """A disk that is full until somebody makes room."""

    is_full = True

    async def commit(self, plan: Mapping[str, bytes | None]) -> None:
        if self.is_full:
            raise StorageError("No space left on device")
        self.data_dir.commit(plan)
