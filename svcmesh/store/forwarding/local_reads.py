"""Questions that a server answers from its own state, for itself and for other agents.

A long answer is made in turns, once for all who ask for it meanwhile. Who waits for a change of the
same thing waits together: after it one asks again for all, and they go on little by little.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct, field

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.callbacks import settle
from svcmesh.lib.loop.events import holds_within
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.time_slicing import in_turns
from svcmesh.lib.loop.watches import Watch
from svcmesh.net.rpc.packing import pack
from svcmesh.store.results import ConsistencyMode, NoLeaderError, ReadResult, StoreError
from svcmesh.store.state import CommandError, Topic
from svcmesh.store.state.queries import StateQueryResult, StoreQuery
from svcmesh.store.state.steps import Steps

if TYPE_CHECKING:
    from svcmesh.store.server.server import StoreServer

SHORT_STEPS: Final = 2
"""An answer that takes no more of them is not worth sharing."""
TOLD_PER_PASS: Final = 20
"""Who waited and goes on in one pass of the event loop: each has an answer to write."""


class _Question(Struct, frozen=True):
    query: StoreQuery
    arguments: Sequence[Any]
    mode: ConsistencyMode
    key: bytes
    """The same for all who ask the same, and want it as fresh."""


class _Group(Struct, eq=False):
    """Who waits for the next change of one thing."""

    question: _Question
    waiting: dict["asyncio.Future[StateQueryResult]", None] = field(default_factory=dict)
    watch: Watch[Topic] | None = None


class LocalReads:
    """Answers by one server."""

    def __init__(self, server: "StoreServer") -> None:
        self._server = server
        self._groups: dict[bytes, _Group] = {}
        self._making: dict[bytes, asyncio.Task[StateQueryResult]] = {}
        """Long answers. What they are about has not changed since they were begun."""
        self._tasks = BackgroundTasks()

    async def answer(
        self, name: str, query: StoreQuery, arguments: Sequence[Any], *,
        mode: ConsistencyMode, index: int, wait_s: float,
    ) -> ReadResult:  # fmt: skip
        """Answer; with `index` not before that has changed, or `wait_s` is over.

        Raises:
            NoLeaderError: What is here may not be as fresh as that.
            StoreError: It was refused.
        """
        key = pack([name, list(arguments), mode.value])
        question = _Question(query, arguments, mode, key)
        await be_fresh(self._server, mode)
        if index > self._server.state.index:
            # Another server has told more than we know yet: nobody is to go back for that.
            with suppress(NoLeaderError):
                await be_fresh(self._server, ConsistencyMode.DEFAULT)
        if index and wait_s > 0:
            found = await self._find_news(question, index, wait_s)
        else:
            found = await self._find(question)
        return self._described(found, mode)

    def answer_at_once(
        self, query: StoreQuery, arguments: Sequence[Any], mode: ConsistencyMode
    ) -> ReadResult | None:
        """Answer with what is here; None: that is long in the making, or half applied.

        Raises:
            StoreError: It was refused.
        """
        if not self._server.consensus.is_whole:
            return None
        found = self._begin(query, arguments)
        return self._described(found, mode) if isinstance(found, StateQueryResult) else None

    def _described(self, found: StateQueryResult, mode: ConsistencyMode) -> ReadResult:
        index, value, consensus = max(1, found.index), found.value, self._server.consensus
        if mode is not ConsistencyMode.STALE or consensus.is_leader:
            return ReadResult(index, value)
        has_leader = consensus.leader is not None
        return ReadResult(index, value, has_leader, consensus.last_contact_ms)

    # -- finding --------------------------------------------------------------------------------

    async def _find(self, question: _Question) -> StateQueryResult:
        await self._server.consensus.whole()
        making = self._making.get(question.key)
        if making is None:
            found = self._begin(question.query, question.arguments)
            if isinstance(found, StateQueryResult):
                return found
            making = self._make(question, found)
        # The others still want it when this client hangs up.
        return await asyncio.shield(making)

    def _begin(
        self, query: StoreQuery, arguments: Sequence[Any]
    ) -> StateQueryResult | Steps[StateQueryResult]:
        """A short answer, or the rest of the steps to one."""
        try:
            found = query.begin(self._server.state, *arguments)
            if not isinstance(found, StateQueryResult):
                for _ in range(SHORT_STEPS):
                    next(found)
        except CommandError as error:
            raise StoreError(str(error)) from error
        except StopIteration as end:
            short: StateQueryResult = end.value
            return short
        return found

    def _make(
        self, question: _Question, steps: Steps[StateQueryResult]
    ) -> "asyncio.Task[StateQueryResult]":
        key, store = question.key, self._server.state
        making = self._making[key] = asyncio.create_task(
            in_turns(steps, before=self._server.consensus.whole)
        )

        def forget() -> None:
            if self._making.get(key) is making:
                del self._making[key]

        def end(_: "asyncio.Task[StateQueryResult]") -> None:
            store.cancel_watch(watch)
            forget()

        # Who asks after a change gets an answer that was begun after it.
        watch = store.watch(question.query.topics(*question.arguments), forget)
        making.add_done_callback(end)
        return making

    # -- waiting --------------------------------------------------------------------------------

    async def _find_news(self, question: _Question, index: int, wait_s: float) -> StateQueryResult:
        """What is found when it is news to who has seen `index`, or after `wait_s`."""
        store = self._server.state
        try:
            async with asyncio.timeout(wait_s):
                while True:
                    # The answer is not needed yet, and may be long.
                    if question.query.index is None:
                        found = await self._find(question)
                    else:
                        steps = question.query.index(store, *question.arguments)
                        at = await in_turns(steps, before=self._server.consensus.whole)
                        found = StateQueryResult(at, None)
                    if not self._is_known(found, index):
                        break
                    found = await self._next(question)
                    if not self._is_known(found, index):
                        return found
        except TimeoutError:
            await be_fresh(self._server, question.mode)
        return await self._find(question)

    def _is_known(self, found: StateQueryResult, index: int) -> bool:
        # An index above ours is of another store, or of another time: it says nothing.
        return max(1, found.index) <= index <= max(1, self._server.state.index)

    async def _next(self, question: _Question) -> StateQueryResult:
        """What is found after the next change.

        There is no turn of the loop between the look at the state before and this.
        """
        group = self._groups.get(question.key)
        if group is None:
            group = self._groups[question.key] = _Group(question)
            topics = question.query.topics(*question.arguments)
            group.watch = self._server.state.watch(topics, partial(self._on_change, group))
        waiting: asyncio.Future[StateQueryResult] = asyncio.get_running_loop().create_future()
        group.waiting[waiting] = None
        try:
            return await waiting
        finally:
            group.waiting.pop(waiting, None)
            if not group.waiting and self._groups.get(question.key) is group:
                self._close(group)

    def _close(self, group: _Group) -> None:
        """Who comes from now on waits for another change."""
        del self._groups[group.question.key]
        watch = group.watch
        assert watch is not None
        # The watch knows the group: each would keep the other until the collector comes.
        group.watch = None
        self._server.state.cancel_watch(watch)

    def _on_change(self, group: _Group) -> None:
        self._close(group)
        self._tasks.spawn(self._tell(group))

    async def _tell(self, group: _Group) -> None:
        found: StateQueryResult | SvcmeshError
        try:
            await be_fresh(self._server, group.question.mode)
            found = await self._find(group.question)
        except SvcmeshError as error:
            found = error
        for number, waiting in enumerate(tuple(group.waiting), start=1):
            settle(waiting, found)
            if number % TOLD_PER_PASS == 0:
                await asyncio.sleep(0)


async def be_fresh(server: "StoreServer", mode: ConsistencyMode) -> None:
    """Wait until what is here is as fresh as a read wants it.

    A stale read is treated as a default read until the state is loaded. Otherwise it would report
    existing data as missing.

    Raises:
        NoLeaderError: Nobody can say that it is.
    """
    if mode is ConsistencyMode.STALE and server.is_loaded:
        return
    consensus = server.consensus
    if consensus.is_leader:
        await server.keeper.settle()
    by_lease = mode is not ConsistencyMode.CONSISTENT
    if not by_lease or not consensus.has_lease:
        await consensus.barrier(by_lease=by_lease)


async def wait_for_news(
    server: "StoreServer", topic: Topic, is_news: Callable[[], bool], wait_s: float
) -> None:
    """Return when what is here is fresh, and `is_news` says so or `wait_s` is over.

    Raises:
        NoLeaderError: Nobody can say that it is fresh.
    """
    state = server.state

    def watch(on_change: Callable[[], None]) -> Callable[[], object]:
        return partial(state.cancel_watch, state.watch((topic,), on_change))

    await be_fresh(server, ConsistencyMode.DEFAULT)
    if not is_news():
        await holds_within(is_news, wait_s, watch)
        await be_fresh(server, ConsistencyMode.DEFAULT)
