"""Decides which cluster has a datacenter's name when unrelated clusters use it. No I/O.

A cluster is identified by its lineage (`lib/lineage.py`). Each name has a list of *claims*: first
that of its *holder*, then those of its *rivals*, which were seen while the holder responded.

| The holder | Live clusters without a claim | Result |
| --- | --- | --- |
| Has a live server | Any | The holder keeps the name |
| Is down | None | Requests fail, even if a rival is running |
| Is down or has left | One | That one becomes the holder: the datacenter is new or was rebuilt |
| Is down or has left | Several | The name is ambiguous, and none of them has it |
| Has left | None | The first live rival becomes the holder |

`name_guard.py` connects these rules to gossip and the disk.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Annotated, Final

from msgspec import Meta

from svcmesh.cluster.wan.topology import DATACENTERS_MAX, DcServer
from svcmesh.lib.lineage import are_unrelated
from svcmesh.lib.loop.bounded_dict import BoundedDict

CLAIMS_MAX: Final = 16
"""The number of claims that are kept for one name. The oldest rival is forgotten first."""

Lineage = tuple[str, ...]
SentLineage = Annotated[
    tuple[Annotated[str, Meta(max_length=64)], ...], Meta(min_length=1, max_length=8)
]
"""A lineage in a message from another server."""


class NameClaims:
    """One server's knowledge of which cluster has the name of each remote datacenter.

    The `servers` argument of each method lists the servers of that name that have not left.
    """

    def __init__(self, saved: Mapping[str, list[Lineage]], yielded: Iterable[Lineage] = ()) -> None:
        self.by_name: BoundedDict[str, list[Lineage]] = BoundedDict(DATACENTERS_MAX)
        self.by_name.update(saved)
        self.yielded = set(yielded)
        """The claims that are skipped until their cluster returns.

        These clusters were down when this server was upgraded from 1.6.0, in which the next claim
        took over during an outage. The upgrade must not interrupt the cluster that was answering.
        """

    def resolve(
        self, name: str, servers: Sequence[DcServer], *, is_complete: bool, has_unlisted: bool
    ) -> list[DcServer]:
        """Update the claims to `name`, and return the servers that may get its requests.

        Unless `is_complete`, a holder that is missing from `servers` is taken to be alive, because
        a restarted server may reach another cluster first. `has_unlisted` means that the name also
        has lost servers that the pool no longer lists. They may belong to the holder.
        """
        self._follow_live(name, servers)
        holder, rivals = self._split(name)
        members = servers_of(holder, servers)
        if live_clusters(members):
            return without_rivals(holder, servers)
        if holder and not members and not is_complete:
            return []
        new = self.unranked(name, servers)
        if len(new) > 1:
            return []
        if new:
            self.by_name[name] = [new[0], *rivals]
            return without_rivals(new[0], servers)
        if not rivals:
            return without_rivals(holder if members else (), servers)
        if has_unlisted or not all(self.is_rival(name, one.store.lineage) for one in servers):
            # A server without a cluster ID is omitted, because it may be joining a rival.
            return members
        self._hand_over(name, servers)
        return without_rivals(self._split(name)[0], servers)

    def _follow_live(self, name: str, servers: Sequence[DcServer]) -> None:
        """Update the claims of live clusters, whose ID changes in each recovery of a quorum."""
        for position, claim in enumerate(self.by_name.get(name, [])):
            if current := live_clusters(servers_of(claim, servers)):
                self.yielded.discard(claim)
                claims = self.by_name[name]
                self.by_name[name] = [*claims[:position], current[0], *claims[position + 1 :]]

    def _split(self, name: str) -> tuple[Lineage, list[Lineage]]:
        """Return the holder of `name`, which is empty if there is none, and its rivals."""
        claims = [one for one in self.by_name.get(name, []) if one not in self.yielded]
        return claims[0] if claims else (), claims[1:]

    def holder(self, name: str) -> Lineage:
        """Return the cluster that has `name`, or an empty lineage."""
        return self._split(name)[0]

    def has_rivals(self, name: str) -> bool:
        return bool(self._split(name)[1])

    def is_rival(self, name: str, cluster: Lineage) -> bool:
        return bool(cluster) and not _is_new(cluster, self._split(name)[1])

    def contested(self) -> dict[str, list[Lineage]]:
        """Return the holder and the rivals of each name that has rivals."""
        parts = {name: self._split(name) for name in self.by_name}
        return {name: [holder, *rivals] for name, (holder, rivals) in parts.items() if rivals}

    def unranked(self, name: str, servers: Sequence[DcServer]) -> list[Lineage]:
        """Return the live clusters that have no claim to `name`."""
        claims = self.by_name.get(name, [])
        return [one for one in live_clusters(servers) if _is_new(one, claims)]

    def rank_last(self, name: str, clusters: Iterable[Lineage]) -> None:
        """Add rivals: clusters that were running while the holder of `name` responded."""
        if claims := self.by_name.get(name):
            rivals = [*claims[1:], *(one for one in clusters if _is_new(one, claims))]
            self.by_name[name] = [claims[0], *rivals[1 - CLAIMS_MAX :]]

    def release(self, name: str, cluster: Lineage, servers: Sequence[DcServer]) -> None:
        """Handle a server of `cluster` that has left. The holder's last one frees the name."""
        if not cluster or servers_of(cluster, servers) or self.is_rival(name, cluster):
            return
        if are_unrelated(self._split(name)[0], cluster):
            self.by_name[name] = [one for one in self.by_name[name] if are_unrelated(one, cluster)]
        else:
            self._hand_over(name, servers)

    def _hand_over(self, name: str, servers: Sequence[DcServer]) -> None:
        """End the claim of the holder, and those of the rivals that are not running."""
        _, rivals = self._split(name)
        self.by_name[name] = [one for one in rivals if live_clusters(servers_of(one, servers))]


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
