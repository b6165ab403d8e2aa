"""Decodes and validates DNS queries received from the network.

The header, the question, EDNS0 (RFC 6891) and the client subnet option (RFC 7871) are validated.
Other records are skipped. The work per packet is bounded: there is one question and at most four
records, and compression pointers are never followed.
"""

import struct
from ipaddress import ip_address

from msgspec import Struct

from dnsserver.errors import QueryRejectedError
from dnsserver.wire.labels import NAME_BYTES_MAX
from dnsserver.wire.records import (
    BADVERS,
    FORMERR,
    HEADER_BYTES,
    NOTIMP,
    OPCODE_NOTIFY,
    OPCODE_QUERY,
    OPT,
)

QUERY_BYTES_MAX = 4096
"""Maximum query size, which is ample for one question and its options."""
OPTION_CLIENT_SUBNET = 8
HOP_OPTIONS = frozenset({10, 11, 12})
"""Options that do not affect the answer: cookie, TCP keepalive and padding."""
DNSSEC_OK = 0x8000
"""The DO flag in the TTL field of an OPT record (RFC 3225)."""

_HEADER = struct.Struct(">HHHHHH")
_TYPE_AND_CLASS = struct.Struct(">HH")
_RECORD_FIXED = struct.Struct(">HHIH")
_SUBNET_FIXED = struct.Struct(">HBB")
_PREFIX_AT = 6
"""Offset of the source prefix length in the option. The scope prefix length follows it."""
_SUBNET_PREFIX_MAX = {0: 0, 1: 32, 2: 128}


class Edns(Struct, frozen=True):
    """The EDNS0 parameters from a query's OPT record."""

    udp_bytes: int
    """The UDP payload size that the client advertised. Values below 512 are treated as 512."""
    subnet_option: bytes
    """The client subnet option, encoded with scope 0 for the response. Empty if absent."""
    is_dnssec_ok: bool = False
    unknown_options: bytes = b""
    """The encoded options other than the client subnet and `HOP_OPTIONS`."""

    @property
    def subnet_prefix(self) -> int:
        """The source prefix length in the client subnet option, or 0 if there is none."""
        return self.subnet_option[_PREFIX_AT] if self.subnet_option else 0

    def subnet_echo(self, scope: int) -> bytes:
        """Return the client subnet option for a response, or empty bytes if there is none.

        `scope` is the length of the prefix that the response is valid for. 0 means all clients.
        """
        option = self.subnet_option
        if not option or not scope:
            return option
        return option[: _PREFIX_AT + 1] + bytes((scope,)) + option[_PREFIX_AT + 2 :]

    @property
    def subnet_address(self) -> str:
        """The address in the client subnet option, or empty if there is none."""
        packed = self.subnet_option[_PREFIX_AT + 2 :]
        size = {1: 4, 2: 16}.get(self.subnet_option[_PREFIX_AT - 1] if packed else 0)
        return "" if size is None else str(ip_address(packed.ljust(size, b"\0")))


class Query(Struct, frozen=True):
    """A decoded, well-formed DNS query."""

    id: bytes
    flags: int
    name: bytes
    """The query name in wire format, with its original case."""
    type: int
    question: bytes
    """The whole question section, to be echoed."""
    edns: Edns | None

    @property
    def opcode(self) -> int:
        return self.flags >> 11 & 15

    @property
    def class_(self) -> int:
        return int.from_bytes(self.question[-2:], "big")


