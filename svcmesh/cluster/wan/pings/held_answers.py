"""Lets an agent check a silent datacenter every second without sending a request each time.

A local server that does not hear a datacenter holds a blocking query until its answer changes.
While that query is open, the server's last answer is current. Without one, nothing is assumed.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from svcmesh.cluster.wan.messages import AwaitSilence
from svcmesh.cluster.wan.pings.keepalive import PING_TIMEOUT_S, KeepaliveMonitor
from svcmesh.cluster.wan.server_failures import ServerAddress
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.tasks import SharedTasks, cancel_and_wait

HOLD_S: Final = 60.0
"""The wait time of one blocking query. It is renewed if its answer was used meanwhile."""
HELD_MAX: Final = 1024
"""Maximum open queries, so that other reads always have room. Further answers are polled."""

_Key = tuple[ServerAddress, str]
"""A local server, and a remote datacenter in lower case."""


class HeldAnswers:
    """The local servers' answers to `AwaitSilence` that are known to be current."""

    def __init__(self, keepalive: KeepaliveMonitor) -> None:
        self._keepalive = keepalive
        self._answers: dict[_Key, bool | None] = {}
        """The answer that each open query stands for. It is never False."""
        self._used: set[_Key] = set()
        """The answers that have been used since their query was sent."""
        self._holds: SharedTasks[_Key, None] = SharedTasks()

    async def ask(self, to: ServerAddress, datacenter: str, *, timeout_s: float) -> bool | None:
        """Return a server's current answer. Raises the errors of `KeepaliveMonitor.call`."""
        key = to, datacenter
        if key in self._answers:
            self._used.add(key)
            return self._answers[key]
        answer = await self._keepalive.call(to, AwaitSilence(datacenter, 0.0), timeout_s=timeout_s)
        # None is held too, or a server that does not know the datacenter would be polled.
        if answer is not False and len(self._holds) < HELD_MAX:
            self._holds.get_or_start(key, partial(self._keep_holding, key, answer=answer))
        return answer

    def is_cut_off(self, servers: Sequence[ServerAddress], datacenter: str) -> bool:
        """Return whether all `servers` hold a query, and at least one has reported silence."""
        answers = {self._answers.get((to, datacenter), False) for to in servers}
        return True in answers and False not in answers

    async def close(self) -> None:
        await cancel_and_wait(self._holds.values())

    async def _keep_holding(self, key: _Key, *, answer: bool | None) -> None:
        """Renew a blocking query until its answer changes or is unused, or the query fails."""
        with suppress(SvcmeshError):
            while await self._hold(key, answer=answer) == answer and key in self._used:
                self._used.remove(key)
        self._used.discard(key)

    async def _hold(self, key: _Key, *, answer: bool | None) -> bool | None:
        """Send one blocking query, and return the server's next answer."""
        to, datacenter = key
        request = AwaitSilence(datacenter, 0.0, hold_s=HOLD_S, known=answer)
        self._answers[key] = answer
        try:
            return await self._keepalive.call(to, request, timeout_s=HOLD_S + PING_TIMEOUT_S)
        finally:
            del self._answers[key]
