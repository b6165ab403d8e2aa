"""Applies committed Raft entries to the state machine in short time slices.

Time slicing keeps a long run of entries, or one expensive command, from delaying gossip and DNS. An
expensive command is applied incrementally, and the state must not be read between its steps.
Readers wait until `is_readable` is true, or call `finish` if they cannot wait.
"""

import asyncio
from collections.abc import Callable, Generator, Iterable, Iterator
from types import GeneratorType
from typing import Any, Final, Protocol

from svcmesh.lib.loop.callbacks import resolve_future
from svcmesh.raft.machine import Raft
from svcmesh.raft.types import EntryKind, LogEntry, LogIndex

APPLY_S_MAX: Final = 0.004
"""Time after which applying entries yields to the event loop, at the end of a step."""
APPLY_ENTRIES: Final = 1024
"""Maximum number of entries applied before yielding to the event loop."""


class StateMachine(Protocol):
    """The replicated state machine. `begin` must be deterministic."""

    def begin(self, index: int, command: bytes) -> Any:  # noqa: ANN401 -- the result
        """Apply a command and return its result, or a generator that applies it in steps.

        The generator's return value is the result. This method must not raise.
        """

    @property
    def is_cleaned_up(self) -> bool:
        """Whether the last command has no deferred cleanup left."""

    def clean_up(self, should_pause: Callable[[], bool]) -> None:
        """Run deferred cleanup until done or `should_pause` returns True. Reads are unaffected."""

    @property
    def is_restoring(self) -> bool:
        """Whether a snapshot restore that will replace the current state is in progress."""

    def freeze(self) -> Iterator[bytes]:
        """Return a point-in-time snapshot in chunks. Commands may be applied between chunks."""

    def load(self, state: Iterable[bytes]) -> Any:  # noqa: ANN401 -- for `restore` only
        """Decode a snapshot for `restore` without changing the state. Safe on any thread.

        Raises:
            DecodeError: The snapshot is malformed.
        """

    def restore(self, loaded: Any) -> None:  # noqa: ANN401 -- from `load`
        """Replace the current state with the result of `load`."""


class LogOwner(Protocol):
    """The holder of the current `Raft` instance, which bootstrap and recovery replace."""

    raft: Raft


class Applier:
    """Applies committed entries, tracks the applied index, and wakes waiting readers."""

    def __init__(
        self,
        machine: StateMachine,
        owner: LogOwner,
        *,
        applied: LogIndex,
        on_applied: Callable[[LogEntry, object], None],
        on_slice: Callable[[], None],
    ) -> None:
        """Start at index `applied`. `on_slice` is called after each time slice."""
        self.applied = applied
        """The index of the last fully applied entry."""
        self._machine, self._owner = machine, owner
        self._on_applied, self._on_slice = on_applied, on_slice
        self._loop = asyncio.get_running_loop()
        self._waiting: list[tuple[LogIndex, asyncio.Future[None]]] = []
        self._is_scheduled = self._is_deferred = self._is_closed = False
        self._steps: Generator[None, None, object] | None = None
        """The remaining steps of the entry after `applied`, if it is partially applied."""
        self._readers: list[asyncio.Future[None]] = []
        """Futures to resolve when no entry is partially applied."""

    def apply_committed(self, *, is_urgent: bool) -> None:
        """Start applying committed entries: now if `is_urgent`, otherwise after `resume`.

        This does nothing if applying is already scheduled or deferred.
        """
        if self._is_scheduled:
            return
        if is_urgent:
            self._apply_slice()
        else:
            self._is_scheduled = self._is_deferred = True

    def resume(self) -> None:
        """Schedule the entries that `apply_committed` deferred, if any.

        They are applied two event loop iterations later, so that a follower first saves new entries
        and acknowledges them to the leader.
        """
        if self._is_deferred:
            self._is_deferred = False
            self._loop.call_soon(self._loop.call_soon, self._apply_slice)

    @property
    def is_readable(self) -> bool:
        """Whether the state is safe to read because no entry is partially applied."""
        return self._steps is None

    def wait_until_readable(self, reader: asyncio.Future[None]) -> None:
        """Resolve `reader` once the partially applied Raft entry has been fully applied.

        Call this only while `is_readable` is False. Otherwise `reader` stays pending until more
        entries are applied.
        """
        self._readers.append(reader)

    def finish(self) -> None:
        """Finish any partially applied entry, blocking the event loop as long as necessary."""
        if self._steps is not None:
            (entry,) = self._owner.raft.log.between(self.applied, LogIndex(self.applied + 1))
            self._apply(entry, lambda: False)

    def restored(self, applied: LogIndex) -> None:
        """Reset the applied index after the state machine was restored from a snapshot."""
        self.applied, self._steps = applied, None
        self._wake()

    def wait(self, index: LogIndex, waiting: asyncio.Future[None]) -> None:
        """Set the result of `waiting` as soon as `index` is applied."""
        if self.applied >= index:
            waiting.set_result(None)
        else:
            self._waiting.append((index, waiting))

    def close(self) -> list[asyncio.Future[None]]:
        """Stop applying entries and return the futures that are still waiting."""
        self._is_closed = True
        waiting, self._waiting = self._waiting, []
        readers, self._readers = self._readers, []
        return [*readers, *(future for _, future in waiting)]

    def _apply_slice(self) -> None:
        self._is_scheduled = False
        if self._is_closed:
            return
        ends_at = self._loop.time() + APPLY_S_MAX

        def is_over() -> bool:
            return self._loop.time() > ends_at

        machine, log = self._machine, self._owner.raft.log
        through = LogIndex(min(log.commit, self.applied + APPLY_ENTRIES))
        for entry in log.between(self.applied, through):
            was_readable = self._steps is None
            if was_readable and not machine.is_cleaned_up:
                machine.clean_up(is_over)
                if not machine.is_cleaned_up:
                    break
            self._apply(entry, is_over)
            # Check the time after every entry, because a transaction can contain 64 writes. After
            # an incremental entry, stop so that waiting readers can run.
            if not (was_readable and self._steps is None) or self._loop.time() > ends_at:
                break
        else:
            if not machine.is_cleaned_up:
                machine.clean_up(is_over)
        if self._readers or self._waiting:
            self._wake()
        if self.applied < log.commit or not machine.is_cleaned_up:
            self._is_scheduled = True
            self._loop.call_soon(self._apply_slice)
        self._on_slice()

    def _apply(self, entry: LogEntry, is_over: Callable[[], bool]) -> None:
        """Start or continue applying an entry, until it is done or `is_over` returns True."""
        result: object = None
        if entry.kind == EntryKind.COMMAND:
            result = self._steps or self._machine.begin(entry.index, entry.data)
            # Clear this first. If the generator raises, resuming it later would look like success.
            self._steps = None
            if isinstance(result, GeneratorType):
                steps = result
                try:
                    next(steps)
                    while not is_over():
                        next(steps)
                except StopIteration as end:
                    result = end.value
                else:
                    self._steps = steps
                    return
        self.applied = entry.index
        self._on_applied(entry, result)

    def _wake(self) -> None:
        ready: list[asyncio.Future[None]] = []
        if self._readers and self.is_readable:
            ready, self._readers = self._readers, ready
        if self._waiting:
            ready += [waiting for index, waiting in self._waiting if index <= self.applied]
            self._waiting = [item for item in self._waiting if item[0] > self.applied]
        for waiting in ready:
            resolve_future(waiting, None)
