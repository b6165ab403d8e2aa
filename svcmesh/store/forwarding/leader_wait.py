"""Decides how long requests wait for a new leader.

A leader that stops gracefully transfers leadership within milliseconds, and one that crashes is
replaced in about a second. A restarted server learns of the leader in a similar time. Requests are
retried across these gaps. A longer gap means that quorum is lost, so requests then fail
immediately.
"""

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import Final

from svcmesh.lib.loop.backoff import retry_delays_s
from svcmesh.store.results import NoLeaderError

ELECTION_S: Final = 3.0
"""How long to retry after first finding no leader. Some elections need a second round."""
RETRY_S: Final = 0.03
RETRY_S_MAX: Final = 0.25
QUIET_S: Final = 30.0
"""A failure to find the leader is forgotten after this long."""
PAUSE_S: Final = 1.0
"""Waiting requests retry sooner than this. After a longer pause, there may have been a leader."""


class LeaderWaitPolicy:
    """Retries requests during a leader election. Use only for attempts that had no effect."""

    def __init__(
        self, lasts_s: float = ELECTION_S, *, has_leader: Callable[[], bool] = lambda: False
    ) -> None:
        """Create a policy that retries for `lasts_s` after a request first finds no leader.

        `has_leader` returns whether this agent's own Raft node currently knows a leader.
        """
        self._has_leader = has_leader
        self._loop, self._lasts_s = asyncio.get_running_loop(), lasts_s
        self._missed_since: float | None = None
        """When requests started failing for lack of a leader."""
        self._missed_at = -inf
        self._may_restart = True
        """Whether knowing a leader can still restart the current wait."""

    def record_leader(self) -> None:
        """Record that there was a leader just now, so that the next outage gets a full wait."""
        self._missed_since = None

    def should_retry(self) -> bool:
        """Record that a request found no leader, and return whether to retry it."""
        now = self._loop.time()
        pause_s = now - self._missed_at
        if self._missed_since is None or pause_s > QUIET_S:
            self._missed_since, self._may_restart = now, True
        elif pause_s > PAUSE_S and self._may_restart and self._has_leader():
            # A leader is known, so this is probably a new gap. Assume that only once, because an
            # attempt to reach a known leader can itself take longer than `PAUSE_S`.
            self._missed_since, self._may_restart = now, False
        self._missed_at = now
        return now - self._missed_since < self._lasts_s

    async def retry[T](
        self, attempt: Callable[[], Awaitable[T]], *, shows_leader: bool = True
    ) -> T:
        """Call `attempt` until it finds a leader or the wait is over, and return its result.

        `shows_leader` means that a successful attempt proves that there is a leader.

        Raises:
            NoLeaderError: No leader was found in time.
        """
        # Back off, because thousands of requests may be waiting.
        delays_s = retry_delays_s(RETRY_S, RETRY_S_MAX)
        while True:
            try:
                answer = await attempt()
            except NoLeaderError:
                if not self.should_retry():
                    raise
            else:
                if shows_leader:
                    self.record_leader()
                return answer
            await asyncio.sleep(next(delays_s))
