"""Applies what is committed to the state machine, a slice of the loop's time after the other.

A long row of entries, or one command that leaves much to do, must not keep gossip and DNS waiting.
A command that is long itself is applied in steps. The state is not to be seen between two of them:
readers wait until it `is_whole`, and who cannot wait calls `finish`.
"""

import asyncio
from collections.abc import Callable, Generator, Iterable, Iterator
from types import GeneratorType
from typing import Any, Final, Protocol

from svcmesh.lib.loop.callbacks import settle
from svcmesh.raft.machine import Raft
from svcmesh.raft.types import EntryKind, LogEntry, LogIndex

APPLY_S_MAX: Final = 0.004
"""So long entries are applied before the loop gets its turn ..."""
APPLY_ENTRIES: Final = 1024
"""... and so many."""


class StateMachine(Protocol):
    """What the log is applied to. `begin` is a function of the state and its arguments alone."""

    def begin(self, index: int, command: bytes) -> Any:  # noqa: ANN401 -- the result
        """Change the state; the result goes to whoever proposed it, or a generator of steps to it.

        It does not raise.
        """

    @property
    def is_tidy(self) -> bool:
        """Whether the last command has left nothing to do."""

    def tidy(self, is_over: Callable[[], bool]) -> None:
        """Do what the last command has left to do, until `is_over`; reads notice nothing of it."""

    @property
    def is_restoring(self) -> bool:
        """Whether another state is on its way that will take the place of this one."""

    def freeze(self) -> Iterator[bytes]:
        """The present state in parts; commands may be applied between two of them."""

    def load(self, state: Iterable[bytes]) -> Any:  # noqa: ANN401 -- for `restore` only
        """Read a frozen state, on any thread; nothing changes.

        Raises:
            DecodeError: It is none.
        """

    def restore(self, loaded: Any) -> None:  # noqa: ANN401 -- from `load`
        """Take a state that was read for the present one."""


class LogOwner(Protocol):
    """Who has the log. It may take another one."""

    raft: Raft


class Applier:
    """Where the state machine stands in the log, and who waits for it to get further."""

    def __init__(
        self,
        machine: StateMachine,
        owner: LogOwner,
        *,
        applied: LogIndex,
        on_applied: Callable[[LogEntry, object], None],
        on_slice: Callable[[], None],
    ) -> None:
        """`on_slice` is called after each slice."""
        self.applied = applied
        """The last entry in the state machine."""
        self._machine, self._owner = machine, owner
        self._on_applied, self._on_slice = on_applied, on_slice
        self._loop = asyncio.get_running_loop()
        self._waiting: list[tuple[LogIndex, asyncio.Future[None]]] = []
        self._is_going_on = self._is_put_off = self._has_ended = False
        self._steps: Generator[None, None, object] | None = None
        """What is left of the entry after `applied`, if that was begun."""
        self._readers: list[asyncio.Future[None]] = []
        """Who waits until the state `is_whole`."""

    def go_on(self, *, is_urgent: bool) -> None:
        """Apply what is committed: at once, or when `resume` is called."""
        if self._is_going_on:
            return
        if is_urgent:
            self._apply_slice()
        else:
            self._is_going_on = self._is_put_off = True

    def resume(self) -> None:
        """Go on with what was put off, behind a save and the answer that follows it."""
        if self._is_put_off:
            self._is_put_off = False
            self._loop.call_soon(self._loop.call_soon, self._apply_slice)

    @property
    def is_whole(self) -> bool:
        """Whether the state is that after `applied`, with nothing of the next entry."""
        return self._steps is None

    def wait_until_whole(self, reader: "asyncio.Future[None]") -> None:
        """Set the result of `reader` as soon as the state `is_whole`."""
        self._readers.append(reader)

    def finish(self) -> None:
        """Bring an entry that was begun to its end, however long that takes."""
        if self._steps is not None:
            (entry,) = self._owner.raft.log.between(self.applied, LogIndex(self.applied + 1))
            self._apply(entry, lambda: False)

    def restored(self, applied: LogIndex) -> None:
        """The state machine was given another state."""
        self.applied, self._steps = applied, None
        self._wake()

    def wait(self, index: LogIndex, waiting: "asyncio.Future[None]") -> None:
        """Set the result of `waiting` as soon as `index` is applied."""
        if self.applied >= index:
            waiting.set_result(None)
        else:
            self._waiting.append((index, waiting))

    def close(self) -> list["asyncio.Future[None]"]:
        """Apply nothing from now on; who still waits."""
        self._has_ended = True
        waiting, self._waiting = self._waiting, []
        readers, self._readers = self._readers, []
        return [*readers, *(future for _, future in waiting)]

    def _apply_slice(self) -> None:
        self._is_going_on = False
        if self._has_ended:
            return
        ends_at = self._loop.time() + APPLY_S_MAX

        def is_over() -> bool:
            return self._loop.time() > ends_at

        machine, log = self._machine, self._owner.raft.log
        through = LogIndex(min(log.commit, self.applied + APPLY_ENTRIES))
        for entry in log.between(self.applied, through):
            was_whole = self._steps is None
            if was_whole and not machine.is_tidy:
                machine.tidy(is_over)
                if not machine.is_tidy:
                    break
            self._apply(entry, is_over)
            # After every one: a transaction may be 64 writes. Behind a long one come its readers.
            if not (was_whole and self._steps is None) or self._loop.time() > ends_at:
                break
        else:
            if not machine.is_tidy:
                machine.tidy(is_over)
        if self._readers or self._waiting:
            self._wake()
        if self.applied < log.commit or not machine.is_tidy:
            self._is_going_on = True
            self._loop.call_soon(self._apply_slice)
        self._on_slice()

    def _apply(self, entry: LogEntry, is_over: Callable[[], bool]) -> None:
        """Apply an entry, or go on with it, until `is_over`."""
        result: object = None
        if entry.kind == EntryKind.COMMAND:
            result = self._steps or self._machine.begin(entry.index, entry.data)
            # Should it fail, against its promise, what is left of it must not pass for its end.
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
        if self._readers and self.is_whole:
            ready, self._readers = self._readers, ready
        if self._waiting:
            ready += [waiting for index, waiting in self._waiting if index <= self.applied]
            self._waiting = [item for item in self._waiting if item[0] > self.applied]
        for waiting in ready:
            settle(waiting, None)
