"""Encodes resource records into a DNS response that fits the client's size limit.

Truncation follows Consul. A 512-byte UDP response for a service has a limited number of answer
records. Answers are then dropped from the end until the rest fits, along with the additional
records that only they referred to.

Only whole owner names are compressed (RFC 1035 section 4.1.4): the query name, and names in earlier
records. This gives nearly all of the possible saving and lets each record be encoded once.
"""

import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import count as counted
from random import Random
from typing import Final

from msgspec import Struct

from dnsserver.config import DnsConfig
from dnsserver.directory.pool import Records
from dnsserver.directory.service_records import Target
from dnsserver.wire.query import DNSSEC_OK, Edns, Query
from dnsserver.wire.records import (
    BADVERS,
    CNAME,
    HEADER_BYTES,
    NOTIMP,
    OPCODE_QUERY,
    OPT,
    QNAME_POINTER,
    A,
    Record,
)

UDP_BYTES_DEFAULT: Final = 512
UDP_BYTES_MAX: Final = 65507
"""The largest UDP payload of an IPv4 datagram."""
TCP_BYTES_MAX: Final = 65535
RESOLVER_RESERVE_BYTES: Final = 512
"""Room in a TCP response for what a forwarding resolver adds, such as a cookie or padding."""
SMALL_UNCOMPRESSED_BYTES_MAX: Final = 505
"""A shortened 512-byte response stays within this size even if a forwarder decompresses it."""

QR, AA, TC, RD, RA, AD, CD = 0x8000, 0x0400, 0x0200, 0x0100, 0x0080, 0x0020, 0x0010

IPV4_RECORD_BYTES: Final = 16
IPV6_RECORD_BYTES: Final = 28
"""Size of an address record whose owner is a pointer to the query name."""
SRV_RECORD_BYTES_MIN: Final = 19
"""Size of an SRV record with such an owner, and with the shortest possible target."""

QUESTION_END_BYTES: Final = 4
"""Type and class."""

ROTATION_MIN: Final = 6
ROTATION_MAX: Final = 32
"""Size range of the set of cached responses that `rotate_responses` cycles through."""

_HEADER: Final = struct.Struct(">HHHHHH")
_HEAD: Final = struct.Struct(">HHHHH")
_OPT_FIXED: Final = struct.Struct(">HHIH")
_POINTER_REACH: Final = 0x4000


class DnsAnswer(Struct):
    """The response code, flags and record sections of a DNS response, before encoding."""

    rcode: int = 0
    answers: Sequence[Record] = ()
    authority: Sequence[Record] = ()
    additional: Sequence[Record] = ()
    is_authoritative: bool = True
    is_service: bool = False
    """Whether this is a service response, to which `SizeLimit.answers_max` applies."""
    is_for_subnet: bool = False
    """Whether the response is scoped to the query's EDNS client subnet, if it has one."""


class SizeLimit(Struct, frozen=True):
    """The maximum size of a DNS response, in bytes and in answer records."""

    bytes_max: int
    answers_max: int | None
    """Maximum answer records in a service response. If None, only `bytes_max` applies."""
    addresses_max: int = 0
    """Maximum addresses selected for a service, or 0 for no limit. Reaching it does not set TC."""

    @property
    def addresses_needed(self) -> int:
        """The number of address records to select: one more than can fit, or `addresses_max`."""
        needed = self._records_needed(IPV4_RECORD_BYTES)
        return min(needed, self.addresses_max or needed)

    @property
    def targets_needed(self) -> int:
        """The number of SRV records with addresses to select: one more than can possibly fit."""
        # An SRV record and its target's address record take more than 40 bytes.
        return self._records_needed(40)

    @property
    def bare_targets_needed(self) -> int:
        """Like `targets_needed`, for SRV records that may be sent without their addresses."""
        return self._records_needed(SRV_RECORD_BYTES_MIN)

    def _records_needed(self, bytes_min: int) -> int:
        by_size = self.bytes_max // bytes_min + 1
        return by_size if self.answers_max is None else min(self.answers_max + 1, by_size)


def _size_limit_for(edns: Edns | None, config: DnsConfig, *, is_tcp: bool) -> SizeLimit:
    """Return the response size limit for a query's transport and EDNS0 payload size."""
    if is_tcp:
        return SizeLimit(TCP_BYTES_MAX - RESOLVER_RESERVE_BYTES, None, config.a_record_limit)
    offered = UDP_BYTES_DEFAULT if edns is None else edns.udp_bytes
    if offered <= UDP_BYTES_DEFAULT:
        return SizeLimit(UDP_BYTES_DEFAULT, config.small_answers_max, config.a_record_limit)
    return SizeLimit(min(offered, UDP_BYTES_MAX), None, config.a_record_limit)


