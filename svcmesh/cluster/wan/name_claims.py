"""Decides which cluster has a datacenter's name when unrelated clusters use it. No I/O.

A cluster is identified by its lineage (`lib/lineage.py`). Each name has a list of *claims* in order
of precedence, and a cluster in that list is a *claimant*. The name belongs to the first claimant
that has a live server.

| A cluster without a claim | Result |
| --- | --- |
| Is the only live one | It replaces all claims, because the datacenter is new or was rebuilt |
| Runs while a claimant responds | It gets the last claim, so an outage cannot make it the first |
| Runs beside others, and no claimant is alive | The name is ambiguous, and none of them has it |

`name_guard.py` connects these rules to gossip and the disk.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from svcmesh.cluster.wan.topology import DATACENTERS_MAX, DcServer
from svcmesh.lib.lineage import are_unrelated
from svcmesh.lib.loop.bounded_dict import BoundedDict

CLAIMS_MAX: Final = 4
"""The number of claims that are kept for one name."""

Lineage = tuple[str, ...]


class NameClaims:
    """One server's knowledge of which cluster has the name of each remote datacenter.

    The `servers` argument of each method lists the servers of that name that have not left.
    """

    def __init__(self, saved: Mapping[str, list[Lineage]], reaped: Iterable[Lineage] = ()) -> None:
        self.by_name: BoundedDict[str, list[Lineage]] = BoundedDict(DATACENTERS_MAX)
        self.by_name.update(saved)
        self._reaped = set(reaped)

    @property
    def reaped(self) -> list[Lineage]:
        """The claimants of which the pool lists no server any more, not even a failed one."""
        return [one for claims in self.by_name.values() for one in claims if one in self._reaped]

    def resolve(
        self, name: str, servers: Sequence[DcServer], *, is_complete: bool
    ) -> list[DcServer]:
        """Update the claims to `name`, and return the servers that may get its requests.

        Unless `is_complete`, a claimant that is missing from `servers` is taken to be alive,
        because a restarted server may reach another cluster first. That does not apply to the
        `reaped` ones, or a replaced cluster would make its name fail after every restart.
        """
        claims = self.by_name.get(name, [])
        for position, claim in enumerate(claims):
            members = servers_of(claim, servers)
            if members:
                self._reaped.discard(claim)
            elif is_complete:
                self._reaped = {*self.reaped, claim}
            elif claim not in self._reaped:
                return []
            if current := live_clusters(members):
                # Each recovery from a loss of quorum gives the cluster another ID.
                self.by_name[name] = [*claims[:position], current[0], *claims[position + 1 :]]
                return without_rivals(claim, servers)
        match live_clusters(servers):
            case []:
                listed = (claim for claim in claims if servers_of(claim, servers))
                return without_rivals(next(listed, ()), servers)
            case [only]:
                self.by_name[name] = [only]
                return without_rivals(only, servers)
            case _:
                return []

    def unranked(self, name: str, servers: Sequence[DcServer]) -> list[Lineage]:
        """Return the live clusters that have no claim to `name`."""
        claims = self.by_name.get(name, [])
        return [one for one in live_clusters(servers) if _is_new(one, claims)]

    def rank_last(self, name: str, clusters: Iterable[Lineage]) -> None:
        """Add claims for clusters that were running while the holder of `name` responded."""
        claims = self.by_name.get(name, [])
        added = [one for one in clusters if _is_new(one, claims)]
        self.by_name[name] = [*claims, *added][:CLAIMS_MAX]

    def release(self, name: str, cluster: Lineage, servers: Sequence[DcServer]) -> None:
        """Handle a server of `cluster` that has left. The last one ends the cluster's claim."""
        if cluster and not servers_of(cluster, servers):
            claims = self.by_name.get(name, [])
            self.by_name[name] = [claim for claim in claims if are_unrelated(claim, cluster)]


def servers_of(cluster: Lineage, servers: Iterable[DcServer]) -> list[DcServer]:
    """Return the servers that share a cluster ID with `cluster`."""
    return [one for one in servers if set(cluster).intersection(one.store.lineage)]


def without_rivals(cluster: Lineage, servers: Iterable[DcServer]) -> list[DcServer]:
    """Remove the servers that are unrelated to `cluster`. Those without a cluster ID remain."""
    return [one for one in servers if not are_unrelated(cluster, one.store.lineage)]


def live_clusters(servers: Iterable[DcServer]) -> list[Lineage]:
    """Return one lineage, the longest, for each group of related live servers."""
    lineages = {one.store.lineage for one in servers if one.is_alive and one.store.lineage}
    clusters: list[Lineage] = []
    for lineage in sorted(lineages, key=lambda one: (-len(one), one)):
        if _is_new(lineage, clusters):
            clusters.append(lineage)
    return clusters


def _is_new(cluster: Lineage, known: Iterable[Lineage]) -> bool:
    return all(are_unrelated(cluster, one) for one in known)
