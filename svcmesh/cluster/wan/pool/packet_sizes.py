"""Finds the WAN paths that drop even the reduced TCP segments, and reports them to `doctor`."""

from contextlib import suppress
from math import inf
from typing import Final

from gossip.driver.diagnosis import DATAGRAM_STEPS
from gossip.errors import StateError
from gossip.types import MemberName
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.common.tags import wan_name
from svcmesh.cluster.wan.topology import DcServer, Topology
from svcmesh.lib.loop.ticks import next_tick
from svcmesh.net.rpc import RpcPool

CHECK_S: Final = 5.0
NEEDED_BYTES: Final = DATAGRAM_STEPS[-1]
"""The size of a datagram whose packet is as large as one with `WAN_SEGMENT_BYTES`."""


class PacketSizes:
    """Tests the path to a datacenter when it joins, and whenever its RPC connections stall."""

    def __init__(self, pool: GossipPool, calls: RpcPool, topology: Topology) -> None:
        self._pool, self._calls, self._topology = pool, calls, topology
        self.failures: dict[str, str] = {}
        """The problem of each datacenter that has one."""
        self._received_bytes: dict[str, int] = {}

    async def run(self) -> None:
        while True:
            await next_tick(CHECK_S)
            before, self._received_bytes = self._received_bytes, {}
            self.failures = {
                name: text
                for name in self._topology.datacenters()[1:]
                if (text := await self._check(name, before.get(name, inf)))
            }

    async def _check(self, datacenter: str, received_before: float) -> str:
        servers = [one for one in self._topology.servers(datacenter) if one.is_alive]
        received = sum(self._calls.received_bytes(one.address, datacenter) for one in servers)
        self._received_bytes[datacenter] = received
        # Pings keep the count growing, unless a connection has stalled or was replaced.
        is_suspect = received <= received_before or datacenter in self.failures
        if not (servers and is_suspect and await self._is_limited(servers[0])):
            return ""
        return (
            f"packets of {NEEDED_BYTES} bytes do not reach {servers[0].address[0]}, so large "
            "requests can fail. Raise the path's MTU to 1280 or more"
        )

    async def _is_limited(self, server: DcServer) -> bool:
        with suppress(StateError):  # The member was removed.
            name = MemberName(wan_name(server.name, server.datacenter))
            found = await self._pool.gossip.diagnose(name)
            return not found.udp_lost and found.datagram_bytes < NEEDED_BYTES
        return False
