"""Conversion between Raft messages and msgpack-compatible lists."""

from typing import Any

from msgspec import Struct, to_builtins

from svcmesh.net.rpc.bodies import read_untrusted
from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.raft.messages import AppendRequest, Message, PlainMessage
from svcmesh.raft.types import EntryKind, LogEntry, LogIndex, Membership, Term


class _PackedAppend(Struct, frozen=True, array_like=True, tag=2):
    """Wire form of `AppendRequest`. Entry indexes are omitted and derived from `prev_index`."""

    term: Term
    prev_index: LogIndex
    prev_term: Term
    entries: list[tuple[Term, EntryKind, bytes]]
    commit: LogIndex


class _Packed(Struct, frozen=True, array_like=True):
    """Wrapper for one message, because msgspec caches type info for classes but not unions."""

    message: PlainMessage | _PackedAppend


def pack_message(message: Message) -> list[Any]:
    """Convert a Raft message to a list of integers, booleans, bytes and lists."""
    if isinstance(message, AppendRequest):
        rows = [(entry.term, entry.kind, entry.data) for entry in message.entries]
        return [2, message.term, message.prev_index, message.prev_term, rows, message.commit]
    fields: list[Any] = to_builtins(message, builtin_types=(bytes,))
    return fields


def unpack_message_untrusted(packed: object) -> Message:
    """Validate and convert a msgpack-decoded Raft message.

    Raises:
        DecodeError: The message is malformed.
    """
    wrapper: _Packed = read_untrusted([packed], _Packed, "raft-message")
    message = wrapper.message
    if not isinstance(message, _PackedAppend):
        return message
    first = message.prev_index + 1
    entries = tuple([LogEntry(LogIndex(at), *row) for at, row in enumerate(message.entries, first)])
    for _, _, kind, data in entries:
        if kind is EntryKind.MEMBERS:
            Membership.decode_untrusted(data)
        elif kind is EntryKind.CLUSTER_META:
            ClusterMeta.decode_untrusted(data)
    return AppendRequest(
        message.term, message.prev_index, message.prev_term, entries, message.commit
    )
