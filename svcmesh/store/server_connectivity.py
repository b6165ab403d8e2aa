"""Whether this agent reaches any server of its data center, which the others are to know if not.

Such an agent looks well from outside: gossip has it alive, and discovery goes on. But it reads no
key, holds no lock and, with access control, registers nothing.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Final

from svcmesh.cluster.lan.servers import KnownServer
from svcmesh.net.rpc import RpcPool
from svcmesh.store.server.status import StatusUnavailable, ask_standing

LOOK_S: Final = 1.0
"""From the beginning of a look to that of the next, while no server answers."""
REST_S: Final = 4.0
"""How much longer the next one has time while one does: an open connection says when it ends."""
AGENTS_PER_S: Final = 200
"""In a large pool each agent looks less often: so many ask their servers in a second."""
TOLD_AFTER: Final = 2
"""Looks in a row that end with a refusal."""
SILENT_AFTER: Final = 6
"""The same where nobody says why: a server may be busy, or start again."""

CLOSED: Final = "closed"
SILENT: Final = "silent"
"""Reasons besides those of `rpc/security.py`."""


class ConnectivityMonitor:
    """Looks for ever, and tells `announce` in a word why no server answers; empty: one does."""

    def __init__(
        self,
        calls: RpcPool,
        others: Callable[[], list[KnownServer]],
        *,
        announce: Callable[[str], None],
        agents: Callable[[], int],
        rng: Random,
    ) -> None:
        """Prepare.

        Args:
            calls: How servers are asked.
            others: Those that are alive, without us; none where we miss nobody.
            announce: Is told after each look, also the same again.
            agents: How many there are.
            rng: Spreads them over the time, and over the servers.
        """
        self._calls, self._others, self._announce = calls, others, announce
        self._agents, self._rng = agents, rng
        self._failures = 0
        self._asked = ""
        """The id of who answered last."""

    async def keep_told(self) -> None:
        """Go on until cancelled."""
        clock = asyncio.get_running_loop().time
        looked_at = clock()
        while True:
            pause_s = max(LOOK_S, self._agents() / AGENTS_PER_S) * self._rng.uniform(0.8, 1.2)
            if self._asked and not self._failures:
                with suppress(TimeoutError):
                    async with asyncio.timeout(REST_S + pause_s):
                        await self._calls.loss()
                        await asyncio.sleep(pause_s)
            else:
                await asyncio.sleep(looked_at + pause_s - clock())
            looked_at = clock()
            await self.look()

    async def look(self) -> None:
        """Ask one server after the other until one answers."""
        servers = self._others()
        self._rng.shuffle(servers)
        # Who answered last has a connection to us.
        servers.sort(key=lambda one: one.id != self._asked)
        reasons: list[str] = []
        for server in servers:
            answer = await ask_standing(self._calls, server.address)
            if not isinstance(answer, StatusUnavailable):
                self._asked = server.id
                reasons.clear()
                break
            reasons.append(answer.reason or (CLOSED if answer.listens is False else SILENT))
        if not reasons:
            self._failures = 0
            self._announce("")
            return
        self._failures += 1
        # Who refuses says more than who is silent.
        refusals = [reason for reason in reasons if reason not in (CLOSED, SILENT)]
        if self._failures >= (TOLD_AFTER if refusals else SILENT_AFTER):
            self._announce((refusals or reasons)[0])
