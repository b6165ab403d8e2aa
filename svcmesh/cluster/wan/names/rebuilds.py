"""Keeps a rebuilt datacenter from reporting that its clients' services do not exist. No I/O.

After all servers of a datacenter were lost, a new one can join the WAN pool before the running
client agents have joined it. It cannot tell that from a new datacenter without clients, but the
other datacenters can. So each read names the cluster that its sender expects (`FormerClusters`). A
server of a different cluster returns an error instead of an empty result until it has client agents
(`FirstClients`). The sender then uses its last result, or fails over.
"""

from collections.abc import Callable, Iterable, Sequence
from math import inf
from typing import Final

from gossip.serf.events import Member, MemberStatus
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.common.tags import is_server
from svcmesh.cluster.wan.names.name_claims import Lineage, servers_of
from svcmesh.cluster.wan.topology import DATACENTERS_MAX, DcServer
from svcmesh.lib.lineage import are_unrelated
from svcmesh.lib.loop.bounded_dict import BoundedDict

REBUILD_S: Final = 1800.0
"""The time for joining the clients. It has a limit, because the datacenter may have none."""
REDIAL_S: Final = 60.0
"""Client agents find a server with a lost one's name and address by themselves within this time."""


class FormerClusters:
    """The clusters that have lost their datacenter's name to a new one. A restart forgets them.

    The `servers` argument of each method lists the servers of that name that have not left.
    """

    def __init__(self) -> None:
        self._replaced: BoundedDict[str, tuple[Lineage, float]] = BoundedDict(DATACENTERS_MAX)
        """The former cluster and the time of its replacement, by datacenter."""

    def note_replaced(self, name: str, former: Lineage, *, now: float) -> None:
        self._replaced[name] = former, now

    def note_left(self, name: str, cluster: Lineage, servers: Sequence[DcServer]) -> None:
        """Handle a server of `cluster` that has left. A former cluster's last one ends the wait."""
        former, _ = self._replaced.get(name, ((), -inf))
        if cluster and not are_unrelated(former, cluster) and not servers_of(former, servers):
            self._replaced.pop(name, None)

    def expected(self, name: str, servers: Sequence[DcServer], *, now: float) -> Lineage:
        """Return the former cluster while its clients are expected, or else an empty lineage."""
        former, replaced_at = self._replaced.get(name, ((), -inf))
        # The former servers are no longer listed if the new ones have taken their names.
        wait_s = REBUILD_S if servers_of(former, servers) else REDIAL_S
        return former if now < replaced_at + wait_s else ()


class FirstClients:
    """Tells a server when it first has client agents, and their records."""

    def __init__(self, members: Callable[[], Iterable[Member]], view: CatalogView) -> None:
        """`members` returns the members of the LAN pool."""
        self._members, self._view = members, view
        self._have_joined = False

    def have_joined(self) -> bool:
        """Return whether the catalog has, or once had, all live clients, and at least one.

        A client's join reports the other clients at once, but their records arrive only after it.
        """
        if not self._have_joined:
            live = (one for one in self._members() if one.status is MemberStatus.ALIVE)
            clients = [one.name for one in live if not is_server(one.tags)]
            self._have_joined = bool(clients) and all(map(self._view.node, clients))
        return self._have_joined
