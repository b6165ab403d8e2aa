"""Efficient handling of thousands of blocking queries, most of which await the same response.

Identical queries form a group that shares one watch, and none of them needs a task. When the watch
fires, one query resumes and builds the response, which is then written directly to the connections
of the others. The work is time-sliced so that it does not delay gossip.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context
from functools import partial
from time import perf_counter
from typing import Final

from msgspec import Struct, field

from svcmesh.lib.loop.callbacks import resolve_future
from svcmesh.net.http.cache import CachedResponse, ChangeSource, QueryKey, Topics
from svcmesh.net.http.messages import DeferredResponse, Request

WAKE_BATCH: Final = 50
"""Maximum queries resumed individually per event loop iteration: a few milliseconds of work."""

SLICE_S: Final = 0.004
"""How long to write responses before yielding to the event loop."""

CacheLookup = Callable[[QueryKey], CachedResponse | None]

_TIMERS: Final = Context()
"""A context shared by all timers, so that asyncio does not copy one for each."""


class Waiter(DeferredResponse):
    """The pending response to a blocking query.

    It resolves to None if a shared response was written directly to the client. Otherwise, `resume`
    is called to produce the response.
    """

    __slots__ = ("deadline_at", "group", "index", "query_key", "request", "timer", "topics")

    def __init__(
        self, request: Request, query_key: QueryKey, topics: Topics, index: int, deadline_at: float
    ) -> None:
        """Create a waiter for a change to `topics` that raises the query's index above `index`."""
        super().__init__()
        self.request, self.query_key, self.topics = request, query_key, topics
        self.index, self.deadline_at = index, deadline_at
        self.group: _Group | None = None
        """The group of identical queries, or None while this query is not waiting."""
        self.timer: asyncio.TimerHandle

    def is_authorized(self) -> bool:
        """Return whether the client may still read the response shared by identical queries."""
        return True

    def resume(self) -> None:
        """Continue the query after a change, a timeout or server shutdown."""
        raise NotImplementedError

    def cancel(self) -> None:
        """Abandon the query and stop waiting."""
        super().cancel()
        self.leave()

    def leave(self) -> bool:
        """Leave the group of identical queries and cancel the timeout.

        Return False if the query was not waiting.
        """
        group, self.group = self.group, None
        if group is None:
            return False
        self.timer.cancel()
        group.remove(self)
        return True


class _Group(Struct, eq=False):
    """Identical blocking queries that share one watch."""

    query_key: QueryKey
    topics: Topics
    on_empty: Callable[[_Group], None]
    """Called if the last waiter leaves before the watch fires."""
    waiters: dict[Waiter, None] = field(default_factory=dict)
    cancel: Callable[[], object] | None = None
    """Cancels the watch; None when it has fired."""
    unserved: deque[Waiter] = field(default_factory=deque)
    """Waiters that have not been handled since the watch fired."""
    has_builder: bool = False
    """Whether one waiter has been resumed to build the shared response."""

    def remove(self, waiter: Waiter) -> None:
        del self.waiters[waiter]
        if not self.waiters and self.cancel is not None:
            self.on_empty(self)


