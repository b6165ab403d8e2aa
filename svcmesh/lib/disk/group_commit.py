"""Group commit: concurrent writes share one round of fsyncs, which runs in a worker thread."""

import asyncio
from collections.abc import Iterable, Mapping
from functools import partial

from svcmesh.errors import StorageError
from svcmesh.lib.disk.data_dir import DataDir, FileChanges
from svcmesh.lib.loop.callbacks import resolve_future
from svcmesh.lib.loop.threads import in_thread


def resolve_write_waiters(
    waiting: Iterable[asyncio.Future[None]], error: StorageError | None
) -> None:
    """Complete the futures that wait for a disk write, failing them if `error` is not None."""
    for future in waiting:
        resolve_future(future, None if error is None else StorageError(str(error)))


class GroupCommitter:
    """Commits file changes to the data directory in batches.

    Changes submitted while a batch is being written form the next batch. If a batch has two changes
    to one file, the later one wins.
    """

    def __init__(self, data_dir: DataDir) -> None:
        self.data_dir = data_dir
        self._batch: dict[str, bytes | None] = {}
        self._kept: FileChanges = {}
        """The changes in `_batch` that must not be lost if the write fails."""
        self.unsaved: Mapping[str, bytes | None] = {}
        """The kept changes whose write has failed. Each batch starts with them."""
        self._waiting: list[asyncio.Future[None]] = []
        self._task: asyncio.Task[None] | None = None

    async def commit(self, changes: Mapping[str, bytes | None]) -> None:
        """Write `changes` and return when they are durable.

        Raises:
            StorageError: The write failed.
        """
        await self.submit(changes)

    def submit(
        self, changes: Mapping[str, bytes | None], *, keeps_on_failure: bool = False
    ) -> "asyncio.Future[None]":
        """Queue `changes` and return a future that completes when they are durable.

        Changes are committed in submission order. The future fails with `StorageError` if the write
        fails. With `keeps_on_failure`, the changes are then written by the next batch that
        succeeds, unless it has a later change to the same file.
        """
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        _append(self._batch, changes)
        if keeps_on_failure:
            _append(self._kept, changes)
        self._waiting.append(done)
        if self._task is None:
            self._task = asyncio.create_task(self._drain())
        return done

    async def _drain(self) -> None:
        try:
            while self._waiting:
                batch = _append(dict(self.unsaved), self._batch)
                kept = _append(dict(self.unsaved), self._kept)
                self._batch, self._kept = {}, {}
                waiting, self._waiting = self._waiting, []
                error: StorageError | None = None
                try:
                    await in_thread(partial(self.data_dir.commit, batch))
                except StorageError as caught:
                    error = caught
                self.unsaved = {} if error is None else kept
                resolve_write_waiters(waiting, error)
        finally:
            self._task = None


def _append(batch: FileChanges, changes: Mapping[str, bytes | None]) -> FileChanges:
    """Add `changes` to `batch` and return it. Files are in the order of their latest changes."""
    for name, content in changes.items():
        batch.pop(name, None)
        batch[name] = content
    return batch
