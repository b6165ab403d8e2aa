"""Which store counts, as far as this guest knows: Consul's, or svcmesh's own.

Whoever has a request for keys, sessions, transactions, queries or tokens answered asks here first,
and writes within `writing`, to either store:

    if await counting.wait_settled() is Counts.CONSUL:
        with counting.writing():
            ...

What is known is decided in `active_store_state.py`; here our servers are asked, and told when requests wait.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.events import is_set_within
from svcmesh.migration.coexistence.active_store_state import OURS, ActiveStore, ActiveStoreState
from svcmesh.store.cutover.cutover_state import NOTHING_SAID, CutoverState
from svcmesh.store.state.cutover_component import HELD, CutoverPhase

__all__ = ["ActiveStore", "ActiveStoreTracker"]

logger = logging.getLogger("guest")

ASK_AGAIN_S: Final = 0.25
"""After our servers have not answered, while requests wait for that ..."""
REST_S: Final = 1.0
"""... and while none do."""
DRAIN_S: Final = 0.2
"""Between two looks at the log while writes are under way."""
STARTS_S: Final = 30.0
"""So long requests wait for Consul's servers when their store is to count again: to start, and to
elect a leader, which by their defaults alone takes up to 10 s."""

Ask = Callable[[CutoverState, bool], Awaitable[CutoverState]]
"""Asks our servers for a word that is news to who knows this one, and tells them whether requests
wait as it says. It takes seconds if there is none; raises `SvcmeshError` if nobody can say."""


Save = Callable[[CutoverState], Awaitable[bool]]
"""Puts a word on the disk; whether that has worked."""


async def _at_once() -> None:
    """Consul's servers are there."""


