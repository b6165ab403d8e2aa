"""Reports whether this agent's catalog matches its peers', based on anti-entropy comparisons."""

from collections.abc import Callable

from msgspec import Struct

from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.replica.external.policies import agent_of
from svcmesh.catalog.replica.repair.peer_consistency import Difference, PeerAgreement, Version
from svcmesh.catalog.replica.replica import Replica
from svcmesh.catalog.view.view import CatalogView


class NamedDifference(Struct, frozen=True):
    """A difference between this agent's and a peer's version of one node's records."""

    node: str
    """The name of the node that owns the records, or its ID if the name is unknown.

    For the records of external nodes, this is the agent that wrote them.
    """
    is_external: bool
    local: Version
    remote: Version
    is_missing_locally: bool
    age_s: float
    lasted_s: float = 0.0
    """For how much of `age_s` comparisons have confirmed the difference."""


class PeerReport(Struct, frozen=True):
    """The result of the last catalog comparison with one peer."""

    name: str
    agrees: bool | None
    """None if no comparison has happened yet."""
    since_s: float
    """How long comparisons have had this result."""
    compared_s: float
    """Time since the last comparison."""
    differing_buckets: int
    differences: tuple[NamedDifference, ...]


class Report(Struct, frozen=True):
    """Catalog consistency with all peers. Times are in seconds before now."""

    agrees: bool | None
    """Whether every peer matched at its last comparison; None if that is unknown."""
    since_s: float
    lag_s: float
    """How long this agent has been missing records that a peer has; 0 if none are missing."""
    fingerprint: int
    is_ready: bool
    peers: tuple[PeerReport, ...]
    unreachable: tuple[str, ...] = ()
    """The agents in the catalog that have failed, so that their catalogs are unknown."""


class CatalogConsistency:
    """Builds catalog consistency reports. `clock` must be the replica's monotonic clock."""

    def __init__(
        self,
        replica: Replica,
        view: CatalogView,
        readiness: Readiness,
        *,
        clock: Callable[[], float],
    ) -> None:
        self._replica, self._view, self._clock = replica, view, clock
        self._readiness = readiness
        self._started_at = clock()

    @property
    def agrees(self) -> bool | None:
        """Whether every peer matched at its last comparison.

        None if there has been none, if all peers are lost, or if the catalog may be incomplete.
        """
        agrees = self._replica.agrees
        has_lost_all = not self._replica.peers and self._unreachable()
        return None if agrees and (has_lost_all or not self._readiness.is_whole) else agrees

    @property
    def has_compared_all(self) -> bool:
        """Whether `agrees` covers every agent in the catalog."""
        return None not in self._replica.peers.values() and not self._unreachable()

    def _unreachable(self) -> tuple[str, ...]:
        peers, not_others = self._replica.peers, (None, self._view.local_node_id)
        others = (node for node in self._view.nodes() if node.node_id not in not_others)
        return tuple(node.name for node in others if node.name not in peers)

    @property
    def lag_s(self) -> float:
        """How long this agent has been missing records that a peer is known to have."""
        return self._replica.lag_s(now=self._clock())

    def report(self) -> Report:
        """Return the latest catalog comparison results for all peers."""
        now = self._clock()
        compared = self._replica.peers
        agrees = self.agrees
        changes = [
            peer.since_at
            for peer in compared.values()
            if peer is not None and peer.agrees == agrees
        ]
        # Agreement starts when the last peer agrees, disagreement when the first peer differs.
        since_at = (max if agrees else min)(changes, default=self._started_at)
        return Report(
            agrees=agrees,
            since_s=now - since_at,
            lag_s=self._replica.lag_s(now=now),
            fingerprint=self._replica.fingerprint,
            is_ready=self._replica.is_ready,
            peers=tuple(self._peer(name, peer, now) for name, peer in sorted(compared.items())),
            unreachable=self._unreachable(),
        )

    def differing_peers(self) -> list[PeerReport]:
        """Return only the peers of `report` that differ, which is much cheaper in a large pool."""
        now, compared = self._clock(), self._replica.peers.items()
        differing = [(name, peer) for name, peer in compared if peer and not peer.agrees]
        return [self._peer(name, peer, now) for name, peer in sorted(differing)]

    def _peer(self, name: str, peer: PeerAgreement | None, now: float) -> PeerReport:
        if peer is None:
            return PeerReport(name, None, 0.0, 0.0, 0, ())
        return PeerReport(
            name,
            peer.agrees,
            now - peer.since_at,
            now - peer.compared_at,
            peer.differing_buckets,
            tuple(self._named(difference, now) for difference in peer.differences.values()),
        )

    def _named(self, difference: Difference, now: float) -> NamedDifference:
        item = difference.item
        return NamedDifference(
            node=self._view.node_name(agent_of(item.node_id)) or item.node_id,
            is_external=item.is_external,
            local=difference.ours,
            remote=difference.theirs,
            is_missing_locally=difference.we_lack,
            age_s=now - difference.since_at,
            lasted_s=difference.lasted_s,
        )
