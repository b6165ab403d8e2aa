"""Tracks which store is authoritative for this agent: Consul's or svcmesh's.

Code that handles a request for KV entries, sessions, transactions, prepared queries or tokens
checks the tracker first, and wraps each write to either store in `writing`:

    if await active_store.wait_settled() is ActiveStore.CONSUL:
        with active_store.writing():
            ...

`active_store_state.py` makes the decisions. This module polls the svcmesh servers and reports to
them when this agent has paused its requests.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.events import is_set_within
from svcmesh.migration.coexistence.active_store_state import (
    SVCMESH_STATES,
    ActiveStore,
    ActiveStoreState,
)
from svcmesh.store.cutover.cutover_state import INITIAL_STATE, CutoverState
from svcmesh.store.state.cutover_component import PAUSED_PHASES, CutoverPhase

__all__ = ["ActiveStore", "ActiveStoreTracker"]

logger = logging.getLogger("guest")

URGENT_RETRY_S: Final = 0.25
"""Delay after a failed poll of the svcmesh servers, unless Consul's store is active."""
RETRY_S: Final = 1.0
"""Delay after a failed poll while Consul's store is active, and after an outdated response."""
DRAIN_S: Final = 0.2
"""How long to wait for writes in progress before polling the svcmesh servers again."""
CONSUL_STARTUP_S: Final = 30.0
"""How long requests stay paused after a rollback while the Consul servers start.

This includes their leader election, which alone takes up to 10 s with default settings.
"""

PollState = Callable[[CutoverState, bool], Awaitable[CutoverState]]
"""Long-polls the svcmesh servers for a cutover state that differs from the given one.

The boolean reports whether this agent has paused requests as that state demands. The call blocks
for a few seconds if nothing changes, and raises `SvcmeshError` if no leader responds.
"""


Save = Callable[[CutoverState], Awaitable[bool]]
"""Persists a cutover state and returns True on success."""


async def _no_wait() -> None:
    """Return immediately: the default for `wait_for_consul_leader`."""


