"""Raft's disk: a thread writes the saves of one turn of the loop, and more, with one wait.

The loop never touches the disk, which may take as long as it likes. But to hear from a thread while
the loop works costs a write more than the wait for a good disk: two changes of threads and a fight
for the interpreter's lock. So the loop sleeps for as long as a good disk takes, and goes on when
that is over; all such waits in vain are a hundredth of its time at most.

A disk that refuses (it is full, say) is asked again until it takes what it was given. Nothing is
lost meanwhile, and nothing is promised. One that hangs for long counts as refusing.
"""

import asyncio
import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from queue import SimpleQueue
from typing import Final

from svcmesh.errors import StorageError
from svcmesh.lib.loop.callbacks import settle
from svcmesh.lib.loop.threads import in_thread
from svcmesh.raft.effects import Save
from svcmesh.raft.types import HardState, LogEntry, SaveToken
from svcmesh.store.log.disk import MemoryDisk, RaftDisk, replace_entries

logger = logging.getLogger("raft")

WAIT_S: Final = 0.002
"""The loop sleeps no longer for one save."""
VAIN_SHARE: Final = 0.01
"""Of its time, that the loop may sleep without hearing from the disk."""
RETRY_S: Final = 0.5
"""Between two tries of a disk that refuses."""
STALLED_S: Final = 10.0
"""A disk that has not done anything for so long counts as one that refuses."""
CLOSE_S: Final = 10.0
"""A disk that hangs is waited for no longer at the end."""


def sleep_again_at(began_at: float, ended_at: float) -> float:
    """When the loop may sleep again that has done so in vain: that is paid for by time awake."""
    return ended_at + (ended_at - began_at) / VAIN_SHARE


class _ClosingError(Exception):
    """The disk refuses, and nobody waits for it any more."""


class RaftWriter:
    """Writes in the order in which it is asked, until `close`.

    `on_saved` is called on the loop, with the token of the last save that is on disk. `on_refused`
    is called when the disk refuses, once, and `on_accepted` when it has taken what it had refused.
    """

    def __init__(
        self,
        disk: RaftDisk | MemoryDisk,
        *,
        on_saved: Callable[[SaveToken], None],
        on_refused: Callable[[StorageError], None],
        on_accepted: Callable[[], None],
    ) -> None:
        self._disk, self._loop = disk, asyncio.get_running_loop()
        self._on_saved = on_saved
        self._on_refused, self._on_accepted = on_refused, on_accepted
        self._sleep_at = 0.0
        """The loop may sleep from then on."""
        self._turn: list[Save] = []
        """Asked for in this turn of the loop."""
        self._handed = 0
        """Jobs that the thread has, and has not reported yet."""
        self._beside = 0
        """Jobs that other threads are at: a write may wait for all that they write."""
        self._jobs: SimpleQueue[list[Save] | Callable[[], None] | None] = SimpleQueue()
        self._reports = _Reports(self._loop)
        self._reported = 0
        """Jobs that were reported."""
        self._lengthy = 0
        """Jobs of the thread's that may take any time: whole snapshots."""
        self._watch: asyncio.TimerHandle | None = None
        """Looks whether there is progress, while the thread has jobs."""
        self.took_s = 0.0
        """How long the disk took for the last save that was reported."""
        self._is_refused = False
        self._is_closing = threading.Event()
        self._thread = threading.Thread(target=self._work, name="raft-writer", daemon=True)
        self._thread.start()

    def save(self, save: Save, *, at_once: bool = False) -> None:
        """Write it, then tell `on_saved`: `at_once`, or with what else comes in this turn."""
        self._turn.append(save)
        if at_once:
            self._end_turn()
        elif len(self._turn) == 1:
            self._loop.call_soon(self._end_turn)

    def rewrite(self, hard_state: HardState, entries: Sequence[LogEntry]) -> None:
        """Write the log anew, after what was asked for before."""
        self._hand(partial(self._insist, partial(self._disk.rewrite, hard_state, entries)))

    async def run(self, job: Callable[[], None], *, in_order: bool = True) -> None:
        """Do something to the disk, after what was asked for before or beside it.

        Raises:
            StorageError: It refused.
        """
        if not in_order:
            self._beside += 1
            try:
                await in_thread(job)
            finally:
                self._beside -= 1
            return
        done: asyncio.Future[None] = self._loop.create_future()

        def run() -> None:
            try:
                job()
            # Whoever asked is told, whatever it is.
            except Exception as error:
                self._reports.add(settle, done, error)
            else:
                self._reports.add(settle, done, None)

        self._lengthy += 1
        self._hand(run)
        try:
            await done
        finally:
            self._lengthy -= 1

    async def close(self) -> bool:
        """Finish what was asked for, unless the disk refuses, and end; False when that hangs."""
        self._is_closing.set()
        self._hand(None)
        await in_thread(partial(self._thread.join, CLOSE_S))
        if self._watch is not None:
            self._watch.cancel()
        return not self._thread.is_alive()

    # -- on the loop ------------------------------------------------------------------------------

    def _end_turn(self) -> None:
        saves, self._turn = self._turn, []
        if not saves:
            return
        if isinstance(self._disk, MemoryDisk) and not self._handed:
            # Done before the thread would hear of it.
            self._disk.append(*_merged(saves))
            self._on_saved(saves[-1].token)
            return
        began_at = self._loop.time()
        sleeps = not self._handed and not self._beside and began_at >= self._sleep_at
        self._put(saves)
        if sleeps and not self._reports.sleep(WAIT_S):
            self._sleep_at = sleep_again_at(began_at, self._loop.time())

    def _hand(self, job: Callable[[], None] | None) -> None:
        if self._turn:
            self._put(self._turn)
            self._turn = []
        self._put(job)

    def _put(self, job: list[Save] | Callable[[], None] | None) -> None:
        self._handed += 1
        self._jobs.put(job)
        if self._watch is None:
            self._watch = self._loop.call_later(STALLED_S, self._look, self._reported)

    def _look(self, reported: int) -> None:
        self._watch = None
        if not self._handed:
            return
        if self._reported == reported and not self._lengthy:
            self._handle_refused(StorageError(f"the disk has done nothing for {STALLED_S:g} s"))
        self._watch = self._loop.call_later(STALLED_S, self._look, self._reported)

    def _handle_refused(self, error: StorageError) -> None:
        if not self._is_refused:
            self._is_refused = True
            self._on_refused(error)

    def _handle_saves(self, token: SaveToken, count: int, took_s: float) -> None:
        self._note_done(count)
        self.took_s = took_s
        self._on_saved(token)

    def _note_done(self, count: int = 1) -> None:
        self._handed -= count
        self._reported += count
        if self._is_refused:
            self._is_refused = False
            self._on_accepted()

    # -- on the thread ----------------------------------------------------------------------------

    def _work(self) -> None:
        saves, turns = list[Save](), 0
        while True:
            # What has come during the last write goes into the next one.
            job = self._jobs.get() if not saves or not self._jobs.empty() else _FLUSH
            if isinstance(job, list):
                saves += job
                turns += 1
                continue
            try:
                if saves:
                    began_at = time.monotonic()
                    self._insist(partial(self._disk.append, *_merged(saves)))
                    took_s = time.monotonic() - began_at
                    self._reports.add(self._handle_saves, saves[-1].token, turns, took_s)
                    saves, turns = [], 0
                if job is None:
                    return
                if job is not _FLUSH:
                    job()
                    self._reports.add(self._note_done)
            except _ClosingError:
                return

    def _insist(self, write: Callable[[], None]) -> None:
        """Write, and again until the disk takes it."""
        while True:
            try:
                write()
            except StorageError as error:
                self._reports.add(self._handle_refused, error)
                if self._is_closing.wait(RETRY_S):
                    raise _ClosingError from error
            else:
                return


