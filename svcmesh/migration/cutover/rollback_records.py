"""Consul-only data that svcmesh stores at the cutover, so that a rollback can restore it.

This covers Consul's settings, its service mesh records and record types from later Consul versions,
all as of the snapshot, and the Consul servers' Raft configuration.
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
from svcmesh.net.rpc.bodies import decode_untrusted

EXPORTED: Final = frozenset(
    {
        HEADER, RecordType.NODE, RecordType.KEY, RecordType.SESSION, RecordType.QUERY,
        RecordType.TOKEN, RecordType.POLICY, RecordType.ROLE, RecordType.BINDING_RULE,
        RecordType.AUTH_METHOD,
    }
)  # fmt: skip
"""Record types that a rollback exports from svcmesh's current state."""
TRANSIENT: Final = frozenset({5, 6, 29})
"""Tombstones, network coordinates and partial chunked writes, which need not be preserved."""


class Voter(Struct, frozen=True):
    """A member of Consul's Raft configuration at the time of the cutover."""

    node: str
    id: str
    address: str
    """The server's Raft address."""
    version: str = ""
    """The server's Consul version, or "" if it is unknown."""


class RollbackRecords(Struct, frozen=True):
    """The Consul Raft configuration and Consul-only records that a rollback needs."""

    term: int
    """The term of the last entry in Consul's Raft log."""
    voters: tuple[Voter, ...]
    records: tuple[tuple[int, bytes], ...]
    """Pairs of record type and msgpack-encoded value."""

    def originals(self, records: Iterable[RawRecord]) -> Iterator[RawRecord]:
        """Yield `records` for a rollback, restoring the original form of OIDC auth methods.

        The cutover converted those to type `jwt`. One that was modified since stays as it is.
        """
        saved = {
            (value[b"Name"], value[b"ModifyIndex"]): RawRecord(type_, value, 0)
            for type_, packed in self.records
            if type_ == RecordType.AUTH_METHOD
            for value in [msgpack.unpackb(packed, raw=True)]
        }
        for record in records:
            if record.type == RecordType.AUTH_METHOD:
                yield saved.get((record.value[b"Name"], record.value[b"ModifyIndex"]), record)
            else:
                yield record

    def pack(self) -> bytes:
        return msgspec.msgpack.encode(self)

    @classmethod
    def unpack(cls, packed: bytes) -> RollbackRecords:
        """Decode the result of `pack`.

        Raises:
            DecodeError: The data is malformed.
        """
        return decode_untrusted(msgspec.msgpack.Decoder(cls).decode, packed, "consul-leftovers")


def consul_only_records(records: Iterable[RawRecord]) -> tuple[tuple[int, bytes], ...]:
    """Encode the records that a rollback could not reproduce from svcmesh's state."""
    return tuple(
        (record.type, msgpack.packb(record.value, use_bin_type=False))
        for record in records
        if (record.type not in EXPORTED | TRANSIENT or _is_converted(record))
        # The rollback generates the other table indexes with sufficiently high values.
        and (record.type != RecordType.INDEX or record.value[b"Key"] == BOOTSTRAP)
    )


def _is_converted(record: RawRecord) -> bool:
    """Return whether `record` is an OIDC auth method, which svcmesh converts to type `jwt`."""
    return record.type == RecordType.AUTH_METHOD and record.value[b"Type"] == OIDC.encode()
