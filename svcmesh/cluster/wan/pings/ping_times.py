"""The distances to remote servers and datacenters, as measured by this server's pings. No I/O.

A distance is the shortest ping of the last few minutes. Unlike TCP's estimate, it does not grow
with the traffic, and does not end at a proxy.
"""

from collections import deque
from math import inf
from typing import Final

from svcmesh.cluster.wan.server_failures import ServerAddress
from svcmesh.cluster.wan.topology import DATACENTERS_MAX, SERVERS_MAX
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.net.rpc import Address

PERIOD_S: Final = 30.0
PERIOD_COUNT: Final = 8
"""How many periods are kept. Only a response starts a period, so an outage changes no distance."""


class _Window:
    """The shortest ping of each recent period."""

    def __init__(self) -> None:
        self.shortest_s: deque[float] = deque(maxlen=PERIOD_COUNT)
        self._period_ends_at = -inf

    def add(self, took_s: float, now: float) -> None:
        if now >= self._period_ends_at:
            self._period_ends_at = now + PERIOD_S
            self.shortest_s.append(took_s)
        else:
            self.shortest_s[-1] = min(self.shortest_s[-1], took_s)


class PingTimes:
    """The shortest recent ping of each remote server and datacenter."""

    def __init__(self) -> None:
        self._servers: BoundedDict[ServerAddress, _Window] = BoundedDict(SERVERS_MAX)
        self._datacenters: BoundedDict[str, _Window] = BoundedDict(DATACENTERS_MAX)
        """Separate, because a server that is dead or no longer pinged keeps its old distance."""

    def add(self, to: ServerAddress, took_s: float, *, now: float) -> None:
        """Record the duration of a successful ping."""
        self._servers[to] = self._servers.get(to) or _Window()
        self._servers[to].add(took_s, now)
        self._datacenters[to.datacenter] = self._datacenters.get(to.datacenter) or _Window()
        self._datacenters[to.datacenter].add(took_s, now)

    def of_server(self, address: Address, datacenter: str) -> float:
        """Return the distance to a server in seconds, or 0 if it has never responded."""
        window = self._servers.get(ServerAddress(address, datacenter))
        return 0.0 if window is None else min(window.shortest_s)

    def of_datacenters(self) -> dict[str, float]:
        """Return the distance in seconds to each datacenter that has ever responded."""
        return {name: min(window.shortest_s) for name, window in self._datacenters.items()}
