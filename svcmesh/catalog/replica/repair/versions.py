"""Compares record versions with a server's, for an exchange (`catalog/confirmation/`)."""

from collections.abc import Iterable, Sequence

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.external.store import CONTENT
from svcmesh.catalog.replica.local_state import ReplicaState
from svcmesh.catalog.replica.messages import Summary, Want
from svcmesh.catalog.replica.repair.peer_consistency import item_of, version


class Versions:
    def __init__(self, state: ReplicaState) -> None:
        self._state = state

    @property
    def buckets(self) -> tuple[int, ...]:
        """The hashes that a peer passes to `differing`."""
        return self._state.live_buckets

    def offer(self, others: Iterable[NodeId]) -> tuple[Summary, ...]:
        """Return the versions of this run's external writes, the local node, then `others`."""
        state, origin = self._state, self._state.own_log.origin
        external = state.external.summary(origin) or Summary(True, origin, 0, 0, 0, 0)
        return external, *self.of_nodes(dict.fromkeys([origin.node_id, *others]))

    def of_nodes(self, node_ids: Iterable[NodeId]) -> tuple[Summary, ...]:
        """Return the versions of those nodes that have records here."""
        return tuple(filter(None, map(self._state.own.summary, node_ids)))

    def base(self, summary: Summary) -> int:
        """Return the sequence number of the last record that a writer published at its start."""
        log = None if summary.is_external else self._state.own.log(summary.origin.node_id)
        return 0 if log is None else log.base

    def differing(self, buckets: Sequence[int]) -> list[Summary]:
        """Return the versions that a peer with these hashes may lack."""
        items = self._state.digest.differing(self.buckets, buckets)
        found = filter(None, map(self._state.summary, items))
        return [summary for summary in found if summary.origin != CONTENT]

    def writers(self, summaries: Iterable[Summary]) -> tuple[NodeId, ...]:
        """Return the live nodes that have written records since their start.

        Other nodes have no confirmed write, so a peer need not wait until gossip reports them.
        """
        return tuple(
            one.origin.node_id
            for one in summaries
            if not (one.is_external or self._state.is_of_failed_member(one))
            and (one.floor or one.through > self.base(one))
        )

    def has(self, summaries: Iterable[Summary], writers: Iterable[NodeId]) -> bool:
        """Return whether these versions are here. Unknown nodes count only if in `writers`."""
        return all(map(self._state.is_bound, writers)) and not any(map(self._lacks, summaries))

    def wants(self, summaries: Iterable[Summary], *, now: float) -> tuple[Want, ...]:
        lacking = filter(self._lacks, summaries)
        return tuple(filter(None, (self._state.want(s, loose_after=0, now=now) for s in lacking)))

    def _lacks(self, summary: Summary) -> bool:
        return summary.through > 0 and self._state.lacks(item_of(summary), version(summary))
