"""Batches concurrent reads into shared Raft read index rounds.

Reads that arrive in one event loop iteration share a round. Reads that arrive during a round wait
for the next one, because the current round may miss writes made after it started.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from svcmesh.lib.loop.callbacks import resolve_future, retrieve_exception
from svcmesh.store.results import NoLeaderError

LEADER_TIMEOUT_S: Final = 10.0
FOLLOWER_TIMEOUT_S: Final = 0.5
"""A follower that takes longer is lagging, and the read is forwarded to the leader instead."""


class ReadRounds:
    """Runs one read index round at a time, shared by all reads that are waiting.

    `begin` starts a round and returns a future that resolves when reads can be served.
    """

    def __init__(
        self, begin: Callable[[], asyncio.Future[None]], is_leader: Callable[[], bool]
    ) -> None:
        self._begin, self._is_leader = begin, is_leader
        self._loop = asyncio.get_running_loop()
        self._is_running = False
        """Whether a round is in progress or scheduled to start."""
        self._waiting: list[asyncio.Future[None]] = []
        """The reads that wait for the next round."""

    def join(self) -> asyncio.Future[None]:
        """Return a future that resolves once all previously acknowledged writes are applied.

        It fails with `NoLeaderError` if the round fails or times out. Canceling it does not affect
        other reads.
        """
        read: asyncio.Future[None] = self._loop.create_future()
        self._waiting.append(read)
        if not self._is_running:
            self._is_running = True
            self._loop.call_soon(self._start)
        return read

    def _start(self) -> None:
        joined, self._waiting = self._waiting, []
        try:
            confirmed = self._begin()
        except NoLeaderError as error:
            self._finish(joined, error)
            return
        timeout_s = LEADER_TIMEOUT_S if self._is_leader() else FOLLOWER_TIMEOUT_S
        timer = self._loop.call_later(timeout_s, resolve_future, confirmed, NoLeaderError())

        def finish(confirmed: asyncio.Future[None]) -> None:
            timer.cancel()
            self._finish(joined, confirmed.exception())

        confirmed.add_done_callback(finish)

    def _finish(self, joined: list[asyncio.Future[None]], error: BaseException | None) -> None:
        for read in joined:
            resolve_future(read, error)
            retrieve_exception(read)
        self._is_running = bool(self._waiting)
        if self._is_running:
            self._start()
