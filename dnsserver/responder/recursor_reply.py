"""Parses a recursor's reply, and turns it into responses for clients. No I/O.

The records are passed on as bytes, so their types do not matter. The OPT record is not passed on,
because EDNS0 applies to one hop (RFC 6891 section 6.1.1): a cookie or UDP size means nothing to a
client of this server. Only the extended response code and the client subnet scope are kept.
"""

import struct
from collections.abc import Iterator
from contextlib import suppress
from itertools import repeat
from random import Random
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from dnsserver.lookup.message import AA, QR, RA, TC, opt_record, pointer_to
from dnsserver.wire.labels import LABEL_BYTES_MAX, NAME_BYTES_MAX
from dnsserver.wire.query import OPTION_CLIENT_SUBNET, Query
from dnsserver.wire.records import (
    AAAA,
    ANY,
    CNAME,
    HEADER_BYTES,
    NOERROR,
    OPT,
    SERVFAIL,
    SOA,
    A,
    Record,
    record,
)

if TYPE_CHECKING:
    from dnslib.label import DNSBuffer

RECORDS_MAX: Final = 64
"""Maximum number of records that `addresses_untrusted` decodes from one response."""

_HEADER: Final = struct.Struct(">HHHHHH")
_HEAD: Final = struct.Struct(">HHHHH")
_FIXED: Final = struct.Struct(">HHIH")
_OPTION: Final = struct.Struct(">HH")
_ADDRESS_BYTES: Final = {A: 4, AAAA: 16}
_SOA_NUMBERS_BYTES: Final = 20
_SCOPE_AT: Final = 7
"""Offset of the scope prefix length in a client subnet option."""


class ReplyError(ValueError):
    """A recursor's response is malformed or does not match the query."""


class MalformedReplyError(ReplyError):
    """A recursor's response matches the query, but its records cannot be read."""


class AddressSet(Struct, gc=False):
    """The position of adjacent A or AAAA records with one owner name, which may be reordered."""

    start: int
    """The offset that follows the first record's owner name."""
    end: int
    owner: bytes
    """The encoded owner name of the second and all later records."""
    count: int


class RecursorReply(Struct):
    """A recursor's response, without its ID, question and OPT record."""

    flags: int
    """The header flags for clients, without the response code."""
    rcode: int
    """The response code, including the extended bits."""
    counts: tuple[int, int, int] = (0, 0, 0)
    """The number of answer, authority and additional records."""
    records: bytes = b""
    ttls: list[tuple[int, int]] = []
    """The offset in `records` and the received value of each TTL."""
    address_sets: list[AddressSet] = []
    """The sets in `records` that have more than one address."""
    subnet_scope: int = 0
    has_answer: bool = False
    """Whether the answer section has a record of the queried type."""
    negative_ttl_s: int = 0
    """The MINIMUM field of the SOA record in the authority section, if there is one."""
    packet: bytes = b""
    """The response as received. Empty once it is cached."""

    @property
    def is_truncated(self) -> bool:
        return bool(self.flags & TC)

    def encode(self, query: Query) -> bytes:
        """Return the response to `query`, with the records in the recursor's order."""
        head, opt = self.head_and_opt(query)
        return b"".join((query.id, head, query.question, self.records, opt))

    def head_and_opt(self, query: Query) -> tuple[bytes, bytes]:
        """Return the flags and counts, and the OPT record, of every response to `query`."""
        opt = opt_record(query.edns, self.subnet_scope, self.rcode)
        answers, authorities, additionals = self.counts
        flags = self.flags | self.rcode & 15
        return _HEAD.pack(flags, 1, answers, authorities, additionals + bool(opt)), opt

    def truncated(self) -> RecursorReply:
        """Return a copy that has the TC flag and no records."""
        return RecursorReply(self.flags | TC, self.rcode, subnet_scope=self.subnet_scope)

    def rotations(self, rng: Random, suffix: bytes = b"") -> Iterator[bytes]:
        """Repeat `records + suffix` endlessly, each set of addresses starting at a random one."""
        records = self.records + suffix
        return _rotations(records, self.address_sets, rng) if self.address_sets else repeat(records)


