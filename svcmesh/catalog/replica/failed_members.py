"""The failed members' share of the anti-entropy hashes. No I/O.

Agents keep a failed member's records for days, but one that joins later copies only a limited
number of such members (`cluster/lan/member_sync/`). Hashes that cover them might therefore never be
equal, so two agents compare only live members if both catalogs are complete, or both are partial.

A failed member's last writes may still have reached only some agents. An agent therefore reports
the versions of a few failed members with each agreement, and the peer fetches what it lacks.
"""

from collections import OrderedDict
from itertools import islice
from typing import Final

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.digest import BUCKETS, Digest, Item, bucket_of
from svcmesh.catalog.replica.entries import HASH_MASK
from svcmesh.lib.loop.bounded_dict import BoundedDict

LATEST_REPORTED: Final = 8
"""Every report has the members that most recently failed or gained records. An agent that fetches
a write therefore passes it on."""
OTHERS_REPORTED: Final = 8
"""Every report also has this many in turn, so that none is left out. Both fit in one datagram."""


class FailedMembers:
    """The hash of each failed member's records, as it is summed in the catalog's `Digest`."""

    def __init__(self) -> None:
        self._values: OrderedDict[NodeId, int] = OrderedDict()
        """The member whose turn is next comes first."""
        self._latest: BoundedDict[NodeId, None] = BoundedDict(LATEST_REPORTED)
        self._buckets = [0] * BUCKETS

    def put(self, node_id: NodeId, value: int) -> None:
        former = self._values.get(node_id, 0)
        if value != former:
            self._shift(node_id, value - former)
            self._values[node_id], self._latest[node_id] = value, None

    def drop(self, node_id: NodeId) -> None:
        """Remove a member that has recovered or is gone, if it is present."""
        if node_id in self._values:
            self._shift(node_id, -self._values.pop(node_id))
            self._latest.pop(node_id, None)

    def live_buckets(self, digest: Digest) -> tuple[int, ...]:
        """Return the bucket hashes of `digest` without the failed members."""
        pairs = zip(digest.buckets, self._buckets, strict=True)
        return tuple([(total - failed) & HASH_MASK for total, failed in pairs])

    def live_total(self, digest: Digest) -> int:
        """Return the sum of `live_buckets`."""
        return (digest.total - sum(self._buckets)) & HASH_MASK

    def next_report(self) -> list[NodeId]:
        """Return the members whose versions to report to a peer now."""
        others = list(islice(self._values, OTHERS_REPORTED))
        for node_id in others:
            self._values.move_to_end(node_id)
        return list(dict.fromkeys([*self._latest, *others]))

    def _shift(self, node_id: NodeId, difference: int) -> None:
        self._buckets[bucket_of(Item(False, node_id, 0))] += difference