Response = tuple[bytes, bytes, bool]
"""An encoded response without its ID and question, which are copied from the query: the header's
flags and counts, the records, and whether any records were omitted.
"""


class ResponseTemplate:
    """Encodes responses for all queries that differ only in their ID and name."""

    def __init__(self, query: Query, config: DnsConfig, *, is_tcp: bool) -> None:
        self.type, self.edns, self.is_tcp, self._config = query.type, query.edns, is_tcp, config
        self.class_ = query.class_
        self.size_limit = _size_limit_for(query.edns, config, is_tcp=is_tcp)
        self.subnet = "" if query.edns is None else query.edns.subnet_address
        """The EDNS client subnet address of the queries, or empty if they have none."""
        self._flags = QR | query.flags & 0x7800 | (RA if config.has_recursors else 0)
        if query.opcode == OPCODE_QUERY:
            self._flags |= query.flags & (RD | CD)
        self._opt = self._subnet_opt = opt_record(query.edns)
        if query.edns is not None and query.edns.subnet_option:
            self._subnet_opt = opt_record(query.edns, query.edns.subnet_prefix)
        self._negative_heads: dict[int, bytes] = {}
        """The encoded flags and counts of negative responses, by response code."""

    def addresses(
        self, name: bytes, answer: DnsAnswer, row: Records[bytes], rng: Random
    ) -> Iterator[Response]:
        """Yield A/AAAA responses endlessly, each with the next selection of records in `row`.

        The iterator must not be used after the records in `row` change.
        """
        config, opt, answers_max = self._config, self._opt_for(answer), self.size_limit.answers_max
        start_bytes = HEADER_BYTES + len(name) + QUESTION_END_BYTES
        bytes_max = self.size_limit.bytes_max - start_bytes - len(opt)
        wanted = count = min(len(row), self.size_limit.addresses_max or len(row))
        if answers_max is not None and count > answers_max:
            unpacked_bytes = len(name) - len(QNAME_POINTER) + IPV4_RECORD_BYTES
            fitting = (SMALL_UNCOMPRESSED_BYTES_MAX - start_bytes) // unpacked_bytes
            count = min(answers_max, max(fitting, 1))
        if count * IPV6_RECORD_BYTES > bytes_max and (
            len(row) * IPV4_RECORD_BYTES > bytes_max or sum(map(len, row)) > bytes_max
        ):
            is_ipv4 = self.type == A
            count = min(count, bytes_max // (IPV4_RECORD_BYTES if is_ipv4 else IPV6_RECORD_BYTES))
        is_truncated = count < wanted
        head = self._head(answer, count, 0, 0, sets_tc=is_truncated and config.enable_truncate)
        while True:
            yield head, b"".join(row.draw(count, rng)) + opt, is_truncated

    def targets(
        self, name: bytes, answer: DnsAnswer, row: Records[Target], rng: Random
    ) -> Iterator[Response]:
        """Yield SRV responses endlessly, each with the next selection of records in `row`.

        Every target must have an IP address. The iterator must not be used after the records in
        `row` change.
        """
        while True:
            yield self._encode_targets(name, answer, row, rng)

    def _encode_targets(
        self, name: bytes, answer: DnsAnswer, row: Records[Target], rng: Random
    ) -> Response:
        opt, answers_max = self._opt_for(answer), self.size_limit.answers_max
        start = HEADER_BYTES + len(name) + QUESTION_END_BYTES
        limit = bytes_max = self.size_limit.bytes_max - start - len(opt)
        selected = row.draw(self.size_limit.targets_needed, rng)
        counts_uncompressed = answers_max is not None and len(selected) > answers_max
        if counts_uncompressed:
            limit = SMALL_UNCOMPRESSED_BYTES_MAX - start
        pointers = {name: QNAME_POINTER}
        answers, additional = bytearray(), bytearray()
        second_addresses: list[bytes] = []
        answer_count = size = 0
        for srv, address, _, second in selected[:answers_max]:
            assert address is not None, "hostname targets are resolved during lookup"
            target, end = srv.target, start + len(answers) + len(QNAME_POINTER) + len(srv.data)
            owner = pointers[target] = pointer_to(target, end - len(target))
            size += (
                len(name) + len(target) if counts_uncompressed else len(QNAME_POINTER) + len(owner)
            )
            size += len(srv.data) + len(address.data)
            if second is not None:
                size += len(target if counts_uncompressed else owner) + len(second.data)
            if size > limit and answers:
                break
            answers += QNAME_POINTER + srv.data
            # Repeat duplicate addresses, because HAProxy uses each for only one SRV record.
            additional += owner + address.data
            if second is not None:
                second_addresses.append(owner + second.data)
            answer_count += 1
        # HAProxy uses the first address that it finds for a target, so IPv6 comes after all IPv4.
        additional += b"".join(second_addresses)
        additional_count = answer_count + len(second_addresses)
        is_truncated = answer_count < len(selected)
        metadata = (
            ()
            if is_truncated
            else dict.fromkeys(text for record in selected for text in record.metadata)
        )
        if metadata:
            texts = _encode(pointers, start + len(answers) + len(additional), metadata)
            if len(answers) + len(additional) + len(texts) <= bytes_max:
                additional += texts
                additional_count += len(metadata)
        # Even one SRV record may be too large, with or without its address.
        if len(answers) + len(additional) > bytes_max:
            additional_count = 0
            additional.clear()
        if len(answers) > bytes_max:
            answer_count, is_truncated = 0, True
            answers.clear()
        sets_tc = is_truncated and (self._config.enable_truncate or not answers)
        head = self._head(answer, answer_count, 0, additional_count, sets_tc=sets_tc)
        return head, b"".join((answers, additional, opt)), is_truncated

    def encode_negative(self, rcode: int, soa: bytes, *, is_for_subnet: bool = False) -> Response:
        """Return a negative response with only an SOA record, which always fits."""
        if (head := self._negative_heads.get(rcode)) is None:
            head = _HEAD.pack(self._flags | AA | rcode, 1, 0, 1, 1 if self._opt else 0)
            self._negative_heads[rcode] = head
        opt = self._subnet_opt if is_for_subnet else self._opt
        return head, soa + opt, False

    def encode(self, name: bytes, answer: DnsAnswer) -> Response:
        """Encode a response within the size limit, dropping records but never reordering them."""
        opt, answers_max = self._opt_for(answer), self.size_limit.answers_max
        answers, authority, additional = answer.answers, answer.authority, answer.additional
        if answer.is_service and answers_max is not None and len(answers) > answers_max:
            answers = limit_answers(answers, answers_max)
            targets = {record.target for record in answers}
            additional = [one for one in additional if one.owner in targets]
        start = HEADER_BYTES + len(name) + QUESTION_END_BYTES
        bytes_max = self.size_limit.bytes_max - start - len(opt)
        known = {QNAME_POINTER: QNAME_POINTER, name: QNAME_POINTER}
        body = _encode(known, start, [*answers, *authority, *additional])
        if len(body) > bytes_max:
            additional = ()
            body = _encode(known, start, [*answers, *authority])
        if len(body) > bytes_max:
            authority, answers = (), _fitting_answers(name, answers, bytes_max)
            body = _encode(known, start, answers)
        is_truncated = sets_tc = len(answers) < len(answer.answers)
        if is_truncated and answer.is_service and answers and answers[-1].type != CNAME:
            # A partial service response is usable, unlike a partial node response or a bare CNAME.
            # Differs from Consul, which exceeds the client's size limit instead.
            sets_tc = self._config.enable_truncate
        head = self._head(answer, len(answers), len(authority), len(additional), sets_tc=sets_tc)
        return head, body + opt, is_truncated or len(additional) < len(answer.additional)

    def _opt_for(self, answer: DnsAnswer) -> bytes:
        return self._subnet_opt if answer.is_for_subnet else self._opt

    def _head(
        self, answer: DnsAnswer, answers: int, authority: int, additional: int, *, sets_tc: bool
    ) -> bytes:
        flags = self._flags | answer.rcode
        if answer.is_authoritative:
            flags |= AA
        # Resolvers discard a TCP response with TC, because they have no larger transport to try.
        if sets_tc and not self.is_tcp:
            flags |= TC
        additional += self.edns is not None
        return _HEAD.pack(flags, 1, answers, authority, additional)


def rotate_responses(responses: Iterator[Response], count: int, rng: Random) -> Iterator[Response]:
    """Cycle endlessly through a cache of `responses`, adding a new one after each cycle.

    Encoding a response can cost as much as receiving and sending a packet, so each is reused.
    `count` is the number of records that responses are selected from. The cache starts with a
    multiple of `count` responses, so that each record comes first equally often.
    """
    cached: list[Response] = []
    for _ in range(count * -(-ROTATION_MIN // count)):
        cached.append(next(responses))
        yield cached[-1]
    for cycle in counted():
        # Start at random, so that a client that sends every Nth query still sees them all.
        at = int(rng.random() * len(cached))
        yield from cached[at:]
        yield from cached[:at]
        if len(cached) < ROTATION_MAX:
            cached.append(next(responses))
        else:
            cached[cycle % ROTATION_MAX] = next(responses)


def limit_answers(answers: Sequence[Record], addresses_max: int) -> list[Record]:
    """Return `answers` with all CNAME records but at most `addresses_max` other records."""
    found: list[Record] = []
    for record in answers:
        if record.type == CNAME:
            found.append(record)
        elif addresses_max > 0:
            found.append(record)
            addresses_max -= 1
    return found


def encode_rejection(packet: bytes, rcode: int, question: bytes, *, is_dnssec_ok: bool) -> bytes:
    """Return the error response for a rejected packet, which must have a complete header."""
    id_, flags = struct.unpack_from(">HH", packet)
    opcode = flags & 0x7800 if rcode == NOTIMP else 0
    echoed = flags & (TC | RD | RA | AD | CD)
    if rcode == BADVERS:
        opt = opt_record(Edns(UDP_BYTES_DEFAULT, b"", is_dnssec_ok), rcode=rcode)
        return _HEADER.pack(id_, QR | flags & (RD | CD), 1, 0, 0, 1) + question + opt
    count = 1 if question else 0
    return _HEADER.pack(id_, QR | opcode | echoed | rcode, count, 0, 0, 0) + question


def encode_slip(query: Query) -> bytes:
    """Return an empty response with the TC flag, which makes the client retry over TCP."""
    flags = QR | AA | TC | query.flags & (0x7800 | RD | CD)
    opt = opt_record(query.edns)
    return query.id + _HEAD.pack(flags, 1, 0, 0, 1 if opt else 0) + query.question + opt


def opt_record(edns: Edns | None, subnet_scope: int = 0, rcode: int = 0) -> bytes:
    """Return the OPT record of any response, or empty bytes if the query had none.

    It has version 0 and the upper bits of `rcode`, and echoes the client's payload size, DO flag
    and subnet.
    """
    if edns is None:
        return b""
    options = edns.subnet_echo(subnet_scope)
    flags = rcode >> 4 << 24 | (DNSSEC_OK if edns.is_dnssec_ok else 0)
    return b"\0" + _OPT_FIXED.pack(OPT, edns.udp_bytes, flags, len(options)) + options


def encode_upstream_query(query: Query) -> bytes:
    """Return `query` as it is sent to a recursor: without the EDNS0 options of the client's hop.

    A recursor would otherwise check the client's cookie, and might demand its own in return.
    """
    edns, opt = query.edns, b""
    if edns is not None:
        options = edns.subnet_option + edns.unknown_options
        flags = DNSSEC_OK if edns.is_dnssec_ok else 0
        opt = b"\0" + _OPT_FIXED.pack(OPT, edns.udp_bytes, flags, len(options)) + options
    return query.id + _HEAD.pack(query.flags, 1, 0, 0, bool(opt)) + query.question + opt


def _encode(known: Mapping[bytes, bytes], start: int, records: Iterable[Record]) -> bytes:
    """Encode records that begin at message offset `start`, compressing their owner names.

    `known` maps names earlier in the message to their compression pointers.
    """
    pointers, body = dict(known), bytearray()
    for owner, data, target in records:
        place = pointers.get(owner)
        if place is None:
            pointers[owner] = pointer_to(owner, start + len(body))
            place = owner
        body += place
        body += data
        if target and target not in pointers:
            pointers[target] = pointer_to(target, start + len(body) - len(target))
    return bytes(body)


def pointer_to(name: bytes, at: int) -> bytes:
    """Return a compression pointer to offset `at`, or `name` itself if that is out of range."""
    # A pointer has only 14 bits.
    return (0xC000 | at).to_bytes(2, "big") if at < _POINTER_REACH else name


def _fitting_answers(name: bytes, answers: Iterable[Record], bytes_max: int) -> list[Record]:
    """Return the leading answer records that fit in `bytes_max` bytes after the question."""
    found: list[Record] = []
    size = start = HEADER_BYTES + len(name) + QUESTION_END_BYTES
    known = {QNAME_POINTER, name}
    for record in answers:
        # A compression pointer has only 14 bits.
        is_near = record.owner in known and size < _POINTER_REACH
        size += len(record.data) + (len(QNAME_POINTER) if is_near else len(record.owner))
        if size > start + bytes_max:
            break
        known |= {record.owner, record.target}
        found.append(record)
    return found
