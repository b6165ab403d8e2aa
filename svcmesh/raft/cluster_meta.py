"""What a group of servers is: its identity, the level that all its members can read, who is heard.

Two groups' logs have other entries at the same places, so nothing that is safe within one holds
between them. A charter is an entry of the log and a part of every snapshot; from the first on,
every message has a heading that names the group.

| the receiver's log says | it hears |
| --- | --- |
| a group, from level 1 on | that group |
| no group yet, or one of level 0 | who names none, or one of level 0: a name is being given |
| nothing at all | the same, and a leader that invites it |

A group gets its name at level 0. Level 1 follows when the name is on every member's disk: from then
on whoever does not know it comes from elsewhere, or has lost what it knew.
"""

from typing import Annotated, Final, NamedTuple, NewType

import msgpack
from msgspec import Meta, Struct
from msgspec.msgpack import Decoder

from svcmesh.errors import DecodeError
from svcmesh.net.rpc.bodies import read_untrusted

GroupId = NewType("GroupId", Annotated[str, Meta(max_length=64)])
Level = Annotated[int, Meta(ge=0, le=2**31 - 1)]

FORMER_MAX: Final = 8
"""Of a group's predecessors the latest are kept."""

NO_GROUP: Final = GroupId("")


class ClusterMeta(Struct, frozen=True):
    """Identity and level of a group."""

    group: GroupId = NO_GROUP
    """Drawn when it was founded; `NO_GROUP` in one from before groups had names."""
    level: int = 0
    """What may be in the log, in snapshots and in messages: every member can read it."""
    former: tuple[GroupId, ...] = ()
    """The groups that this one succeeds, the latest last: their majorities were lost for good."""

    def succeeded_by(self, group: GroupId, *, level: int) -> "ClusterMeta":
        """The charter of a group that goes on from what is left of this one."""
        former = (*self.former, self.group) if self.group else self.former
        return ClusterMeta(group, level, former[-FORMER_MAX:])

    def encode(self) -> bytes:
        """As the data of an entry."""
        return bytes(msgpack.packb([self.group, self.level, self.former]))

    @classmethod
    def decode_untrusted(cls, data: bytes) -> "ClusterMeta":
        """Read the data of an entry.

        Raises:
            DecodeError: It is none.
        """
        try:
            return cls(*_read_charter(data))
        except ValueError as error:
            raise DecodeError("raft-charter", str(error)) from error


_read_charter: Final = Decoder(
    tuple[GroupId, Level, Annotated[tuple[GroupId, ...], Meta(max_length=FORMER_MAX)]]
).decode

NAMELESS: Final = ClusterMeta()


class ClusterHeader(NamedTuple):
    """What a message says of its sender's group. One without a heading is of a nameless group."""

    group: Annotated[GroupId, Meta(min_length=1)]
    level: Level
    invites: bool
    """The receiver is a learner, and that is committed: an empty log may be filled."""

    def pack(self) -> list[object]:
        """As what msgpack carries."""
        return [self.group, self.level, self.invites]

    @classmethod
    def unpack_untrusted(cls, packed: object) -> "ClusterHeader":
        """Read a heading.

        Raises:
            DecodeError: It is none.
        """
        heading: ClusterHeader = read_untrusted(packed, cls, "raft-heading")
        return heading


def is_heard(own: ClusterMeta, heading: ClusterHeader | None) -> bool:
    """Whether a message is taken by a server whose log ends with `own`; see the table above."""
    if own.level:
        return heading is not None and heading.group == own.group
    return heading is None or not heading.level or heading.group == own.group
