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
from svcmesh.net.rpc.bodies import read_untrusted

GroupId = NewType("GroupId", Annotated[str, Meta(max_length=64)])
Level = Annotated[int, Meta(ge=0, le=2**31 - 1)]

PREDECESSORS_MAX: Final = 8
"""Maximum number of predecessor cluster IDs to retain. The oldest are dropped."""

NO_GROUP: Final = GroupId("")


class ClusterMeta(Struct, frozen=True):
    """The ID and version of a Raft cluster."""

    group: GroupId = NO_GROUP
    """The cluster ID, generated at bootstrap. Empty if the cluster predates cluster IDs."""
    level: int = 0
    """The cluster version, which limits entries, snapshots and messages to formats that every
    member can read.
    """
    former: tuple[GroupId, ...] = ()
    """IDs of the clusters that this one replaced through outage recovery, oldest first."""

    def succeeded_by(self, group: GroupId, *, level: int) -> "ClusterMeta":
        """Return the metadata of a cluster that replaces this one after outage recovery."""
        former = (*self.former, self.group) if self.group else self.former
        return ClusterMeta(group, level, former[-PREDECESSORS_MAX:])

    def encode(self) -> bytes:
        """Serialize the metadata as the data of a log entry."""
        return bytes(msgpack.packb([self.group, self.level, self.former]))

    @classmethod
    def decode_untrusted(cls, data: bytes) -> "ClusterMeta":
        """Decode cluster metadata from the data of a log entry.

        Raises:
            DecodeError: The data is malformed.
        """
        try:
            return cls(*_decode_cluster_meta(data))
        except ValueError as error:
            raise DecodeError("raft-charter", str(error)) from error


_decode_cluster_meta: Final = Decoder(
    tuple[GroupId, Level, Annotated[tuple[GroupId, ...], Meta(max_length=PREDECESSORS_MAX)]]
).decode

NAMELESS: Final = ClusterMeta()


class ClusterHeader(NamedTuple):
    """The sender's cluster ID and version, attached to each Raft message.

    A message without a header comes from a cluster that has no ID.
    """

    group: Annotated[GroupId, Meta(min_length=1)]
    level: Level
    invites: bool
    """True if the receiver is a learner in a committed membership, so it may accept entries into an
    empty log.
    """

    def pack(self) -> list[object]:
        """Return the header as a list for msgpack encoding."""
        return [self.group, self.level, self.invites]

    @classmethod
    def unpack_untrusted(cls, packed: object) -> "ClusterHeader":
        """Validate and convert a msgpack-decoded cluster header.

        Raises:
            DecodeError: The header is malformed.
        """
        header: ClusterHeader = read_untrusted(packed, cls, "raft-heading")
        return header


def is_heard(own: ClusterMeta, heading: ClusterHeader | None) -> bool:
    """Return True if a server with the metadata `own` accepts a message with this header.

    The module docstring lists the rules.
    """
    if own.level:
        return heading is not None and heading.group == own.group
    return heading is None or not heading.level or heading.group == own.group
