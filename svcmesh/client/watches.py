"""Watches: the instances of a service now, and again whenever they change.

`WatchState` has the rules of blocking queries, when to ask the agent again and from which index:

| what happened                   | index asked from     | earliest time of the next question |
|---------------------------------|----------------------|------------------------------------|
| an answer, index not below ours | the answer's         | `pace_s` after the question        |
| an answer, index below ours     | 0: of another run    | `pace_s` after the question        |
| an answer without an index      | 0                    | `poll_s` after it                  |
| a failure                       | 0: maybe another run | a pause that doubles, with jitter  |
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final, Generic, TypeVar

from svcmesh.client.errors import (
    AgentUnreachableError,
    BadAnswerError,
    ClientClosedError,
    ClientError,
    RequestRefusedError,
)
from svcmesh.client.instances import Instance, ServiceQuery
from svcmesh.client.transport import JsonAnswer, Transport
from svcmesh.lib.golang.urls import path_segment

logger = logging.getLogger("svcmesh.client")

T = TypeVar("T")

KEYS: Final = "/v1/kv/"
"""Below it, that there is no such thing is an answer: without an index, so it is polled."""
NOT_FOUND: Final = 404


@dataclass(frozen=True, kw_only=True, slots=True)
class WatchConfig:
    """How eagerly a watch asks."""

    wait_s: float = 55.0
    """How long the agent may hold a question back. An agent whose host vanished is noticed after
    this and a sixteenth of it."""
    pace_s: float = 0.05
    """Least time between two questions, so that a service that flaps does not keep us busy."""
    poll_s: float = 5.0
    """Pause where answers have no index to wait for."""
    retry_s_min: float = 0.25
    retry_s_max: float = 15.0

    def __post_init__(self) -> None:
        """Check the relations of the fields."""
        if not (0 < self.wait_s <= 600 and self.pace_s >= 0 and self.poll_s > 0):
            raise ValueError("0 < wait_s <= 600, pace_s >= 0 and poll_s > 0 are needed")
        if not 0 < self.retry_s_min <= self.retry_s_max:
            raise ValueError("0 < retry_s_min <= retry_s_max is needed")


def retry_pause_s(failures: int, *, least_s: float, most_s: float, rng: Random) -> float:
    """How long to wait after this many failures in a row: doubling, the upper half at random.

    The jitter keeps the many watchers of one agent from coming back at once when it restarts.
    """
    longest_s = min(most_s, least_s * 2.0 ** min(failures - 1, 32))
    return rng.uniform(longest_s / 2, longest_s)


class WatchState:
    """The index to ask from and the time to ask at. `now` is monotonic seconds."""

    def __init__(self, config: WatchConfig, *, now: float, rng: Random) -> None:
        self.index = 0
        """0: answer at once."""
        self.ask_at = now
        self.failures = 0
        """In a row."""
        self._config, self._rng = config, rng
        self._asked_at = now

    def handle_asked(self, *, now: float) -> None:
        """Take in that the question was sent."""
        self._asked_at = now

    def handle_answer(self, index: int, *, now: float) -> None:
        """Take in an answer's index; 0 when it had none."""
        self.failures = 0
        if index <= 0:
            self.index = 0
            self.ask_at = now + self._config.poll_s * self._rng.uniform(0.9, 1.1)
            return
        self.index = 0 if index < self.index else index
        self.ask_at = max(now, self._asked_at + self._config.pace_s)

    def handle_failure(self, *, now: float) -> None:
        """Take in that there was no answer."""
        self.failures += 1
        # The agent may come back as another run, or another agent: its whole answer is wanted.
        self.index = 0
        self.ask_at = now + retry_pause_s(
            self.failures,
            least_s=self._config.retry_s_min,
            most_s=self._config.retry_s_max,
            rng=self._rng,
        )


