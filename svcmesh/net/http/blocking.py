"""Queries that wait for a change: thousands of them, most for the same answer.

Those with one question wait together, on one watch, and none has a task. When it fires, the first
of them goes on to build the answer, which is then written to all others, directly to their
connections. All of it is done in slices, with turns for the event loop between: gossip does not
wait for it.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context
from functools import partial
from time import perf_counter
from typing import Final

from msgspec import Struct, field

from svcmesh.net.http.cache import CachedResponse, Question, Source, Topics
from svcmesh.net.http.messages import Pending, Request

WAKE_BATCH: Final = 50
"""Queries that go on by themselves in one turn of the event loop: a few milliseconds' work."""

SLICE_S: Final = 0.004
"""How long answers are written before the event loop gets its turn."""

ReadyFor = Callable[[Question], CachedResponse | None]

_TIMERS: Final = Context()
"""For all timers: else each would have one of its own."""


class Waiter(Pending):
    """The answer to a query that waits for a change.

    It is settled with None when the client has been answered already. Else it goes on.
    """

    __slots__ = ("deadline_at", "group", "index", "question", "request", "timer", "topics")

    def __init__(
        self, request: Request, question: Question, topics: Topics, index: int, deadline_at: float
    ) -> None:
        """Wait for a change of `topics`, after which an answer to `question` is above `index`."""
        super().__init__()
        self.request, self.question, self.topics = request, question, topics
        self.index, self.deadline_at = index, deadline_at
        self.group: _Group | None = None
        """Of those who wait for the same, as long as it does."""
        self.timer: asyncio.TimerHandle

    def is_let_in(self) -> bool:
        """Whether the client may still see what the others of the group may."""
        return True

    def go_on(self) -> None:
        """There is news, or its time is over, or the server closes."""
        raise NotImplementedError

    def cancel(self) -> None:
        """Nobody wants the answer any more."""
        super().cancel()
        self.leave()

    def leave(self) -> bool:
        """Wait no more; False if it did not."""
        group, self.group = self.group, None
        if group is None:
            return False
        self.timer.cancel()
        group.remove(self)
        return True


class _Group(Struct, eq=False):
    """Waiters who wait for the same."""

    question: Question
    topics: Topics
    forget: Callable[["_Group"], None]
    """Called when the last of them has gone before there was a change."""
    waiters: dict[Waiter, None] = field(default_factory=dict)
    cancel: Callable[[], object] | None = None
    """Cancels the watch; None when it has fired."""
    in_turn: deque[Waiter] = field(default_factory=deque)
    """After a change: who has not been seen to."""
    has_sent_one: bool = False
    """Whether a waiter is on its way to build the answer."""

    def remove(self, waiter: Waiter) -> None:
        """One of them waits no more."""
        del self.waiters[waiter]
        if not self.waiters and self.cancel is not None:
            self.forget(self)


