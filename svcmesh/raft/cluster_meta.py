"""Raft cluster metadata (cluster ID and version), and the check that isolates clusters.

Two clusters have different entries at the same log index and term, so Raft's safety guarantees do
not hold between them. The metadata is stored in a log entry and in every snapshot. Once a cluster
has an ID, every Raft message carries it in a `ClusterHeader`.

| receiver's log | accepts messages from |
| --- | --- |
| cluster version 1 or later | the same cluster only |
| no cluster ID, or version 0 | the same cluster, and senders without an ID or at version 0 |
| empty | senders without an ID or at version 0, and a leader that invites it |

A cluster gets its ID at version 0, and moves to version 1 once every member has the ID on disk.
After that, a server without the ID either belongs to another cluster or has lost its data.
"""

from typing import Annotated, Final, NamedTuple, NewType

import msgpack
from msgspec import Meta, Struct
from msgspec.msgpack import Decoder

from svcmesh.errors import DecodeError

ClusterId = NewType("ClusterId", Annotated[str, Meta(max_length=64)])
ClusterVersion = Annotated[int, Meta(ge=0, le=2**31 - 1)]

PREDECESSORS_MAX: Final = 8
"""Maximum number of predecessor cluster IDs to retain. The oldest are dropped."""

NO_CLUSTER_ID: Final = ClusterId("")


class ClusterMeta(Struct, frozen=True):
    """The ID and version of a Raft cluster."""

    cluster_id: ClusterId = NO_CLUSTER_ID
    """The cluster ID, generated at bootstrap. Empty if the cluster predates cluster IDs."""
    version: int = 0
    """The cluster version, which limits entries, snapshots and messages to formats that every
    member can read.
    """
    predecessors: tuple[ClusterId, ...] = ()
    """IDs of the clusters that this one replaced through outage recovery, oldest first."""

    def succeeded_by(self, cluster_id: ClusterId, *, version: int) -> ClusterMeta:
        """Return the metadata of a cluster that replaces this one after outage recovery."""
        predecessors = (
            (*self.predecessors, self.cluster_id) if self.cluster_id else self.predecessors
        )
        return ClusterMeta(cluster_id, version, predecessors[-PREDECESSORS_MAX:])

    def encode(self) -> bytes:
        """Serialize the metadata as the data of a log entry."""
        return bytes(msgpack.packb([self.cluster_id, self.version, self.predecessors]))

    @classmethod
    def decode_untrusted(cls, data: bytes) -> ClusterMeta:
        """Decode cluster metadata from the data of a log entry.

        Raises:
            DecodeError: The data is malformed.
        """
        try:
            return cls(*_decode_cluster_meta(data))
        except ValueError as error:
            raise DecodeError("raft-charter", str(error)) from error


_decode_cluster_meta: Final = Decoder(
    tuple[
        ClusterId,
        ClusterVersion,
        Annotated[tuple[ClusterId, ...], Meta(max_length=PREDECESSORS_MAX)],
    ]
).decode

NO_CLUSTER_META: Final = ClusterMeta()


class ClusterHeader(NamedTuple):
    """The sender's cluster ID and version, attached to each Raft message.

    A message without a header comes from a cluster that has no ID.
    """

    cluster_id: Annotated[ClusterId, Meta(min_length=1)]
    version: ClusterVersion
    invites: bool
    """True if the receiver is a learner in a committed membership, so it may accept entries into an
    empty log.
    """


def accepts_header(own: ClusterMeta, header: ClusterHeader | None) -> bool:
    """Return True if a server with the cluster metadata `own` accepts a Raft message's header.

    A header with the same cluster ID is always accepted. While `own` is at version 0, a missing
    header or one at version 0 is accepted too.
    """
    if own.version:
        return header is not None and header.cluster_id == own.cluster_id
    return header is None or not header.version or header.cluster_id == own.cluster_id
