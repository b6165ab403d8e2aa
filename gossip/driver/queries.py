"""The application's interface to a running query and its responses."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

from gossip.serf.events import QueryAcked, QueryAnswered, QueryFinished, QueryId
from gossip.types import MemberName


@dataclass(frozen=True, slots=True)
class QueryAnswer:
    """One member's response to a query."""

    member: MemberName
    payload: bytes


class QueryCall:
    """A running query: an async iterator over its responses, which ends at the query timeout.

    Responses are buffered until they are consumed, at most one per member.
    """

    def __init__(self, query: QueryId, *, end: Callable[[QueryId], None]) -> None:
        self.id = query
        self.acked: list[MemberName] = []
        """The members that acknowledged the query, if `wants_acks` was set."""
        self._end = end
        self._answers: deque[QueryAnswer] = deque()
        self._is_finished = False
        self._changed = asyncio.Event()

    def __aiter__(self) -> AsyncIterator[QueryAnswer]:
        return self

    async def __anext__(self) -> QueryAnswer:
        while not self._answers:
            if self._is_finished:
                raise StopAsyncIteration
            self._changed.clear()
            await self._changed.wait()
        return self._answers.popleft()

    async def finished(self) -> list[QueryAnswer]:
        """Wait for the query to finish, and return the responses not yet consumed."""
        while not self._is_finished:
            self._changed.clear()
            await self._changed.wait()
        answers, self._answers = [*self._answers], deque()
        return answers

    def close(self) -> None:
        """Stop waiting for responses. Those already received can still be consumed."""
        if not self._is_finished:
            self._end(self.id)

    def take(self, event: QueryAcked | QueryAnswered | QueryFinished) -> None:
        """Record an ack, a response or the end of this query. Called by the driver."""
        match event:
            case QueryAcked():
                self.acked.append(event.member)
            case QueryAnswered():
                self._answers.append(QueryAnswer(event.member, event.payload))
            case QueryFinished():
                self._is_finished = True
        self._changed.set()


class QueryCalls:
    """The running outgoing queries, by ID."""

    def __init__(self, *, end: Callable[[QueryId], None]) -> None:
        self._end = end
        self._calls: dict[QueryId, QueryCall] = {}

    def add(self, query: QueryId) -> QueryCall:
        """Create and register the `QueryCall` for a query that was just sent."""
        call = self._calls[query] = QueryCall(query, end=self._end)
        return call

    def dispatch(self, event: QueryAcked | QueryAnswered | QueryFinished) -> None:
        """Pass a query event to its `QueryCall`, if the query is still running."""
        call = self._calls.get(event.query)
        if call is None:
            return
        if isinstance(event, QueryFinished):
            del self._calls[event.query]
        call.take(event)

    def close(self) -> None:
        """Finish all running queries."""
        for query in [*self._calls]:
            self.dispatch(QueryFinished(query))
