"""A cache of recursor responses (RFC 1035 section 7.4, RFC 2308). No I/O.

A whole response is stored for one question, so its records are never used for any other name.
"""

import struct
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from dnsserver.lookup.message import AD, CD, RD, DnsAnswer
from dnsserver.responder.recursor_reply import RecursorReply
from dnsserver.wire.query import Query
from dnsserver.wire.records import AXFR, HEADER_BYTES, IXFR, NOERROR, NXDOMAIN, OPCODE_QUERY

TTL_S_MAX: Final = 3600
NEGATIVE_TTL_S_MAX: Final = 60
CACHE_BYTES_MAX: Final = 8 * 1024 * 1024
"""Beyond this size, the least recently used responses are dropped."""
ENTRY_BYTES: Final = 800
RECORD_BYTES: Final = 128
"""Estimated memory for each entry and each record, in addition to the response itself."""

_TTL: Final = struct.Struct(">I")
_PLAIN_COUNTS: Final = (b"\0\1\0\0\0\0\0\0", b"\0\1\0\0\0\0\0\1")
"""The section counts of a query that has only its question, without and with an OPT record."""

Key = tuple[bytes, int, int, int, bool, bytes]
"""The lowercase name, type, class, header flags, DO flag and client subnet option of a query."""


class CachedResponse(Struct):
    """A recursor's response in the cache."""

    reply: RecursorReply
    """Its records have the remaining TTLs, and its `ttls` the initial ones."""
    stored_at: float
    lifetime_s: int
    size_bytes: int
    age_s: int = -1
    """The number of seconds that the TTLs in the records have been reduced by."""
    parsed: DnsAnswer | None = None
    """The records as decoded by `driver/recursion.py`. Reset whenever the TTLs change."""
    unchanged_s: float = 0.0
    """The time from the last `RecursorCache.get` until the TTLs count down or it expires."""


def is_plain(query: Query, packet: bytes) -> bool:
    """Return True if a query has no record other than an OPT record, such as a signature."""
    return packet[4:HEADER_BYTES] == _PLAIN_COUNTS[query.edns is not None]


def cache_key(query: Query, packet: bytes) -> Key | None:
    """Return the cache key for `query`, or None if its response must not be shared.

    That applies to signed queries, and to those with an EDNS0 option that may affect the answer.
    """
    edns = query.edns
    if (
        query.opcode != OPCODE_QUERY
        or query.type in (AXFR, IXFR)
        or not is_plain(query, packet)
        or (edns is not None and edns.unknown_options)
    ):
        return None
    is_dnssec_ok, subnet = (False, b"") if edns is None else (edns.is_dnssec_ok, edns.subnet_option)
    flags = query.flags & (RD | AD | CD)
    return query.name.lower(), query.type, query.class_, flags, is_dnssec_ok, subnet


class RecursorCache:
    """Stores responses until their lowest TTL expires. `clock` must never go back."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._entries: OrderedDict[Key, CachedResponse] = OrderedDict()
        """In least recently used order."""
        self._bytes = 0

    def get(self, key: Key) -> CachedResponse | None:
        """Return the response for `key` with its TTLs counted down, or None."""
        entry = self._entries.get(key)
        if entry is None:
            return None
        elapsed_s = self._clock() - entry.stored_at
        age_s = int(elapsed_s)
        if age_s >= entry.lifetime_s:
            self._drop(key)
            return None
        if age_s != entry.age_s:
            entry.age_s, entry.parsed = age_s, None
            records = bytearray(entry.reply.records)
            for at, ttl_s in entry.reply.ttls:
                _TTL.pack_into(records, at, ttl_s - age_s)
            entry.reply.records = bytes(records)
        entry.unchanged_s = age_s + 1 - elapsed_s
        self._entries.move_to_end(key)
        return entry

    def put(self, key: Key, reply: RecursorReply) -> None:
        """Store a reply whose question matches `key`, if it is cacheable."""
        if reply.is_truncated or reply.rcode not in (NOERROR, NXDOMAIN):
            return
        ttl_s_max = TTL_S_MAX
        if reply.rcode == NXDOMAIN or not reply.has_answer:
            ttl_s_max = min(reply.negative_ttl_s, NEGATIVE_TTL_S_MAX)
        ttls = [(at, min(ttl_s, ttl_s_max)) for at, ttl_s in reply.ttls]
        lifetime_s = min([ttl_s for _, ttl_s in ttls], default=0)
        if not lifetime_s:
            return
        size_bytes = len(reply.packet) + ENTRY_BYTES + RECORD_BYTES * len(ttls)
        entry = CachedResponse(
            replace(reply, ttls=ttls, packet=b""), self._clock(), lifetime_s, size_bytes
        )
        self._drop(key)
        self._entries[key] = entry
        self._bytes += entry.size_bytes
        while self._bytes > CACHE_BYTES_MAX:
            self._drop(next(iter(self._entries)))

    def _drop(self, key: Key) -> None:
        if (entry := self._entries.pop(key, None)) is not None:
            self._bytes -= entry.size_bytes
