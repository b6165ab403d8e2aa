"""Batches writes to the leader: those from one event loop iteration share an RPC.

Each write is packed once, by the agent that receives it, and stays packed until the leader proposes
it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.callbacks import Done, callback_to_future, invoke_callback
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.net.rpc import ErrorCode, OutcomeUnknownError
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.store.forwarding.leader_wait import RETRY_S, LeaderWaitPolicy
from svcmesh.store.results import MAY_HAPPEN, NoLeaderError
from svcmesh.store.state import CommandAnswer
from svcmesh.store.state.commands import AnyCommand
from svcmesh.store.state.entries import encode_forwarded

BATCH_WRITES_MAX: Final = 512
BATCH_BYTES_MAX: Final = 1024 * 1024
"""Limit per RPC. A single write may exceed it."""

PackedWrite = bytes
_Waiting = tuple[PackedWrite, Done, str | None]
"""A packed write, its callback and its token (`net/rpc/token_context.py`)."""


def malformed_response_error() -> OutcomeUnknownError:
    """Return the error for a write whose outcome is unknown because the response was malformed."""
    return OutcomeUnknownError(f"the server's response to the write was malformed; it {MAY_HAPPEN}")


def verdict_of(outcome: object) -> CommandAnswer:
    """Convert a write's response, `NoLeaderError` or `OutcomeUnknownError` to its wire format.

    That is [outcome, value], where the outcome is the state machine's `ok` or `error`, or an
    `ErrorCode`. Any other exception is raised.
    """
    match outcome:
        case list():
            return outcome
        case NoLeaderError():
            return [ErrorCode.NO_LEADER, str(outcome)]
        case OutcomeUnknownError():
            return [ErrorCode.OUTCOME_UNKNOWN, str(outcome)]
        case BaseException():
            raise outcome
        case _:
            raise AssertionError(f"unexpected write outcome: {outcome!r}")


class WriteBatches:
    """Collects writes into batches, and delivers each write's result to its caller.

    `forward` sends a batch to the leader and returns one result per write. `begin` is the fast path
    without a task: it calls back with the results or an error, or returns False if it cannot send.
    """

    def __init__(
        self,
        forward: Callable[[list[PackedWrite]], Awaitable[list[Any]]],
        begin: Callable[[list[PackedWrite], Done], bool],
        leader_wait: LeaderWaitPolicy,
    ) -> None:
        self._forward, self._begin, self._leader_wait = forward, begin, leader_wait
        self._loop = asyncio.get_running_loop()
        self._waiting: list[_Waiting] = []
        self._tasks = BackgroundTasks()

    def add(self, command: AnyCommand) -> asyncio.Future[CommandAnswer]:
        """Queue a write, and return a future for its result.

        The future may fail with `NoLeaderError`, `StoreError` or `OutcomeUnknownError`.
        """
        return callback_to_future(partial(self.begin, command))

    def begin(self, command: AnyCommand, done: Done) -> None:
        """Queue a write. `done` is called with its result or an error."""
        self._enqueue((encode_forwarded(command), done, TOKEN.get()))

    def _enqueue(self, write: _Waiting) -> None:
        if not self._waiting:
            self._loop.call_soon(self._send)
        self._waiting.append(write)

    def _send(self) -> None:
        waiting, self._waiting = self._waiting, []
        for batch in _batches(waiting):
            TOKEN.set(batch[0][2])
            if not self._begin(
                [packed for packed, *_ in batch], partial(self._handle_results, batch)
            ):
                self._tasks.spawn(self._send_batch(batch))

    def _handle_results(
        self, batch: Sequence[_Waiting], verdicts: list[Any] | SvcmeshError
    ) -> None:
        """Deliver the results of a batch that was sent without a task.

        If the server knew no leader, resend the batch in a task, which tries every server.
        """
        if isinstance(verdicts, NoLeaderError):
            self._tasks.spawn(self._send_batch(batch))
        else:
            self._finish(batch, verdicts)

    async def _send_batch(self, batch: Sequence[_Waiting]) -> None:
        TOKEN.set(batch[0][2])
        try:
            verdicts = await self._forward([packed for packed, *_ in batch])
        except SvcmeshError as error:
            self._finish(batch, error)
        except asyncio.CancelledError:
            text = f"the agent stopped before the write was confirmed; it {MAY_HAPPEN}"
            self._finish(batch, OutcomeUnknownError(text))
            raise
        else:
            self._finish(batch, verdicts)

    def _finish(self, batch: Sequence[_Waiting], verdicts: list[Any] | SvcmeshError) -> None:
        if isinstance(verdicts, SvcmeshError):
            for write in batch:
                self._deliver(write, verdicts)
            return
        # If the leader returned too few results, the outcome of the remaining writes is unknown.
        missing = [
            [
                ErrorCode.OUTCOME_UNKNOWN,
                f"the leader returned no result for the write; it {MAY_HAPPEN}",
            ]
        ] * (len(batch) - len(verdicts))
        for write, verdict in zip(batch, [*verdicts, *missing], strict=False):
            self._deliver(write, _read_verdict(verdict))

    def _deliver(self, write: _Waiting, answer: CommandAnswer | SvcmeshError) -> None:
        if isinstance(answer, NoLeaderError) and self._leader_wait.should_retry():
            # The write was not applied, so it is safe to retry with the next leader.
            self._loop.call_later(RETRY_S, self._enqueue, write)
            return
        if not isinstance(answer, SvcmeshError):
            self._leader_wait.record_leader()
        _, done, _ = write
        invoke_callback(done, answer)


def _read_verdict(verdict: object) -> CommandAnswer | SvcmeshError:
    match verdict:
        case ["ok" | "error", _]:
            return list(verdict)
        case [ErrorCode.NO_LEADER, str() as reason]:
            return NoLeaderError.from_message(reason)
        case [ErrorCode.OUTCOME_UNKNOWN, str() as reason]:
            return OutcomeUnknownError(reason)
        case _:
            return malformed_response_error()


def _batches(waiting: Sequence[_Waiting]) -> Iterator[Sequence[_Waiting]]:
    start, size_bytes = 0, 0
    for position, (packed, _, token) in enumerate(waiting):
        is_full = size_bytes + len(packed) > BATCH_BYTES_MAX or position - start >= BATCH_WRITES_MAX
        if position > start and (is_full or token != waiting[start][2]):
            yield waiting[start:position]
            start, size_bytes = position, 0
        size_bytes += len(packed)
    yield waiting[start:]