def decode_query_untrusted(packet: bytes) -> Query:
    """Decode a DNS query.

    Raises:
        QueryRejectedError: The packet is malformed, too large or not a supported query.
    """
    if len(packet) < HEADER_BYTES:
        raise QueryRejectedError("short", None)
    _, flags, questions, answers, authorities, additionals = _HEADER.unpack_from(packet)
    if flags & 0x8000:
        raise QueryRejectedError("response", None)
    if flags >> 11 & 15 not in (OPCODE_QUERY, OPCODE_NOTIFY):
        raise QueryRejectedError("opcode", NOTIMP)
    # A NOTIFY may have one answer record and an IXFR one authority record (RFC 1995, 1996). The OPT
    # record can be followed by a signature.
    if questions != 1 or answers > 1 or authorities > 1 or additionals > 2:
        raise QueryRejectedError("count", FORMERR)
    if len(packet) > QUERY_BYTES_MAX:
        raise QueryRejectedError("oversized", FORMERR)
    name_end = _question_name_end(packet)
    end = name_end + _TYPE_AND_CLASS.size
    if end > len(packet):
        raise QueryRejectedError("question", FORMERR)
    question = packet[HEADER_BYTES:end]
    edns = None
    for number in range(answers + authorities + additionals):
        # As in Consul, accept a packet that ends where another record should start.
        if end == len(packet):
            break
        type_, size, ttl, data, end = _read_record(packet, end, question)
        if type_ == OPT and number >= answers + authorities:
            # RFC 6891 sections 6.1.1 and 6.1.3.
            if edns is not None:
                raise QueryRejectedError("record", FORMERR, question)
            is_dnssec_ok = bool(ttl & DNSSEC_OK)
            if ttl >> 16 & 0xFF:
                raise QueryRejectedError("version", BADVERS, question, is_dnssec_ok=is_dnssec_ok)
            subnet, unknown = _read_options(data, question)
            edns = Edns(size, subnet, is_dnssec_ok, unknown)
    type_ = _TYPE_AND_CLASS.unpack_from(packet, name_end)[0]
    return Query(packet[:2], flags, packet[HEADER_BYTES:name_end], type_, question, edns)


def _question_name_end(packet: bytes) -> int:
    """Return the offset just past the question's name.

    Compression pointers are rejected, because here they could only point into the header.
    """
    at = HEADER_BYTES
    while at < len(packet) and (length := packet[at]):
        at += 1 + length
        if length & 0xC0 or at - HEADER_BYTES >= NAME_BYTES_MAX:
            raise QueryRejectedError("question", FORMERR)
    return at + 1


def _read_record(packet: bytes, at: int, question: bytes) -> tuple[int, int, int, bytes, int]:
    """Return the type, class, TTL, RDATA and end offset of the record at offset `at`."""
    while at < len(packet) and (length := packet[at]):
        if length & 0xC0 == 0xC0:
            at += 1
            break
        if length & 0xC0:
            raise QueryRejectedError("record", FORMERR, question)
        at += 1 + length
    at += 1
    if at + _RECORD_FIXED.size > len(packet):
        raise QueryRejectedError("record", FORMERR, question)
    type_, class_, ttl, data_bytes = _RECORD_FIXED.unpack_from(packet, at)
    at += _RECORD_FIXED.size
    end = at + data_bytes
    if end > len(packet):
        raise QueryRejectedError("record", FORMERR, question)
    return type_, class_, ttl, packet[at:end], end


def _read_options(data: bytes, question: bytes) -> tuple[bytes, bytes]:
    """Validate EDNS0 options. Return the first client subnet, and all unknown options."""
    subnet = unknown = b""
    at = 0
    while at < len(data):
        if at + _TYPE_AND_CLASS.size > len(data):
            raise QueryRejectedError("option", FORMERR, question)
        code, option_bytes = _TYPE_AND_CLASS.unpack_from(data, at)
        at += _TYPE_AND_CLASS.size
        if at + option_bytes > len(data):
            raise QueryRejectedError("option", FORMERR, question)
        if code == OPTION_CLIENT_SUBNET:
            subnet = subnet or _read_subnet(data[at : at + option_bytes], question)
        elif code not in HOP_OPTIONS:
            unknown += data[at - _TYPE_AND_CLASS.size : at + option_bytes]
        at += option_bytes
    return subnet, unknown


def _read_subnet(option: bytes, question: bytes) -> bytes:
    if len(option) < _SUBNET_FIXED.size:
        raise QueryRejectedError("option", FORMERR, question)
    family, prefix, _ = _SUBNET_FIXED.unpack_from(option)
    if prefix > _SUBNET_PREFIX_MAX.get(family, -1):
        raise QueryRejectedError("option", FORMERR, question)
    if not family:
        # Old versions of dig send this for `+subnet=0`. Other clients cannot parse it.
        return b""
    address_bytes = (prefix + 7) // 8
    address = bytearray(option[_SUBNET_FIXED.size :][:address_bytes].ljust(address_bytes, b"\0"))
    if prefix % 8:
        address[-1] &= 0xFF << (8 - prefix % 8) & 0xFF
    # Scope 0: the answer does not depend on where the client is.
    echo = _SUBNET_FIXED.pack(family, prefix, 0) + bytes(address)
    return _TYPE_AND_CLASS.pack(OPTION_CLIENT_SUBNET, len(echo)) + echo