class BlockingQueries:
    """All that wait for a change of one source."""

    def __init__(self, source: Source, ready_for: ReadyFor) -> None:
        """`ready_for` gives the answer to a question as it is now, if it has been built."""
        self._source, self._ready_for = source, ready_for
        self._groups: dict[tuple[Question, Topics], _Group] = {}
        self._fired: deque[_Group] = deque()
        self._due: deque[Callable[[], object]] = deque()
        """Who is to go on, in this turn of the event loop or a later one."""
        self._calls: set[asyncio.Future[bool]] = set()
        self._is_working = False
        self._is_closed = False

    def close(self) -> None:
        """Let everybody go, now and from now on."""
        self._is_closed = True
        for group in [*self._groups.values(), *self._fired]:
            for waiter in [*group.waiters]:
                self._send_on(waiter)
        for called in self._calls:
            _settle(called, is_called=False)

    @property
    def is_closed(self) -> bool:
        """Whether nobody may wait any more."""
        return self._is_closed

    def is_known(self, topics: Topics, index: int) -> bool:
        """Whether who has seen `index` knows all there is of `topics`, and may wait for more."""
        # One above ours is of another run or another agent: it says nothing.
        source = self._source
        is_known: bool = 0 < index <= source.index and source.topic_index(topics) <= index
        return is_known and not self._is_closed

    def add(self, waiter: Waiter) -> None:
        """Have it wait, from now on.

        It is answered with what is ready for its question, if that is news to it and it says at
        that moment that the client may see it.
        """
        key = (waiter.question, waiter.topics)
        group = self._groups.get(key)
        if group is None:
            group = self._groups[key] = _Group(waiter.question, waiter.topics, self._forget)
            watch = self._source.watch(waiter.topics, partial(self._fire, group))
            group.cancel = partial(self._source.cancel_watch, watch)
        group.waiters[waiter] = None
        waiter.group = group
        loop = asyncio.get_running_loop()
        waiter.timer = loop.call_at(waiter.deadline_at, self._send_on, waiter, context=_TIMERS)

    async def next_change(self, topics: Topics, deadline_at: float) -> bool:
        """Wait for a change of `topics`; False when time is over, or on closing."""

        def watch(on_change: Callable[[], None]) -> Callable[[], object]:
            return partial(self._source.cancel_watch, self._source.watch(topics, on_change))

        return await self.next_call(watch, deadline_at)

    async def next_call(
        self, watch: Callable[[Callable[[], None]], Callable[[], object]], deadline_at: float
    ) -> bool:
        """Wait until what is given to `watch` is called; False when time is over, or on closing.

        What `watch` returns is called at the end, to cancel it.
        """
        if self._is_closed:
            return False
        loop = asyncio.get_running_loop()
        called: asyncio.Future[bool] = loop.create_future()
        cancel = watch(partial(self._later, partial(_settle, called, is_called=True)))
        timer = loop.call_at(deadline_at, partial(_settle, called, is_called=False))
        self._calls.add(called)
        try:
            return await called and not self._is_closed
        finally:
            timer.cancel()
            cancel()
            self._calls.discard(called)

    # -- after a change ---------------------------------------------------------------------

    def _fire(self, group: _Group) -> None:
        # Who comes from now on waits for the next change.
        self._forget(group)
        group.in_turn.extend(group.waiters)
        self._fired.append(group)
        self._work_soon()

    def _forget(self, group: _Group) -> None:
        del self._groups[group.question, group.topics]
        cancel = group.cancel
        assert cancel is not None
        # The watch knows the group: each would keep the other until the collector comes.
        group.cancel = None
        cancel()

    def _later(self, go_on: Callable[[], object]) -> None:
        self._due.append(go_on)
        self._work_soon()

    def _work_soon(self) -> None:
        if not self._is_working:
            self._is_working = True
            asyncio.get_running_loop().call_soon(self._work)

    def _work(self) -> None:
        self._is_working = False
        ends_at = perf_counter() + SLICE_S
        for _ in range(len(self._fired)):
            group = self._fired.popleft()
            if self._serve(group, ends_at):
                self._fired.append(group)
            if perf_counter() >= ends_at:
                break
        else:
            for _ in range(min(WAKE_BATCH, len(self._due))):
                self._due.popleft()()
        if self._fired or self._due:
            self._work_soon()

    def _serve(self, group: _Group, ends_at: float) -> bool:
        """Answer waiters of a group, or send them on; whether some are left."""
        in_turn = group.in_turn
        ready = None if self._is_closed else self._ready_for(group.question)
        if ready is None:
            if group.has_sent_one:
                # It takes longer, or there will be none. They share what is being built.
                self._due.extend(partial(self._send_on, waiter) for waiter in in_turn)
                return False
            while in_turn and not group.has_sent_one:
                group.has_sent_one = self._send_on(in_turn.popleft())
            return bool(in_turn)
        group.has_sent_one = False
        while in_turn:
            waiter = in_turn.popleft()
            if waiter.group is not group:
                continue
            is_news = waiter.index < ready.index and waiter.is_let_in()
            if is_news and waiter.request.answer(ready.response):
                waiter.leave()
                waiter.settle(None)
                if perf_counter() >= ends_at:
                    break
            else:
                self._due.append(partial(self._send_on, waiter))
        return bool(in_turn)

    def _send_on(self, waiter: Waiter) -> bool:
        """Let a waiter go on by itself; False if it waits no more, or still."""
        if not waiter.leave():
            return False
        is_over = asyncio.get_running_loop().time() >= waiter.deadline_at
        if not is_over and self.is_known(waiter.topics, waiter.index):
            self.add(waiter)
            return False
        waiter.go_on()
        return True


def _settle(called: asyncio.Future[bool], *, is_called: bool) -> None:
    if not called.done():
        called.set_result(is_called)
