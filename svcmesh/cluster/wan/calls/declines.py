"""Remembers the datacenters whose live servers all decline reads that prefer a majority.

That is so while most of them are down, or they cannot connect to each other. Each read would
otherwise pay a round trip for every server, before the first one answers it (`read_order.py`).
"""

import asyncio
from collections.abc import Collection, Sequence
from functools import partial
from typing import Final

from svcmesh.cluster.wan.messages import Request
from svcmesh.cluster.wan.pings.keepalive import KeepaliveMonitor
from svcmesh.cluster.wan.server_failures import ServerAddress
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.tasks import SharedTasks, cancel_and_wait
from svcmesh.net.rpc import ErrorCode, RpcError

RECHECK_S: Final = 2.0
"""The pause between the checks of whether the servers still decline."""
TIMEOUT_S: Final = 1.0


class Declines:
    """Asks such servers again in the background, so that no read has to wait for that."""

    def __init__(self, keepalive: KeepaliveMonitor) -> None:
        self._keepalive = keepalive
        self._declining: dict[str, Sequence[ServerAddress]] = {}
        """The servers that have all declined, by datacenter, until one of them does not."""
        self._rechecks: SharedTasks[str, None] = SharedTasks()

    async def close(self) -> None:
        await cancel_and_wait(list(self._rechecks.values()))

    def do_all_decline(self, datacenter: str, live: Collection[ServerAddress]) -> bool:
        declining = self._declining.get(datacenter.lower())
        return declining is not None and all(to in declining for to in live)

    def note(self, request: Request, live: Sequence[ServerAddress]) -> None:
        """Record that all `live` servers have declined the read `request`."""
        datacenter = request.datacenter.lower()
        self._declining[datacenter] = live
        self._rechecks.get_or_start(datacenter, partial(self._recheck, datacenter, request))

    async def _recheck(self, datacenter: str, request: Request) -> None:
        """Repeat the read until a server does not decline it, so that it runs at most once more."""
        sent = request.for_next_hop(is_client=False, prefers_majority=True)
        try:
            while True:
                await asyncio.sleep(RECHECK_S)
                for to in self._declining[datacenter]:
                    try:
                        await self._keepalive.call(to, sent, timeout_s=TIMEOUT_S)
                    except SvcmeshError as error:
                        if is_declined(error):
                            continue
                    return
        finally:
            del self._declining[datacenter]


def is_declined(error: BaseException) -> bool:
    return isinstance(error, RpcError) and error.code == ErrorCode.MINORITY