class BlockingQueries:
    """Tracks all blocking queries that wait for changes to one data source."""

    def __init__(self, source: ChangeSource, lookup_cached: CacheLookup) -> None:
        """`lookup_cached` returns the up-to-date cached response for a query, or None."""
        self._source, self._lookup_cached = source, lookup_cached
        self._groups: dict[tuple[QueryKey, Topics], _Group] = {}
        self._fired: deque[_Group] = deque()
        self._due: deque[Callable[[], object]] = deque()
        """Callbacks that resume queries, to be run in this or a later event loop iteration."""
        self._calls: set[asyncio.Future[bool]] = set()
        self._is_working = False
        self._is_closed = False

    def close(self) -> None:
        """Resume all waiting queries, and stop new ones from blocking."""
        self._is_closed = True
        for group in [*self._groups.values(), *self._fired]:
            for waiter in [*group.waiters]:
                self._resume(waiter)
        for called in self._calls:
            resolve_future(called, False)

    @property
    def is_closed(self) -> bool:
        """Whether `close` has been called, after which queries no longer block."""
        return self._is_closed

    def should_block(self, topics: Topics, index: int) -> bool:
        """Return whether a query for `topics` should block: they are unchanged since `index`.

        Always False if `index` is 0 or higher than the data source's index, or after `close`.
        """
        # A higher index than the source's comes from an earlier run or a different agent.
        source = self._source
        is_current: bool = 0 < index <= source.index and source.topic_index(topics) <= index
        return is_current and not self._is_closed

    def add(self, waiter: Waiter) -> None:
        """Register a blocking query and start its timeout.

        After a change, the query receives the cached response if that has a higher index and the
        client is still authorized. Otherwise it is resumed, unless it can keep waiting.
        """
        key = (waiter.query_key, waiter.topics)
        group = self._groups.get(key)
        if group is None:
            group = self._groups[key] = _Group(waiter.query_key, waiter.topics, self._remove_group)
            watch = self._source.watch(waiter.topics, partial(self._fire, group))
            group.cancel = partial(self._source.cancel_watch, watch)
        group.waiters[waiter] = None
        waiter.group = group
        loop = asyncio.get_running_loop()
        waiter.timer = loop.call_at(waiter.deadline_at, self._resume, waiter, context=_TIMERS)

    async def next_change(self, topics: Topics, deadline_at: float) -> bool:
        """Wait for a change to `topics`. Return False on timeout or shutdown."""

        def watch(on_change: Callable[[], None]) -> Callable[[], object]:
            return partial(self._source.cancel_watch, self._source.watch(topics, on_change))

        return await self.next_call(watch, deadline_at)

    async def next_call(
        self, watch: Callable[[Callable[[], None]], Callable[[], object]], deadline_at: float
    ) -> bool:
        """Wait until a callback fires. Return False on timeout or shutdown.

        `watch` receives the callback and registers it. It returns a function that cancels the
        registration, which is called when the wait ends. `deadline_at` is in event loop time.
        """
        if self._is_closed:
            return False
        loop = asyncio.get_running_loop()
        called: asyncio.Future[bool] = loop.create_future()
        cancel = watch(partial(self._enqueue, partial(resolve_future, called, True)))
        timer = loop.call_at(deadline_at, resolve_future, called, False)
        self._calls.add(called)
        try:
            return await called and not self._is_closed
        finally:
            timer.cancel()
            cancel()
            self._calls.discard(called)

    # -- after a change ---------------------------------------------------------------------

    def _fire(self, group: _Group) -> None:
        # Queries that arrive from now on form a new group and wait for the next change.
        self._remove_group(group)
        group.unserved.extend(group.waiters)
        self._fired.append(group)
        self._work_soon()

    def _remove_group(self, group: _Group) -> None:
        del self._groups[group.query_key, group.topics]
        cancel = group.cancel
        assert cancel is not None
        # Break the reference cycle between the watch and the group.
        group.cancel = None
        cancel()

    def _enqueue(self, resume: Callable[[], object]) -> None:
        self._due.append(resume)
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
        """Respond to or resume a group's waiters until `ends_at`. Return whether any remain."""
        unserved = group.unserved
        cached = None if self._is_closed else self._lookup_cached(group.query_key)
        if cached is None:
            if group.has_builder:
                # The response is slow to build or not cacheable. Resume the other waiters, which
                # share any build that is in progress.
                self._due.extend(partial(self._resume, waiter) for waiter in unserved)
                return False
            while unserved and not group.has_builder:
                group.has_builder = self._resume(unserved.popleft())
            return bool(unserved)
        group.has_builder = False
        while unserved:
            waiter = unserved.popleft()
            if waiter.group is not group:
                continue
            can_respond = waiter.index < cached.index and waiter.is_authorized()
            if can_respond and waiter.request.try_respond(cached.response):
                waiter.leave()
                waiter.resolve(None)
                if perf_counter() >= ends_at:
                    break
            else:
                self._due.append(partial(self._resume, waiter))
        return bool(unserved)

    def _resume(self, waiter: Waiter) -> bool:
        """Resume a waiter. Return False if it had already left or can continue to wait."""
        if not waiter.leave():
            return False
        has_timed_out = asyncio.get_running_loop().time() >= waiter.deadline_at
        if not has_timed_out and self.should_block(waiter.topics, waiter.index):
            self.add(waiter)
            return False
        waiter.resume()
        return True