class ActiveStoreTracker:
    """Tracks whether Consul's store or svcmesh's is authoritative, and pauses requests in between.

    `current` keeps its initial value until `begin` is called. After that, `run` keeps it up to
    date.
    """

    def __init__(self, current: ActiveStore) -> None:
        self._saved = INITIAL_STATE
        """The cutover state that is on disk."""
        self._state: ActiveStoreState | None = None
        self.current = current
        """The store that is authoritative, or the transition that is in progress."""
        self._changed = asyncio.Event()
        """Set at the next change of `current`, and then replaced by a new event."""
        self._listeners: list[Callable[[], None]] = []
        self._writes = 0
        self._is_idle = asyncio.Event()
        self._is_idle.set()
        self._poll_needed = asyncio.Event()
        """Set when gossip or an operator reports a state that calls for a new poll."""
        self._timer: asyncio.TimerHandle | None = None
        self.wait_for_consul_leader: Callable[[], Awaitable[None]] = _no_wait
        """Blocks until the Consul servers have a leader."""
        self._starting: asyncio.Task[None] | None = None
        """The task that waits for a Consul leader after a rollback."""
        self._startup_deadline_at = 0.0

    @property
    def is_svcmesh(self) -> bool:
        """Whether svcmesh, rather than Consul, is authoritative for the catalog and ACLs."""
        return self.current in SVCMESH_STATES

    @property
    def is_starting(self) -> bool:
        """Whether a rollback has finished but the Consul servers have no leader yet."""
        return self._starting is not None

    def listen(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever `current` changes."""
        self._listeners.append(on_change)

    async def wait_changed(self) -> None:
        """Block until `current` changes."""
        await self._changed.wait()

    async def wait_settled(self) -> ActiveStore | None:
        """Block while a cutover or rollback is in progress, then return the active store.

        Return None if the active store cannot be determined.
        """
        while self.current in (ActiveStore.MIGRATING, ActiveStore.ROLLING_BACK):
            await self.wait_changed()
        return self.current if self.current in (ActiveStore.CONSUL, ActiveStore.SVCMESH) else None

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Mark a write as in progress, from the choice of the store until the response arrives.

        A cutover or rollback waits until no write is in progress. Otherwise an acknowledged write
        could be lost.
        """
        self._writes += 1
        self._is_idle.clear()
        try:
            yield
        finally:
            self._writes -= 1
            if not self._writes:
                self._is_idle.set()

    def handle_gossip(self, states: Iterable[CutoverState]) -> None:
        """Process the cutover states that members advertise in their gossip tags."""
        machine = self._state
        if machine is None:
            return
        before = machine.rumor
        for state in states:
            machine.handle_gossip(state, now=self._time())
        if machine.rumor != before and machine.is_contradicted:
            self._poll_needed.set()
        self._reevaluate()

    def begin(self, saved: CutoverState) -> None:
        """Start from the cutover state that an earlier run saved. Call `run` next."""
        self._saved = saved
        self._state = ActiveStoreState(saved, now=self._time())
        self._reevaluate()

    def force(self) -> bool:
        """Make Consul's store authoritative at an operator's request, and return True.

        This is allowed only while the last known state is a cutover in progress. Otherwise, change
        nothing and return False.
        """
        machine = self._state
        if machine is None or not machine.may_be_forced:
            return False
        # Choose a version above any outcome that the interrupted cutover may have recorded.
        last = max(machine.confirmed.version, machine.rumor.version)
        machine.force(CutoverState(last + 2, CutoverPhase.FORCED))
        self._poll_needed.set()
        self._reevaluate()
        return True

    async def run(
        self, poll: PollState, save: Save, advertise: Callable[[CutoverState], None]
    ) -> None:
        """Poll the svcmesh servers for the cutover state until cancelled.

        Each new state is persisted with `save` and published to other members with `advertise`.
        """
        machine = self._state
        assert machine is not None
        advertised = machine.advertised
        advertise(advertised)
        try:
            while True:
                await self._poll_once(machine, poll, save)
                await self._persist(machine.confirmed, save)
                if machine.advertised != advertised:
                    advertised = machine.advertised
                    advertise(advertised)
        finally:
            self.close()

    def close(self) -> None:
        """Cancel the timer and the background task. Safe to call even if `run` never started."""
        if self._timer is not None:
            self._timer.cancel()
        if self._starting is not None:
            self._starting.cancel()

    async def _poll_once(self, machine: ActiveStoreState, poll: PollState, save: Save) -> None:
        is_paused = False
        if machine.confirmed.phase in PAUSED_PHASES:
            await is_set_within(self._is_idle, DRAIN_S)
            is_paused = not self._writes and await self._persist(machine.confirmed, save)
        self._poll_needed.clear()
        rumor = machine.rumor
        polling = asyncio.ensure_future(poll(machine.poll_state, is_paused))
        interrupted = asyncio.ensure_future(self._poll_needed.wait())
        try:
            await asyncio.wait((polling, interrupted), return_when=asyncio.FIRST_COMPLETED)
            if not polling.done():
                # The poll in flight predates the new information, so start another.
                return
            reported = polling.result()
        except SvcmeshError:
            machine.handle_poll_failure(now=self._time())
            self._reevaluate()
            is_urgent = self.current is not ActiveStore.CONSUL
            await is_set_within(self._poll_needed, URGENT_RETRY_S if is_urgent else RETRY_S)
            return
        finally:
            polling.cancel()
            interrupted.cancel()
        machine.handle_response(reported, rumor_at_poll=rumor)
        self._reevaluate()
        if machine.confirmed != reported:
            # The local state is newer. Polling again now would return the same response at once.
            await asyncio.sleep(RETRY_S)

    async def _persist(self, state: CutoverState, save: Save) -> bool:
        """Save `state` unless it is already on disk. Return True if it is on disk afterward."""
        if state != self._saved and await save(state):
            self._saved = state
        return self._saved == state

    def _reevaluate(self) -> None:
        """Recompute `current`, and set a timer for the next time that a timeout could change it."""
        machine, now = self._state, self._time()
        assert machine is not None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        active, next_at = machine.active_store(now=now), machine.next_at
        if active is ActiveStore.CONSUL and self.is_svcmesh:
            # Until the Consul servers have a leader, only svcmesh can serve the catalog.
            if self._starting is None:
                self._startup_deadline_at = now + CONSUL_STARTUP_S
                self._starting = asyncio.create_task(self._switch_to_consul())
            active = (
                ActiveStore.ROLLING_BACK if now < self._startup_deadline_at else ActiveStore.CUT_OFF
            )
            next_at = self._startup_deadline_at
        elif self._starting is not None:
            self._starting.cancel()
            self._starting = None
        if next_at is not None and next_at > now:
            self._timer = asyncio.get_running_loop().call_at(next_at, self._reevaluate)
        if active is not self.current and not machine.is_awaiting_first_poll:
            logger.info("authoritative store: %s", active.value)
        self._set_current(active)

    async def _switch_to_consul(self) -> None:
        """Switch to Consul's store once it has a leader, unless the state has changed by then."""
        assert self._state is not None
        await self.wait_for_consul_leader()
        self._starting = None
        if self._state.active_store(now=self._time()) is ActiveStore.CONSUL:
            logger.info("authoritative store: %s", ActiveStore.CONSUL.value)
            self._set_current(ActiveStore.CONSUL)

    def _set_current(self, active: ActiveStore) -> None:
        if active is not self.current:
            self.current = active
            self._changed.set()
            self._changed = asyncio.Event()
            for on_change in self._listeners:
                on_change()

    @staticmethod
    def _time() -> float:
        return asyncio.get_running_loop().time()
