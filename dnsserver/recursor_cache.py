"""A cache of recursor responses (RFC 1035 section 7.4, RFC 2308). No I/O.

A whole response is stored for one question, so its records are never used for any other name. Its
OPT record is not stored, because options such as cookies belong to one client.
"""

import struct
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from dnsserver.message import AA, AD, CD, RD, TC, DnsAnswer
from dnsserver.query import DNSSEC_OK, OPTION_CLIENT_SUBNET, Edns, Query
from dnsserver.records import (
    ANY,
    AXFR,
    HEADER_BYTES,
    IXFR,
    NOERROR,
    NXDOMAIN,
    OPCODE_QUERY,
    OPT,
    SOA,
)

TTL_S_MAX: Final = 3600
NEGATIVE_TTL_S_MAX: Final = 60
CACHE_BYTES_MAX: Final = 8 * 1024 * 1024
"""Beyond this size, the least recently used responses are dropped."""
ENTRY_BYTES: Final = 600
RECORD_BYTES: Final = 128
"""Estimated memory for each entry and each record, in addition to the response itself."""

_HEADER: Final = struct.Struct(">HHHHHH")
_FIXED: Final = struct.Struct(">HHIH")
_OPTION: Final = struct.Struct(">HH")
_TTL: Final = struct.Struct(">I")
_SOA_BYTES_MIN: Final = 22
_PLAIN_COUNTS: Final = (b"\0\1\0\0\0\0\0\0", b"\0\1\0\0\0\0\0\1")
"""The section counts of a query that has only its question, without and with an OPT record."""

Key = tuple[bytes, int, int, int, bool, bytes]
"""The lowercase name, type, class, header flags, DO flag and client subnet option of a query."""


class CachedResponse(Struct):
    """A recursor's response, without its question and OPT record."""

    head: bytes
    """The flags, and the counts of all sections but the last."""
    additional_count: int
    records: bytearray
    ttls: list[tuple[int, int]]
    """The offset in `records` and the initial value of each TTL."""
    subnet_option: bytes
    stored_at: float
    lifetime_s: int
    size_bytes: int
    age_s: int = -1
    """The number of seconds that the TTLs in `records` have been reduced by."""
    parsed: DnsAnswer | None = None
    """The records as decoded by `recursion.py`. Reset whenever the TTLs change."""

    @property
    def changes_at(self) -> float:
        """When the TTLs next count down, or the response expires."""
        return self.stored_at + self.age_s + 1

    def encode(self, id_: bytes, question: bytes, edns: Edns | None) -> bytes:
        """Return the response with the ID, question and EDNS0 parameters of a query."""
        opt = b""
        if edns is not None:
            flags, options = DNSSEC_OK if edns.is_dnssec_ok else 0, self.subnet_option
            opt = b"\0" + _FIXED.pack(OPT, edns.udp_bytes, flags, len(options)) + options
        count = (self.additional_count + bool(opt)).to_bytes(2, "big")
        return b"".join((id_, self.head, count, question, self.records, opt))


def cache_key(query: Query, packet: bytes) -> Key | None:
    """Return the cache key for `query`, or None if its response must not be shared.

    That applies to signed queries, and to those with an EDNS0 option that may affect the answer.
    """
    edns = query.edns
    if (
        query.opcode != OPCODE_QUERY
        or query.type in (AXFR, IXFR)
        or packet[4:HEADER_BYTES] != _PLAIN_COUNTS[edns is not None]
        or (edns is not None and edns.has_unknown_options)
    ):
        return None
    is_dnssec_ok, subnet = (False, b"") if edns is None else (edns.is_dnssec_ok, edns.subnet_option)
    flags = query.flags & (RD | AD | CD)
    return query.name.lower(), query.type, query.class_, flags, is_dnssec_ok, subnet


