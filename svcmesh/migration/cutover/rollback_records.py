"""What Consul's store had that has no place in ours, kept there for the way back.

That are its settings, its service mesh and what later versions add, as of the last snapshot; and
who its servers were, as their Raft knows them.
"""

from collections.abc import Iterable, Iterator
from typing import Final

import msgpack
import msgspec
from msgspec import Struct

from svcmesh.migration.snapshot.acl import BOOTSTRAP
from svcmesh.migration.snapshot.kinds import HEADER, RecordType
from svcmesh.migration.snapshot.oidc import OIDC
from svcmesh.migration.snapshot.stream import RawRecord
from svcmesh.net.rpc.bodies import decoded_untrusted

RETURNED: Final = frozenset(
    {
        HEADER, RecordType.NODE, RecordType.KEY, RecordType.SESSION, RecordType.QUERY,
        RecordType.TOKEN, RecordType.POLICY, RecordType.ROLE, RecordType.BINDING_RULE,
        RecordType.AUTH_METHOD,
    }
)  # fmt: skip
"""Ours has them, and perhaps others by then."""
PASSING: Final = frozenset({5, 6, 29})
"""Deleted keys, coordinates and halves of writes: soon nobody needs them."""


class Voter(Struct, frozen=True):
    """A server of Consul's."""

    node: str
    id: str
    address: str
    """Of its Raft."""


class RollbackRecords(Struct, frozen=True):
    """All of it."""

    term: int
    """Of the last entry in the log of Consul's servers."""
    voters: tuple[Voter, ...]
    records: tuple[tuple[int, bytes], ...]
    """Types, and packed values."""

    def originals(self, records: Iterable[RawRecord]) -> Iterator[RawRecord]:
        """Records of ours; in place of those that nobody has changed, what they were made of."""
        kept = {
            (value[b"Name"], value[b"ModifyIndex"]): RawRecord(type_, value, 0)
            for type_, packed in self.records
            if type_ == RecordType.AUTH_METHOD
            for value in [msgpack.unpackb(packed, raw=True)]
        }
        for one in records:
            if one.type == RecordType.AUTH_METHOD:
                yield kept.get((one.value[b"Name"], one.value[b"ModifyIndex"]), one)
            else:
                yield one

    def pack(self) -> bytes:
        """Write it."""
        return msgspec.msgpack.encode(self)

    @classmethod
    def unpack(cls, packed: bytes) -> "RollbackRecords":
        """Read it.

        Raises:
            DecodeError: It is none.
        """
        return decoded_untrusted(msgspec.msgpack.Decoder(cls).decode, packed, "consul-leftovers")


def records_to_leave(records: Iterable[RawRecord]) -> tuple[tuple[int, bytes], ...]:
    """Those that nobody else brings back, or not as they were."""
    return tuple(
        (one.type, msgpack.packb(one.value, use_bin_type=False))
        for one in records
        if (one.type not in RETURNED | PASSING or _is_remade(one))
        # Others are made anew, as high as they have to be.
        and (one.type != RecordType.INDEX or one.value[b"Key"] == BOOTSTRAP)
    )


def _is_remade(record: RawRecord) -> bool:
    """Whether ours has something else in its place."""
    return record.type == RecordType.AUTH_METHOD and record.value[b"Type"] == OIDC.encode()
