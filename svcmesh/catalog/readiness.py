"""Decides whether the agent may report that a name, an instance or a datacenter does not exist.

DNS, the HTTP API, prepared queries, xDS, Eureka and the RPCs for other agents all ask `Readiness`
before they return an empty result. If it has a `Doubt`, they return an error instead:

| doubt     | evidence from                | results that are not empty |
|-----------|------------------------------|----------------------------|
| `SYNCING` | `replica/syncing.py`         | wait for the sync          |
| `PARTIAL` | `replica/syncing.py`         | are served                 |
| `ALONE`   | `cluster/lan/lost_peers.py`  | are served                 |

An unlisted datacenter is unknown, and not merely unreachable, only if `knows_datacenters` is true.
"""

import asyncio
import time
from collections.abc import Callable
from enum import Enum
from functools import partial

from svcmesh.lib.loop.events import is_set_within


class Doubt(Enum):
    """The reason why something that the local catalog lacks may still exist.

    Each value is the text of the error that replaces an empty result.
    """

    SYNCING = "The catalog is not in sync yet"
    PARTIAL = (
        "The catalog is not in sync yet: this agent has not synced with its former peers since it "
        "started, so the result is unknown. Run 'svcmesh doctor'"
    )
    ALONE = (
        "This agent has lost contact with all other agents, so the result is unknown. "
        "Run 'svcmesh doctor'"
    )


class Readiness:
    """The completeness of the local catalog, with callbacks that run once it is ready."""

    def __init__(self, *, is_ready: bool) -> None:
        self.is_ready = is_ready
        self.doubt = None if is_ready else Doubt.SYNCING
        """The reason why an empty result must not be returned, or None if it may be."""
        self.is_isolated = False
        """Whether the agent is alone, or has not heard from the peers that it expects."""
        self.is_whole = is_ready
        """Whether there is no doubt and the agent is not isolated, so responses may be cached."""
        self.since_utc = time.time()
        """When the status last changed."""
        self.knows_datacenters: Callable[[], bool] = lambda: True
        """Returns whether the agent's list of datacenters is complete. The WAN pool provides it."""
        self._is_silent = self._is_partial = self._is_alone = self._is_leader = False
        self._heard_at = 0.0
        self._waiting: dict[object, Callable[[], None]] = {}
        self._listeners: list[Callable[[], object]] = []

    def listen(self, on_change: Callable[[], object]) -> None:
        """Call `on_change` after every change of the status."""
        self._listeners.append(on_change)

    def change(
        self,
        *,
        is_ready: bool,
        is_isolated: bool = False,
        is_partial: bool = False,
        heard_at: float = 0.0,
    ) -> None:
        """Update the sync status and, if `is_ready`, run the waiting callbacks.

        `is_isolated` means that peers are expected but none is reachable. `heard_at` is the
        monotonic time of the last contact with another agent. `is_partial` means that the agent
        serves a catalog that it could not finish syncing.
        """
        self.is_ready, self._is_silent, self._is_partial = is_ready, is_isolated, is_partial
        self._heard_at = heard_at
        self._decide()

    def note_peers(self, *, are_lost: bool, is_leader: bool, heard_at: float) -> None:
        """Record whether the agent has lost all its peers, and whether it is the Raft leader.

        A leader is never alone: it is the only server, or a quorum of servers responds to it.
        """
        is_alone = are_lost and not is_leader
        is_changed = is_alone != self._is_alone or (
            self._is_silent and is_leader != self._is_leader
        )
        self._is_alone, self._is_leader = is_alone, is_leader
        if is_changed:
            self._heard_at = heard_at
            self._decide()

    @property
    def is_alone(self) -> bool:
        """Whether the agent has lost all its peers, even if there is also another doubt."""
        return self._is_alone

    def _decide(self) -> None:
        if not self.is_ready:
            self.doubt = Doubt.SYNCING
        elif self._is_partial:
            self.doubt = Doubt.PARTIAL
        else:
            self.doubt = Doubt.ALONE if self._is_alone else None
        is_authority = self._is_leader and self.doubt is None
        self.is_isolated = self._is_alone or (self._is_silent and not is_authority)
        self.is_whole = self.doubt is None and not self.is_isolated
        self.since_utc = time.time()
        if self.is_ready:
            waiting, self._waiting = self._waiting, {}
            for call in waiting.values():
                call()
        for on_change in self._listeners:
            on_change()

    def silent_s(self, now: float) -> float:
        """Return the seconds since the last contact with a peer if `is_isolated`, otherwise 0."""
        return now - self._heard_at if self.is_isolated else 0.0

    def when_ready(self, call: Callable[[], None]) -> Callable[[], None]:
        """Run `call` once the catalog is ready, and return a function that cancels it.

        If the catalog is already ready, `call` runs immediately.
        """
        if self.is_ready:
            call()
            return lambda: None
        key = object()
        self._waiting[key] = call
        return partial(self._cancel, key)

    async def wait(self, timeout_s: float) -> bool:
        """Wait up to `timeout_s` for the catalog to be ready, and return whether it is."""
        if self.is_ready:
            return True
        is_ready = asyncio.Event()
        cancel = self.when_ready(is_ready.set)
        try:
            await is_set_within(is_ready, timeout_s)
        finally:
            cancel()
        return self.is_ready

    def _cancel(self, key: object) -> None:
        self._waiting.pop(key, None)
