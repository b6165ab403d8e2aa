"""Detects and announces that this agent cannot reach any server in its datacenter.

Such an agent appears healthy: it is alive in gossip, and service discovery works. But it cannot
read KV entries, hold locks or, with ACLs enabled, register anything.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Final

from svcmesh.cluster.lan.servers import KnownServer
from svcmesh.net.rpc import RpcPool
from svcmesh.store.server.status import StatusUnavailable, fetch_status

PROBE_INTERVAL_S: Final = 1.0
"""Interval between the starts of two probes while no server responds."""
HEALTHY_EXTRA_S: Final = 4.0
"""Added to the interval while a server responds, because a closed connection is noticed anyway."""
AGENTS_PER_S: Final = 200
"""Total probe rate for the pool. In a large pool, each agent probes less often."""
REJECTED_AFTER: Final = 2
"""Consecutive failed probes before announcing, if a server rejected the connection."""
SILENT_AFTER: Final = 6
"""Consecutive failed probes before announcing, if the ports are closed or probes time out.

This exceeds `REJECTED_AFTER` because a server may only be busy or restarting.
"""

CLOSED: Final = "closed"
SILENT: Final = "silent"
"""Failure reasons in addition to those in `net/rpc/security.py`."""


class ConnectivityMonitor:
    """Detects that this agent cannot reach any server, by probing the servers periodically.

    `announce` receives a reason code after several failed probes in a row, and an empty string
    after a successful probe.
    """

    def __init__(
        self,
        calls: RpcPool,
        others: Callable[[], list[KnownServer]],
        *,
        announce: Callable[[str], None],
        agents: Callable[[], int],
        rng: Random,
    ) -> None:
        """Create the monitor without probing.

        Args:
            calls: The RPC connection pool.
            others: Returns the other live servers, or an empty list if this agent needs none.
            announce: Receives the reason code, or "" on success, even if it is unchanged.
            agents: Returns the number of agents in the pool.
            rng: Randomizes the timing and the order of servers.
        """
        self._calls, self._others, self._announce = calls, others, announce
        self._agents, self._rng = agents, rng
        self._failures = 0
        self._last_server_id = ""
        """The ID of the server that last responded."""

    async def run(self) -> None:
        """Probe the servers periodically, until cancelled."""
        clock = asyncio.get_running_loop().time
        probed_at = clock()
        while True:
            pause_s = max(PROBE_INTERVAL_S, self._agents() / AGENTS_PER_S) * self._rng.uniform(
                0.8, 1.2
            )
            if self._last_server_id and not self._failures:
                with suppress(TimeoutError):
                    async with asyncio.timeout(HEALTHY_EXTRA_S + pause_s):
                        await self._calls.wait_for_disconnect()
                        await asyncio.sleep(pause_s)
            else:
                await asyncio.sleep(probed_at + pause_s - clock())
            probed_at = clock()
            await self.probe()

    async def probe(self) -> None:
        """Try the servers one at a time until one responds, and announce the result.

        Success, which includes having no server to try, is announced immediately. A failure is
        announced only after `REJECTED_AFTER` or `SILENT_AFTER` failed probes in a row.
        """
        servers = self._others()
        self._rng.shuffle(servers)
        # Prefer the server that last responded, because a connection to it is open.
        servers.sort(key=lambda server: server.id != self._last_server_id)
        reasons: list[str] = []
        for server in servers:
            answer = await fetch_status(self._calls, server.address)
            if not isinstance(answer, StatusUnavailable):
                self._last_server_id = server.id
                reasons.clear()
                break
            reasons.append(answer.reason or (CLOSED if answer.listens is False else SILENT))
        if not reasons:
            self._failures = 0
            self._announce("")
            return
        self._failures += 1
        # An explicit rejection is more informative than a timeout.
        rejections = [reason for reason in reasons if reason not in (CLOSED, SILENT)]
        if self._failures >= (REJECTED_AFTER if rejections else SILENT_AFTER):
            self._announce((rejections or reasons)[0])
