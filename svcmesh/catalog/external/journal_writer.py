"""Writes the journal in which every agent saves external nodes, prepared queries and policies.

No agent would register these records again, so if the whole datacenter stops, only the copies on
disk remain. The journal is written in the background. The agent that accepts a write awaits
`saved`. `recovery.py` reads the journal at startup.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from svcmesh.catalog.records import Kind, QueryRecord
from svcmesh.catalog.replica.external.journal_format import Replay, Transaction, replay_untrusted
from svcmesh.catalog.replica.external.store import ExternalStore
from svcmesh.errors import StorageError
from svcmesh.lib.disk.group_commit import resolve_write_waiters
from svcmesh.lib.disk.journal import HEADER_2, Journal
from svcmesh.lib.loop.bounded_dict import RepeatSuppressor
from svcmesh.lib.loop.events import is_set_within
from svcmesh.lib.loop.send_budget import SendBudget
from svcmesh.lib.loop.threads import ThreadPacer, WorkerThread

logger = logging.getLogger("agent.catalog")

FILE_NAME: Final = "external.journal"
REST_S: Final = 0.05
"""Pause between commits if no caller is waiting, so that changes share an fsync."""
CLIENT_COMMITS_PER_S: Final = 0.5
CLIENT_COMMITS_BURST: Final = 10
"""Limit the commits for which no caller waits, so that a busy writer costs a client little."""
RETRY_S: Final = 1.0
RETRY_S_MAX: Final = 30.0
RETRY_FACTOR: Final = 20
"""The pause after a failed write is this multiple of its duration, within the two limits."""
REPEAT_LOG_S: Final = 60.0
SPARE_ROWS: Final = 4000
SPARE_BYTES: Final = 16 * 1024 * 1024
"""The journal is compacted when it exceeds twice its necessary size by one of these."""

_STOPPED: Final = (
    f"{FILE_NAME} is no longer being written, so this agent does not save changes to external "
    "records until it is restarted"
)


class TransactionJournal:
    """Appends transactions to a journal, and compacts it. All calls block."""

    def __init__(self, journal: Journal, replay: Replay, is_awaited: Callable[[], bool]) -> None:
        """`replay` is the result of reading `journal`. See `ThreadPacer` for `is_awaited`."""
        self._is_awaited = is_awaited
        journal.header = HEADER_2
        self._journal, self._is_appendable = journal, replay.is_appendable
        self._row_count, self._queries = replay.row_count, Counter(replay.query_ids)
        self._size_bytes = sum(map(len, journal.values.values()))
        live_bytes = sum(row.size_bytes for row in replay.content.rows.values() if row)
        self._compacted_bytes = min(self._size_bytes, live_bytes)
        self._tokens: dict[str, str] = {}
        """The saved token of each prepared query that has one."""
        self.has_former_token = False
        """Whether a query's token was replaced or deleted since the last compaction."""
        self._note_tokens(replay.content)

    def commit(self, changes: Transaction, *, key_count: int) -> None:
        """Save `changes`, after which `key_count` records and tombstones exist.

        Raises:
            OSError: The write failed.
        """
        batch_count = len(self._journal.values)
        if (
            not self._is_appendable
            or self._row_count + batch_count > 2 * key_count + SPARE_ROWS
            or self._size_bytes > 2 * self._compacted_bytes + SPARE_BYTES
        ):
            self._rewrite(changes)
        else:
            values = changes.pack(after=batch_count)
            self._journal.commit(values)
            self._count(changes, values)

    def move_to(self, path: Path, changes: Transaction) -> None:
        """Save the content and `changes` at `path`, and empty the journal. May raise OSError."""
        content = replay_untrusted(self._journal.values).content
        content.update(changes)
        copy = Journal(path)
        copy.header = HEADER_2
        copy.replace(content.pack(after=0))
        self._is_appendable = False
        self._journal.replace({})

    def drop_old_queries(self) -> None:
        """Compact the journal if it may hold superseded prepared queries. May raise OSError."""
        is_unknown = self._journal.values and not self._is_appendable
        if is_unknown or self.has_former_token or self._queries.total() > len(self._queries):
            self._rewrite(None)

    def _rewrite(self, changes: Transaction | None) -> None:
        pacer = ThreadPacer(self._is_awaited)
        content = replay_untrusted(self._journal.values, on_batch=pacer.end_step).content
        if changes is not None:
            content.update(changes)
            content.drop_removals()
        values = content.pack(after=0, on_batch=pacer.end_step)
        self._journal.replace(values)
        self._row_count = self._size_bytes = 0
        self._queries.clear()
        self._tokens.clear()
        self.has_former_token = False
        self._count(content, values)
        self._is_appendable, self._compacted_bytes = True, self._size_bytes

    def _count(self, changes: Transaction, values: dict[str, bytes]) -> None:
        self._row_count += len(changes.rows)
        self._size_bytes += sum(map(len, values.values()))
        self._queries.update(id_ for _, kind, id_ in changes.rows if kind == Kind.QUERY)
        self._note_tokens(changes)

    def _note_tokens(self, changes: Transaction) -> None:
        for (_, kind, id_), row in changes.rows.items():
            if kind == Kind.QUERY:
                query = None if row is None else row.entry().body
                token = query.token if isinstance(query, QueryRecord) else ""
                self.has_former_token |= self._tokens.pop(id_, token) != token
                if token:
                    self._tokens[id_] = token