class RecursorCache:
    """Stores responses until their lowest TTL expires. `clock` returns monotonic seconds."""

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
        age_s = int(self._clock() - entry.stored_at)
        if age_s >= entry.lifetime_s:
            self._drop(key)
            return None
        if age_s != entry.age_s:
            entry.age_s, entry.parsed = age_s, None
            for at, ttl_s in entry.ttls:
                _TTL.pack_into(entry.records, at, ttl_s - age_s)
        self._entries.move_to_end(key)
        return entry

    def put(self, key: Key, reply: bytes) -> None:
        """Store a reply whose question matches `key`, if it is cacheable."""
        try:
            entry = _read_untrusted(reply, key, self._clock())
        except (IndexError, struct.error):
            return
        if entry is None:
            return
        self._drop(key)
        self._entries[key] = entry
        self._bytes += entry.size_bytes
        while self._bytes > CACHE_BYTES_MAX:
            self._drop(next(iter(self._entries)))

    def _drop(self, key: Key) -> None:
        if (entry := self._entries.pop(key, None)) is not None:
            self._bytes -= entry.size_bytes


def _read_untrusted(reply: bytes, key: Key, now: float) -> CachedResponse | None:
    """Return the cache entry for a reply, or None if the reply must not be cached.

    Raises:
        IndexError, struct.error: The reply ends within a record.
    """
    _, flags, _, answers, authorities, additionals = _HEADER.unpack_from(reply)
    if flags & TC or flags & 15 not in (NOERROR, NXDOMAIN):
        return None
    name, asked_type, *_, asked_subnet = key
    start = end = at = HEADER_BYTES + len(name) + 4
    count = answers + authorities + additionals
    ttls: list[tuple[int, int]] = []
    has_answer, negative_ttl_s, subnet = False, 0, b""
    for number in range(count):
        at = _skip_name(reply, at)
        type_, _, ttl_s, data_bytes = _FIXED.unpack_from(reply, at)
        ttl_at, data_at = at + 4, at + _FIXED.size
        at = data_at + data_bytes
        if at > len(reply):
            return None
        if type_ == OPT:
            # Removing any record but the last would break compression pointers. The upper bits of
            # the TTL field extend the response code.
            if number != count - 1 or not additionals or ttl_s >> 24:
                return None
            subnet = _subnet_option(reply[data_at:at]) if asked_subnet else b""
            additionals -= 1
            break
        end = at
        # RFC 2181 section 8: a TTL with the highest bit set means 0.
        ttls.append((ttl_at - start, 0 if ttl_s >> 31 else ttl_s))
        if number < answers:
            has_answer = has_answer or asked_type in (type_, ANY)
        elif number < answers + authorities and type_ == SOA and data_bytes >= _SOA_BYTES_MIN:
            negative_ttl_s = min(_TTL.unpack_from(reply, at - _TTL.size)[0], NEGATIVE_TTL_S_MAX)
    ttl_s_max = TTL_S_MAX if has_answer and flags & 15 == NOERROR else negative_ttl_s
    ttls = [(offset, min(ttl_s, ttl_s_max)) for offset, ttl_s in ttls]
    lifetime_s = min((ttl_s for _, ttl_s in ttls), default=0)
    if not lifetime_s:
        return None
    head = (flags & ~AA).to_bytes(2, "big") + reply[4:10]
    size_bytes = len(reply) + ENTRY_BYTES + RECORD_BYTES * len(ttls)
    return CachedResponse(
        head, additionals, bytearray(reply[start:end]), ttls, subnet, now, lifetime_s, size_bytes
    )


def _skip_name(reply: bytes, at: int) -> int:
    while length := reply[at]:
        if length & 0xC0:
            return at + 2
        at += 1 + length
    return at + 1


def _subnet_option(options: bytes) -> bytes:
    """Return the encoded client subnet option, which has the recursor's scope, or empty bytes."""
    at = 0
    while at < len(options):
        code, option_bytes = _OPTION.unpack_from(options, at)
        end = at + _OPTION.size + option_bytes
        if code == OPTION_CLIENT_SUBNET and end <= len(options):
            return options[at:end]
        at = end
    return b""
