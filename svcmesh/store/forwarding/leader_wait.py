"""Whether it is worth waiting for the next leader.

One that stops hands over within milliseconds, one that dies has a successor after about a second,
and a server that has just started hears of its leader in between. Whoever asks meanwhile need not
notice. Where nobody leads for longer, a majority is missing, and the answer is that at once.
"""

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import Final, TypeVar

from svcmesh.store.results import NoLeaderError

T = TypeVar("T")

ELECTION_S: Final = 3.0
"""After nobody was found to lead; one in a few elections needs a second attempt."""
ASK_AGAIN_S: Final = 0.03
ASK_AGAIN_S_MAX: Final = 0.25
QUIET_S: Final = 30.0
"""What was known of the leader so long ago says nothing any more."""
PAUSE_S: Final = 1.0
"""Whoever waits asks again sooner: after a longer pause nobody has waited, and one may have led."""


class LeaderWaitPolicy:
    """One agent's. Only what has certainly not happened may be tried again."""

    def __init__(
        self, lasts_s: float = ELECTION_S, *, has_leader: Callable[[], bool] = lambda: False
    ) -> None:
        """`has_leader`: whether this agent knows of one by itself, as a server does."""
        self._has_leader = has_leader
        self._loop, self._lasts_s = asyncio.get_running_loop(), lasts_s
        self._missed_since: float | None = None
        """Since when nobody has led, as far as we were told."""
        self._missed_at = -inf

    def note_leader(self) -> None:
        """A leader has answered just now, or stopped to be one."""
        self._missed_since = None

    def is_left(self) -> bool:
        """Whether to ask again, now that nobody leads."""
        now = self._loop.time()
        pause_s = now - self._missed_at
        # One that hands over, or whose successor we know, was there a moment ago.
        is_new = pause_s > QUIET_S or (pause_s > PAUSE_S and self._has_leader())
        if self._missed_since is None or is_new:
            self._missed_since = now
        self._missed_at = now
        return now - self._missed_since < self._lasts_s

    async def ask(self, once: Callable[[], Awaitable[T]], *, shows_leader: bool = True) -> T:
        """Ask until somebody leads, or it takes too long.

        `shows_leader`: who answers has one.

        Raises:
            NoLeaderError: Nobody does.
        """
        pause_s = ASK_AGAIN_S
        while True:
            try:
                answer = await once()
            except NoLeaderError:
                if not self.is_left():
                    raise
            else:
                if shows_leader:
                    self.note_leader()
                return answer
            await asyncio.sleep(pause_s)
            # Thousands may wait so.
            pause_s = min(2 * pause_s, ASK_AGAIN_S_MAX)
