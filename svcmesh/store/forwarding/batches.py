"""Writes on their way to the leader: those of one turn of the loop travel in one call.

Each is packed once, by the agent that takes it, and stays as it is until the leader proposes it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.loop.callbacks import Done, awaited, tell
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.net.rpc import OutcomeUnknownError
from svcmesh.net.rpc.packing import pack, unpack_untrusted
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.store.forwarding.leader_wait import ASK_AGAIN_S, LeaderWaitPolicy
from svcmesh.store.results import NoLeaderError
from svcmesh.store.state import CommandAnswer, CommandKind

BATCH_WRITES_MAX: Final = 512
BATCH_BYTES_MAX: Final = 1024 * 1024
"""Of one call; a single write may be larger."""

NO_LEADER: Final = "no-leader"
UNKNOWN: Final = "outcome-unknown"
"""Verdicts besides the state machine's `ok` and `error`."""

KINDS: Final = {kind.value: kind for kind in CommandKind}

PackedWrite = bytes
_Waiting = tuple[PackedWrite, Done, str | None]
"""And for which token (`net/rpc/token_context.py`)."""


def unpack_write_untrusted(packed: object) -> tuple[CommandKind, list[Any]]:
    """Read one write of a batch.

    Raises:
        DecodeError: It is none. The state machine checks the body.
    """
    if not isinstance(packed, bytes):
        raise DecodeError("write", "not packed")
    try:
        kind, body = unpack_untrusted(packed)
        command = KINDS[kind]
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        raise DecodeError("write", f"{error!r:.100}") from error
    if not isinstance(body, list):
        raise DecodeError("write", "a body is a list")
    return command, body


def formless() -> OutcomeUnknownError:
    """What is known of a write that a server has answered with something else."""
    return OutcomeUnknownError("the answer to a write has no form")


def verdict_of(outcome: object) -> CommandAnswer:
    """What became of a write, as it travels: the state machine's answer, or why there is none."""
    match outcome:
        case list():
            return outcome
        case NoLeaderError():
            return [NO_LEADER, str(outcome)]
        case OutcomeUnknownError():
            return [UNKNOWN, str(outcome)]
        case BaseException():
            raise outcome
        case _:
            raise AssertionError(f"no outcome of a write: {outcome!r}")


class WriteBatches:
    """Gathers writes, and hands each its answer.

    `pass_on` brings a batch to whoever leads, and returns one verdict for each write. `begin` does
    so without a task: it calls back with the verdicts or an error, or returns False.
    """

    def __init__(
        self,
        pass_on: Callable[[list[PackedWrite]], Awaitable[list[Any]]],
        begin: Callable[[list[PackedWrite], Done], bool],
        patience: LeaderWaitPolicy,
    ) -> None:
        self._pass_on, self._begin, self._patience = pass_on, begin, patience
        self._loop = asyncio.get_running_loop()
        self._waiting: list[_Waiting] = []
        self._tasks = BackgroundTasks()

    def add(self, kind: CommandKind, body: Sequence[object]) -> "asyncio.Future[CommandAnswer]":
        """Send a write along; its answer, or `NoLeaderError`, `OutcomeUnknownError`."""
        return awaited(partial(self.begin, kind, body))

    def begin(self, kind: CommandKind, body: Sequence[object], done: Done) -> None:
        """The same without a future."""
        self._wait((pack([kind, body]), done, TOKEN.get()))

    def _wait(self, write: _Waiting) -> None:
        if not self._waiting:
            self._loop.call_soon(self._send)
        self._waiting.append(write)

    def _send(self) -> None:
        waiting, self._waiting = self._waiting, []
        for batch in _batches(waiting):
            TOKEN.set(batch[0][2])
            if not self._begin([packed for packed, *_ in batch], partial(self._take, batch)):
                self._tasks.spawn(self._send_batch(batch))

    def _take(self, batch: Sequence[_Waiting], verdicts: list[Any] | SvcmeshError) -> None:
        """Take what `begin` has come to. Who knows no leader has done nothing: others may know."""
        if isinstance(verdicts, NoLeaderError):
            self._tasks.spawn(self._send_batch(batch))
        else:
            self._finish(batch, verdicts)

    async def _send_batch(self, batch: Sequence[_Waiting]) -> None:
        TOKEN.set(batch[0][2])
        try:
            verdicts = await self._pass_on([packed for packed, *_ in batch])
        except SvcmeshError as error:
            self._finish(batch, error)
        except asyncio.CancelledError:
            self._finish(batch, OutcomeUnknownError("the agent has stopped"))
            raise
        else:
            self._finish(batch, verdicts)

    def _finish(self, batch: Sequence[_Waiting], verdicts: list[Any] | SvcmeshError) -> None:
        if isinstance(verdicts, SvcmeshError):
            for write in batch:
                self._answer(write, verdicts)
            return
        # A leader that answers with too few has lost count of the others.
        missing = [[UNKNOWN, "no answer came"]] * (len(batch) - len(verdicts))
        for write, verdict in zip(batch, [*verdicts, *missing], strict=False):
            self._answer(write, _read_verdict(verdict))

    def _answer(self, write: _Waiting, answer: CommandAnswer | SvcmeshError) -> None:
        if isinstance(answer, NoLeaderError) and self._patience.is_left():
            # It has not happened: the next leader gets it.
            self._loop.call_later(ASK_AGAIN_S, self._wait, write)
            return
        if not isinstance(answer, SvcmeshError):
            self._patience.note_leader()
        _, done, _ = write
        tell(done, answer)


def _read_verdict(verdict: object) -> CommandAnswer | SvcmeshError:
    match verdict:
        case ["ok" | "error", _]:
            return list(verdict)
        case ["no-leader", str() as why]:
            return NoLeaderError.told(why)
        case ["outcome-unknown", str() as why]:
            return OutcomeUnknownError(why)
        case _:
            return formless()


def _batches(waiting: Sequence[_Waiting]) -> Iterator[Sequence[_Waiting]]:
    start, size_bytes = 0, 0
    for position, (packed, _, token) in enumerate(waiting):
        is_full = size_bytes + len(packed) > BATCH_BYTES_MAX or position - start >= BATCH_WRITES_MAX
        if position > start and (is_full or token != waiting[start][2]):
            yield waiting[start:position]
            start, size_bytes = position, 0
        size_bytes += len(packed)
    yield waiting[start:]