def _rotations(records: bytes, address_sets: list[AddressSet], rng: Random) -> Iterator[bytes]:
    # Every name keeps its offset, so compression pointers stay valid.
    while True:
        rotated = records
        for one in address_sets:
            if skipped := int(rng.random() * one.count):
                start, end, owner = one.start, one.end, one.owner
                cut = start + skipped * (end - start + len(owner)) // one.count
                first, last = records[cut:end], records[start : cut - len(owner)]
                rotated = b"".join((rotated[:start], first, owner, last, records[end:]))
        yield rotated


def read_reply_untrusted(packet: bytes, id_: int, query: Query) -> RecursorReply | None:
    """Parse the response to `query`, which was sent with `id_`. Return None for any other packet.

    An error without a question is read as SERVFAIL, because nothing shows which name it is about.

    Raises:
        MalformedReplyError: The response ends within a record, or has a misplaced OPT record.
    """
    if len(packet) < HEADER_BYTES:
        return None
    reply_id, flags, questions, _, _, _ = _HEADER.unpack_from(packet)
    if reply_id != id_ or not flags & QR:
        return None
    # This server is not the authority. Stub resolvers reject an empty response that has neither
    # AA nor RA, so RA replaces AA.
    reply = RecursorReply(flags & ~(AA | 15) | (RA if flags & AA else 0), flags & 15, packet=packet)
    if not questions or len(packet) == HEADER_BYTES:
        # An extended response code is in the OPT record.
        with suppress(IndexError, struct.error):
            _read_records(reply, HEADER_BYTES, query.type)
        return None if reply.rcode == NOERROR else RecursorReply(QR, SERVFAIL)
    start = HEADER_BYTES + len(query.question)
    # A recursor may change the case of the name.
    if questions != 1 or packet[HEADER_BYTES:start].lower() != query.question.lower():
        return None
    try:
        options = _read_records(reply, start, query.type)
    except (IndexError, struct.error) as error:
        if reply.is_truncated:
            # Some servers cut a long response in the middle of a record.
            return reply.truncated()
        raise MalformedReplyError("the response has a malformed record") from error
    asked = b"" if query.edns is None else query.edns.subnet_option
    if asked and (subnet := _subnet_option(options)):
        # RFC 7871 section 7.3: a response for a different subnet must be dropped.
        if len(subnet) <= _SCOPE_AT or _network_of(subnet) != _network_of(asked):
            return None
        reply.subnet_scope = subnet[_SCOPE_AT]
    return reply


def _read_records(reply: RecursorReply, start: int, asked_type: int) -> bytes:
    """Fill in `reply` from the records at offset `start` of its packet. Return the EDNS0 options.

    Raises:
        IndexError, struct.error: The records are malformed.
    """
    packet, options = reply.packet, b""
    _, _, _, answers, authorities, additionals = _HEADER.unpack_from(packet)
    end = start
    for number in range(answers + authorities + additionals):
        type_at = _skip_name(packet, end)
        type_, _, ttl_s, data_bytes = _FIXED.unpack_from(packet, type_at)
        data_at = type_at + _FIXED.size
        if data_at + data_bytes > len(packet):
            raise IndexError(data_at + data_bytes)
        if type_ == OPT:
            # Later records are dropped too, because their compression pointers would be wrong.
            if (additionals := number - answers - authorities) < 0:
                raise IndexError(number)
            reply.rcode |= ttl_s >> 24 << 4
            options = packet[data_at : data_at + data_bytes]
            break
        end = data_at + data_bytes
        # RFC 2181 section 8: a TTL with the highest bit set means 0.
        reply.ttls.append((type_at + 4 - start, 0 if ttl_s >> 31 else ttl_s))
        if number < answers:
            reply.has_answer |= asked_type in (type_, ANY)
        elif number < answers + authorities and type_ == SOA and data_bytes > _SOA_NUMBERS_BYTES:
            reply.negative_ttl_s = int.from_bytes(packet[end - 4 : end], "big")
    reply.counts, reply.records = (answers, authorities, additionals), packet[start:end]
    if len(reply.ttls) > 1:
        reply.address_sets = _address_sets(reply, start)
    return options