class ActiveStoreTracker:
    """As it was at first until `begin`, and then as `run` finds it."""

    def __init__(self, now: ActiveStore = ActiveStore.CONSUL) -> None:
        self._kept = NOTHING_SAID
        """What is on the disk."""
        self._knowledge: ActiveStoreState | None = None
        self.now = now
        """Whose store counts."""
        self._changed = asyncio.Event()
        """Set at the next change of `now`, which has another one after it."""
        self._listeners: list[Callable[[], None]] = []
        self._writes = 0
        self._is_idle = asyncio.Event()
        self._is_idle.set()
        self._news = asyncio.Event()
        """A member has said something that our servers have to be asked about."""
        self._timer: asyncio.TimerHandle | None = None
        self.consul_leads: Callable[[], Awaitable[None]] = _at_once
        """Returns when one of Consul's servers leads them."""
        self._starting: asyncio.Task[None] | None = None
        """Waits for that, since Consul's store is to count again."""
        self._started_by = 0.0

    @property
    def is_ours(self) -> bool:
        """Whether svcmesh knows what runs where and who may do what, and not Consul's servers."""
        return self.now in OURS

    @property
    def is_starting(self) -> bool:
        """Whether Consul's store is to count again, and its servers have no leader yet."""
        return self._starting is not None

    def listen(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever `now` is another."""
        self._listeners.append(on_change)

    async def wait_changed(self) -> None:
        """Return at the next change of `now`."""
        await self._changed.wait()

    async def wait_settled(self) -> ActiveStore | None:
        """Hold a request while the store moves; then whose counts. None: nobody can say."""
        while self.now in (ActiveStore.MOVING, ActiveStore.RETURNING):
            await self.wait_changed()
        return self.now if self.now in (ActiveStore.CONSUL, ActiveStore.SVCMESH) else None

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Around each write to the store that counts, from asking which that is to its answer.

        The store moves when none is under way, or a write could be acknowledged and lost.
        """
        self._writes += 1
        self._is_idle.clear()
        try:
            yield
        finally:
            self._writes -= 1
            if not self._writes:
                self._is_idle.set()

    def hear(self, words: Iterable[CutoverState]) -> None:
        """Take what members say in gossip."""
        known = self._knowledge
        if known is None:
            return
        before = known.rumor
        for word in words:
            known.hear(word, now=self._time())
        if known.rumor != before and known.is_contradicted:
            self._news.set()
        self._look()

    def begin(self, kept: CutoverState) -> None:
        """Know from now on what an earlier run has saved; `run` has to follow."""
        self._kept = kept
        self._knowledge = ActiveStoreState(kept, now=self._time())
        self._look()

    def force(self) -> bool:
        """Have Consul's store count, as a person says; whether all wait for it to be settled."""
        known = self._knowledge
        if known is None or not known.may_be_forced:
            return False
        # Above whatever has come of the attempt that was never heard of again.
        last = max(known.word.edition, known.rumor.edition)
        known.force(CutoverState(last + 2, CutoverPhase.FORCED))
        self._news.set()
        self._look()
        return True

    async def run(self, ask: Ask, save: Save, tell: Callable[[CutoverState], None]) -> None:
        """Follow what our servers say until cancelled; `tell` lets other members know."""
        known = self._knowledge
        assert known is not None
        told = known.tellable
        tell(told)
        try:
            while True:
                await self._ask_once(known, ask, save)
                await self._keep(known.word, save)
                if known.tellable != told:
                    told = known.tellable
                    tell(told)
        finally:
            self.close()

    def close(self) -> None:
        """Look at nothing any more, whether `run` began or not."""
        if self._timer is not None:
            self._timer.cancel()
        if self._starting is not None:
            self._starting.cancel()

    async def _ask_once(self, known: ActiveStoreState, ask: Ask, save: Save) -> None:
        is_held = False
        if known.word.phase in HELD:
            await is_set_within(self._is_idle, DRAIN_S)
            is_held = not self._writes and await self._keep(known.word, save)
        self._news.clear()
        rumor = known.rumor
        asking = asyncio.ensure_future(ask(known.asked_word, is_held))
        hearing = asyncio.ensure_future(self._news.wait())
        try:
            await asyncio.wait((asking, hearing), return_when=asyncio.FIRST_COMPLETED)
            if not asking.done():
                # What is on its way was asked before the news.
                return
            told = asking.result()
        except SvcmeshError:
            known.miss(now=self._time())
            self._look()
            is_urgent = self.now is not ActiveStore.CONSUL
            await is_set_within(self._news, ASK_AGAIN_S if is_urgent else REST_S)
            return
        finally:
            asking.cancel()
            hearing.cancel()
        known.learn(told, asked_after=rumor)
        self._look()
        if known.word != told:
            # We know better, and would be told the same at once.
            await asyncio.sleep(REST_S)

    async def _keep(self, word: CutoverState, save: Save) -> bool:
        """Have a word on the disk; whether it is there."""
        if word != self._kept and await save(word):
            self._kept = word
        return self._kept == word

    def _look(self) -> None:
        """Take what is known now, and look again when time alone may change it."""
        known, now = self._knowledge, self._time()
        assert known is not None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        counts, next_at = known.counts(now=now), known.next_at
        if counts is ActiveStore.CONSUL and self.is_ours:
            # Until its servers are there nobody but us knows what runs where.
            if self._starting is None:
                self._started_by = now + STARTS_S
                self._starting = asyncio.create_task(self._go_to_consul())
            counts = ActiveStore.RETURNING if now < self._started_by else ActiveStore.CUT_OFF
            next_at = self._started_by
        elif self._starting is not None:
            self._starting.cancel()
            self._starting = None
        if next_at is not None and next_at > now:
            self._timer = asyncio.get_running_loop().call_at(next_at, self._look)
        if counts is not self.now and not known.is_first_asked:
            logger.info("whose store counts: %s", counts.value)
        self._become(counts)

    async def _go_to_consul(self) -> None:
        """Have Consul's store count as soon as it can, unless something else is said by then."""
        assert self._knowledge is not None
        await self.consul_leads()
        self._starting = None
        if self._knowledge.counts(now=self._time()) is ActiveStore.CONSUL:
            logger.info("whose store counts: %s", ActiveStore.CONSUL.value)
            self._become(ActiveStore.CONSUL)

    def _become(self, now: ActiveStore) -> None:
        if now is not self.now:
            self.now = now
            self._changed.set()
            self._changed = asyncio.Event()
            for on_change in self._listeners:
                on_change()

    @staticmethod
    def _time() -> float:
        return asyncio.get_running_loop().time()
