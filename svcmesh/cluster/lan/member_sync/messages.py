"""The messages of a member list sync, and their encoding as gossip payloads."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from gossip.serf.member_digest import BUCKETS, Listing
from gossip.serf.reconciliation import Interest, Report
from gossip.types import MemberName
from svcmesh.catalog.replica.messages import Summary

MEMBER_SYNC_PREFIX: Final = b"\xffmembers"
"""Distinguishes these messages from the catalog's gossip payloads."""
BATCH_MAX: Final = 100
"""The number of reports that are applied without yielding to the event loop."""
HOSTS_MAX: Final = 2**17
"""More than the members and removals that an agent can have."""


class _Message(Struct, frozen=True, array_like=True, tag=True):
    pass


class Compare(_Message, frozen=True):
    total: int


class Hashes(_Message, frozen=True):
    buckets: Annotated[tuple[int, ...], Meta(min_length=BUCKETS, max_length=BUCKETS)] | None
    """None if the member lists are equal."""


class Fetch(_Message, frozen=True):
    buckets: Annotated[list[int], Meta(max_length=BUCKETS)]
    listing: Annotated[Listing, Meta(max_length=HOSTS_MAX)]
    interest: Interest


class Fetched(_Message, frozen=True):
    reports: Annotated[list[Report], Meta(max_length=HOSTS_MAX)]
    versions: Annotated[tuple[Summary, ...], Meta(max_length=HOSTS_MAX)]
    """The versions of the catalog records of the failed hosts in `reports`."""
    listing: Annotated[Listing, Meta(max_length=HOSTS_MAX)]
    interest: Interest


class Offer(_Message, frozen=True):
    reports: Annotated[list[Report], Meta(max_length=BATCH_MAX)]
    versions: Annotated[tuple[Summary, ...], Meta(max_length=BATCH_MAX)]
    """The versions of the catalog records of the failed hosts in `reports`."""


class Accepted(_Message, frozen=True):
    pass


Request = Compare | Fetch | Offer
Response = Hashes | Fetched | Accepted


class Envelope(Struct, frozen=True, array_like=True):
    sender: MemberName
    sender_id: str
    request_id: int
    message: Request | Response


_decode: Final = msgspec.msgpack.Decoder(Envelope).decode


def encode(envelope: Envelope) -> bytes:
    return MEMBER_SYNC_PREFIX + msgspec.msgpack.encode(envelope)


def decode_untrusted(payload: bytes) -> Envelope | None:
    """Decode a payload that starts with `MEMBER_SYNC_PREFIX`. Return None if it is malformed."""
    try:
        return _decode(payload.removeprefix(MEMBER_SYNC_PREFIX))
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return None