class ExternalFile:
    """A background task that saves the changes of `store`, from its creation until `close`."""

    def __init__(
        self,
        journal: Journal,
        replay: Replay,
        store: ExternalStore,
        *,
        datacenter: str,
        is_server: bool,
    ) -> None:
        """`replay` is the result of reading `journal`."""
        self._loop = asyncio.get_running_loop()
        self._journal, self._store = TransactionJournal(journal, replay, self._has_waiter), store
        self._datacenter, self._is_server = datacenter, is_server
        self.unshared_ms = self._saved_unshared_ms = replay.content.unshared_ms
        """The value of `Transaction.unshared_ms` for the next commit."""
        self.cluster_ids = self._saved_cluster_ids = replay.content.cluster_ids
        """The value of `Transaction.cluster_ids` for the next commit."""
        self._unwritten = Transaction()
        self._move: tuple[Path, Transaction] | None = None
        """The arguments of a `TransactionJournal.move_to` that must precede the next commit."""
        self._budget = SendBudget.full(
            CLIENT_COMMITS_PER_S, CLIENT_COMMITS_BURST, now=self._loop.time()
        )
        self._is_changed = asyncio.Event()
        self._is_awaited = asyncio.Event()
        """Set when a caller waits in `saved` or `close`, to skip the pause between commits."""
        self._is_past_unwanted = self._is_closing = False
        self._waiting: list[asyncio.Future[None]] = []
        self._error_suppressor = RepeatSuppressor(REPEAT_LOG_S)
        self._thread = WorkerThread("external-journal")
        store.track_changes()
        self._task = self._loop.create_task(self._run())
        self._task.add_done_callback(self._on_task_done)

    @property
    def has_unsaved(self) -> bool:
        is_outdated = (
            self.unshared_ms != self._saved_unshared_ms
            or self.cluster_ids != self._saved_cluster_ids
        )
        return is_outdated or self._store.has_unsaved or bool(self._unwritten)

    def note_change(self) -> None:
        """Wake the background writer to persist new changes."""
        self._is_changed.set()

    def set_aside(self, path: Path) -> None:
        """Schedule moving everything so far to `path`. Later changes start a new journal."""
        # A commit in another thread may be reading `_unwritten`.
        changes = Transaction()
        for part in (self._unwritten, self._take_changes()):
            changes.update(part)
        self._move, self._unwritten = (path, changes), Transaction()
        self._is_changed.set()

    def forget_past(self) -> None:
        """Schedule the removal of superseded prepared queries, which may hold secrets."""
        self._is_past_unwanted = True
        self._is_changed.set()

    async def saved(self) -> None:
        """Wait until all changes made so far are durable.

        Raises:
            StorageError: The write failed or the writer has stopped. The records are still in
                effect, and other agents may have persisted them.
        """
        if self._task.done():
            raise StorageError(_STOPPED)
        done: asyncio.Future[None] = self._loop.create_future()
        self._waiting.append(done)
        self._is_changed.set()
        self._is_awaited.set()
        await done

    async def close(self) -> None:
        """Write the remaining changes and stop the background task."""
        self._is_closing = True
        self._is_changed.set()
        self._is_awaited.set()
        await self._task

    def _has_waiter(self) -> bool:
        return bool(self._waiting) or self._is_closing

    async def _run(self) -> None:
        while not self._is_closing:
            await self._is_changed.wait()
            self._is_changed.clear()
            is_awaited, started_at = self._is_awaited.is_set(), self._loop.time()
            if not self._is_closing:
                self._is_awaited.clear()
            is_written = await self._write_all()
            now, rest_s = self._loop.time(), REST_S
            if not is_written:
                self._is_changed.set()
                rest_s = min(max(RETRY_S, RETRY_FACTOR * (now - started_at)), RETRY_S_MAX)
            elif not (self._is_server or is_awaited):
                self._budget.spend(1, now=now)
                rest_s = max(REST_S, self._budget.free_at(now=now) - now)
            await is_set_within(self._is_awaited, rest_s)
        await self._write_all()

    async def _write_all(self) -> bool:
        """Write all pending changes. Return False if the disk write fails."""
        waiting = self._waiting[:]
        problem = await self._write() if self.has_unsaved else None
        is_done = problem is None and await self._drop_past()
        if is_done and self._error_suppressor.reset():
            logger.info("%s can be written again: nothing is lost", FILE_NAME)
        del self._waiting[: len(waiting)]
        resolve_write_waiters(waiting, problem)
        return is_done

    async def _write(self) -> StorageError | None:
        try:
            if self._move is not None:
                await self._thread.run(partial(self._journal.move_to, *self._move))
                self._move = None
            changes = self._unwritten
            changes.update(self._take_changes())
            key_count = self._store.key_count
            await self._thread.run(partial(self._journal.commit, changes, key_count=key_count))
        except OSError as error:
            problem = StorageError(f"cannot write {FILE_NAME}: {error.strerror}")
            self._log_error(
                f"{problem}; external records are in memory only until a write succeeds"
            )
            return problem
        self._unwritten = Transaction()
        self._saved_unshared_ms, self._saved_cluster_ids = changes.unshared_ms, changes.cluster_ids
        return None

    def _take_changes(self) -> Transaction:
        changes = self._store.take_unsaved()
        changes.datacenter, changes.unshared_ms = self._datacenter, self.unshared_ms
        changes.cluster_ids = self.cluster_ids
        return changes

    async def _drop_past(self) -> bool:
        """Remove superseded queries that may hold secrets. Return False if the write fails."""
        if not (self._is_past_unwanted or self._journal.has_former_token):
            return True
        # Clear the flag first, so that a concurrent request is not lost.
        self._is_past_unwanted = False
        try:
            await self._thread.run(self._journal.drop_old_queries)
        except OSError as error:
            self._is_past_unwanted = True
            self._log_error(
                f"cannot compact {FILE_NAME}, so it still has secrets of earlier records: "
                f"{error.strerror}"
            )
            return False
        return True

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._thread.close()
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("%s", _STOPPED, exc_info=error)
        resolve_write_waiters(self._waiting, StorageError(_STOPPED))

    def _log_error(self, text: str) -> None:
        if self._error_suppressor.is_due(now=self._loop.time()):
            logger.error("%s", text)
