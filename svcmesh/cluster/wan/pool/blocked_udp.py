"""Finds the WAN members that respond only over TCP, which gossip tolerates and so hides."""

import asyncio
from contextlib import suppress
from typing import Final

from gossip.driver.diagnosis import PING_TIMEOUT_S
from gossip.errors import StateError
from gossip.types import Address, MemberName
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.lib.phrases import join_truncated

RETEST_S: Final = 10.0
ADDRESSES_SHOWN_MAX: Final = 3


class BlockedUdp:
    """Tests the members whose probe has needed TCP, and reports them to `svcmesh doctor`."""

    def __init__(self, pool: GossipPool) -> None:
        self._pool = pool
        self._watched: dict[MemberName, Address | None] = {}
        """The members under test, with their addresses once a test has confirmed the fault."""

    async def watch(self, name: MemberName) -> None:
        """Test a member repeatedly, until it responds over UDP or not at all."""
        if name in self._watched:
            return
        self._watched[name] = None
        try:
            with suppress(StateError):  # The member was removed.
                while self._pool.is_started and (address := await self._blocked_address(name)):
                    self._watched[name] = address
                    await asyncio.sleep(RETEST_S)
        finally:
            del self._watched[name]

    async def _blocked_address(self, name: MemberName) -> Address | None:
        found = await self._pool.gossip.diagnose(name)
        # A TCP ping takes two round trips. On a slower link, the UDP pings merely timed out.
        is_prompt = found.tcp_rtt_s is not None and found.tcp_rtt_s < 2 * PING_TIMEOUT_S
        return found.address if is_prompt and found.udp_rtt_s is None else None

    def warnings(self) -> dict[str, str]:
        addresses = sorted(str(address) for address in self._watched.values() if address)
        if not addresses:
            return {}
        return {
            "WAN gossip": f"only TCP reaches {join_truncated(addresses, ADDRESSES_SHOWN_MAX)}. "
            "Open that port for UDP in both directions"
        }