class BlockingQuery(Generic[T]):
    """One question to the agent, which holds it back until there is another answer."""

    def __init__(
        self,
        transport: Transport,
        path: str,
        query: Sequence[tuple[str, str]],
        read: Callable[[JsonAnswer], T],
        config: WatchConfig,
        *,
        call_timeout_s: float,
        rng: Random,
    ) -> None:
        """`read` makes of an answer what `ask` gives, or raises `BadAnswerError`."""
        self._transport, self._path, self._query = transport, path, query
        self._read, self._config, self._rng = read, config, rng
        self._call_timeout_s = call_timeout_s
        self._state: WatchState | None = None

    async def ask(self) -> tuple[T, int]:
        """Ask once, when it is time; the answer and its index.

        Raises:
            ClientError: There is none. It may be asked again.
        """
        clock, config = asyncio.get_running_loop().time, self._config
        state = self._state = self._state or WatchState(config, now=clock(), rng=self._rng)
        if (pause_s := state.ask_at - clock()) > 0:
            await self._transport.pause(pause_s)
        state.handle_asked(now=clock())
        query, timeout_s = [*self._query], self._call_timeout_s
        if state.index:
            query += [("index", str(state.index)), ("wait", f"{config.wait_s:g}s")]
            # An agent holds a question back for up to a sixteenth longer than it was asked to.
            timeout_s += config.wait_s * 17 / 16
        try:
            answer = await self._answer(query, timeout_s)
            value = self._read(answer)
        except ClientError:
            state.handle_failure(now=clock())
            raise
        state.handle_answer(answer.index, now=clock())
        return value, answer.index

    async def _answer(self, query: Sequence[tuple[str, str]], timeout_s: float) -> JsonAnswer:
        try:
            return await self._transport.get(self._path, query, timeout_s=timeout_s)
        except RequestRefusedError as error:
            # Of all else, whoever does not know it is no agent.
            if error.status != NOT_FOUND or not self._path.startswith(KEYS):
                raise
            return JsonAnswer(None, 0)


class ServiceWatch:
    """An asynchronous iterator over the instances of a service, whole each time.

    Asks only while somebody waits for the next change, so a slow reader misses states in between
    and never lags behind; there is no task to end. While the agent is down it waits for it.
    Iteration ends when the watch or its client is closed. Not for several tasks at once.
    """

    def __init__(
        self,
        transport: Transport,
        query: ServiceQuery,
        config: WatchConfig,
        *,
        call_timeout_s: float,
        rng: Random,
    ) -> None:
        self.query = query
        self.failure: ClientError | None = None
        """Why there was no answer last time; None while all is well."""
        self._question = BlockingQuery(
            transport,
            f"/v1/health/service/{path_segment(query.service)}",
            query.parameters(),
            lambda answer: query.read(answer.value),
            config,
            call_timeout_s=call_timeout_s,
            rng=rng,
        )
        self._last: tuple[Instance, ...] | None = None
        self._is_closed = False

    def __aiter__(self) -> "ServiceWatch":
        return self

    async def __anext__(self) -> tuple[Instance, ...]:
        """Wait for instances other than the last ones; the first time, for any answer.

        Raises:
            RequestRefusedError: The question is wrong, and would be for ever.
            StopAsyncIteration: The watch or its client is closed.
        """
        while not self._is_closed:
            try:
                instances = await self.ask()
            except ClientClosedError:
                break
            if instances is not None and instances != self._last:
                self._last = instances
                return instances
        raise StopAsyncIteration

    def close(self) -> None:
        """End the iteration, at the next turn. Cancel the task that waits to end it at once."""
        self._is_closed = True

    async def ask(self) -> tuple[Instance, ...] | None:
        """Ask once, when it is time; the answer, or None when there was none.

        Raises:
            RequestRefusedError: The question is wrong. It may be asked again, in case the agent
                thinks otherwise some day.
            ClientClosedError: The client is closed.
        """
        try:
            instances, _ = await self._question.ask()
        except (AgentUnreachableError, BadAnswerError, RequestRefusedError) as error:
            if self.failure is None:
                logger.warning("watching %s: %s", self.query.service, error)
            self.failure = error
            if isinstance(error, RequestRefusedError) and error.is_final:
                raise
            return None
        if self.failure is not None:
            logger.info("watching %s: the agent answers again", self.query.service)
            self.failure = None
        return instances