def _address_sets(reply: RecursorReply, start: int) -> list[AddressSet]:
    """Find the sets of several addresses in `reply`, whose records are at `start` in its packet."""
    records, (answers, authorities, _) = reply.records, reply.counts
    found: list[AddressSet] = []
    # The encodings of the owner name with which a record can continue the last set.
    owners: tuple[bytes, ...] = ()
    end = previous_type = 0
    for number, (ttl_at, _) in enumerate(reply.ttls):
        owner_at, type_at = end, ttl_at - 4
        type_, _, _, data_bytes = _FIXED.unpack_from(records, type_at)
        owner, end = records[owner_at:type_at], type_at + _FIXED.size + data_bytes
        starts_section = number in (answers, answers + authorities)
        if _ADDRESS_BYTES.get(type_) != data_bytes:
            owners = ()
        elif owner in owners and type_ == previous_type and not starts_section:
            last = found[-1]
            last.end, last.owner, last.count, owners = end, owner, last.count + 1, (owner,)
        else:
            found.append(AddressSet(type_at, end, owner, 1))
            owners = owner, pointer_to(owner, start + owner_at)
        previous_type = type_
    return [one for one in found if one.count > 1]


def _skip_name(packet: bytes, at: int) -> int:
    while length := packet[at]:
        if length & 0xC0:
            return at + 2
        at += 1 + length
    return at + 1


def _subnet_option(options: bytes) -> bytes:
    """Return the encoded client subnet option, or empty bytes if there is none."""
    at = 0
    while at + _OPTION.size <= len(options):
        code, option_bytes = _OPTION.unpack_from(options, at)
        end = at + _OPTION.size + option_bytes
        if code == OPTION_CLIENT_SUBNET:
            return options[at:end]
        at = end
    return b""


def _network_of(subnet_option: bytes) -> bytes:
    """Return the address family, source prefix length and address of a client subnet option."""
    return subnet_option[_OPTION.size : _SCOPE_AT] + subnet_option[_SCOPE_AT + 1 :].rstrip(b"\0")


def addresses_untrusted(packet: bytes, question: bytes) -> list[Record]:
    """Return the A, AAAA and CNAME answers of a response, and its SOA record if it has one.

    Only the first `RECORDS_MAX` records are read.

    Raises:
        ReplyError: One of those records is malformed.
    """
    # Imported lazily because it is slow to load.
    from dnslib.buffer import BufferError as CutError
    from dnslib.label import DNSBuffer

    answers, authorities = struct.unpack_from(">HH", packet, 6)
    buffer = DNSBuffer(packet)
    buffer.offset = HEADER_BYTES + len(question)
    found: list[Record] = []
    try:
        for number in range(min(answers + authorities, RECORDS_MAX)):
            name = _read_name(buffer)
            type_, _, ttl_s, data_bytes = buffer.unpack("!HHIH")
            data_at = buffer.offset
            data = buffer.get(data_bytes)
            ttl_s = ttl_s if ttl_s < 2**31 else 0
            if number >= answers:
                if type_ == SOA:
                    buffer.offset = data_at
                    data = _read_name(buffer) + _read_name(buffer) + buffer.get(_SOA_NUMBERS_BYTES)
                    found.append(record(name, SOA, ttl_s, data))
                    break
            elif (type_ == A and data_bytes == 4) or (type_ == AAAA and data_bytes == 16):
                found.append(record(name, type_, ttl_s, data))
            elif type_ == CNAME:
                buffer.offset = data_at
                found.append(record(name, CNAME, ttl_s, b"", _read_name(buffer)))
                buffer.offset = data_at + data_bytes
    except (CutError, RecursionError) as error:
        # dnslib follows compression pointers recursively, so a long chain overflows the stack.
        raise ReplyError(str(error)) from error
    return found


def _read_name(buffer: DNSBuffer) -> bytes:
    labels: tuple[bytes, ...] = buffer.decode_name().label
    name = b"".join(bytes((len(label),)) + label for label in labels) + b"\0"
    # dnslib accepts reserved label lengths and names of any length.
    if len(name) > NAME_BYTES_MAX or any(len(label) > LABEL_BYTES_MAX for label in labels):
        raise ReplyError("recursor response contains a malformed name")
    return name