class _Reports:
    """What the thread tells the loop, which is called, or sleeps until there is something.

    `add` is the thread's, the rest the loop's.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._reports = deque[Callable[[], None]]()
        self._lock = threading.Lock()
        """For what follows."""
        self._is_expected = False
        self._arrived = threading.Lock()
        """Released when something has come that is expected."""
        self._arrived.acquire()

    def add(self, report: Callable[..., None], *values: object) -> None:
        """Have the loop call `report`, after all that was added before."""
        with self._lock:
            self._reports.append(partial(report, *values))
            # Asked after it is there: the loop may take the ones before it at any moment.
            is_first = len(self._reports) == 1
            if self._is_expected:
                self._is_expected = False
                self._arrived.release()
                return
        if not is_first:
            return  # the loop has been called
        try:
            self._loop.call_soon_threadsafe(self._take)
        except RuntimeError:
            # The loop has been closed: nobody is left to tell.
            logger.debug("the event loop has ended before the disk")

    def sleep(self, time_s: float) -> bool:
        """Wait for a report and take it; False when none has come."""
        with self._lock:
            waits = self._is_expected = not self._reports
        if waits and not self._arrived.acquire(timeout=time_s):
            with self._lock:
                if self._is_expected:
                    self._is_expected = False
                    return False
            # It has come just now.
            self._arrived.acquire()
        self._take()
        return True

    def _take(self) -> None:
        try:
            while self._reports:
                self._reports.popleft()()
        finally:
            if self._reports:
                # One has failed; the others are to be heard all the same.
                self._loop.call_soon(self._take)


def _merged(saves: Sequence[Save]) -> tuple[HardState, Sequence[LogEntry]]:
    """What one save would say in place of several."""
    if len(saves) == 1:
        return saves[0].hard_state, saves[0].entries
    entries: list[LogEntry] = []
    for save in saves:
        replace_entries(entries, save.entries)
    return saves[-1].hard_state, entries


def _flush() -> None:
    """Nothing but the end of a batch."""


_FLUSH: Final = _flush
