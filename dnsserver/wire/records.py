"""Pre-encoded resource records, and the type and response codes of RFC 1035 and later RFCs."""

import struct
from typing import Final, NamedTuple

A: Final = 1
NS: Final = 2
CNAME: Final = 5
SOA: Final = 6
PTR: Final = 12
TXT: Final = 16
AAAA: Final = 28
SRV: Final = 33
OPT: Final = 41
IXFR: Final = 251
AXFR: Final = 252
ANY: Final = 255

CLASS_IN: Final = 1
CLASS_ANY: Final = 255

NOERROR: Final = 0
FORMERR: Final = 1
SERVFAIL: Final = 2
NXDOMAIN: Final = 3
NOTIMP: Final = 4
REFUSED: Final = 5
BADVERS: Final = 16
"""An extended response code, whose upper bits are in the OPT record (RFC 6891)."""

RCODE_NAMES: Final = {
    NOERROR: "NOERROR",
    FORMERR: "FORMERR",
    SERVFAIL: "SERVFAIL",
    NXDOMAIN: "NXDOMAIN",
    NOTIMP: "NOTIMP",
    REFUSED: "REFUSED",
    BADVERS: "BADVERS",
}

OPCODE_QUERY: Final = 0
OPCODE_NOTIFY: Final = 4

HEADER_BYTES: Final = 12
QNAME_POINTER: Final = (0xC000 | HEADER_BYTES).to_bytes(2, "big")
"""Compression pointer to the query name, for use as a record's owner."""

TXT_STRING_BYTES_MAX: Final = 255

_FIXED: Final = struct.Struct(">HHIH")
_SRV_START: Final = struct.Struct(">HHIHHHH")


class Record(NamedTuple):
    """A resource record of class IN, pre-encoded except for its owner name."""

    owner: bytes
    """A name in wire format, or `QNAME_POINTER`."""
    data: bytes
    """The encoded TYPE, CLASS, TTL, RDLENGTH and RDATA."""
    target: bytes = b""
    """The name at the end of the RDATA, if any. Later records can compress against it."""

    @property
    def type(self) -> int:
        return int.from_bytes(self.data[:2], "big")

    @property
    def ttl_s(self) -> int:
        return int.from_bytes(self.data[4:8], "big")

    def with_owner(self, owner: bytes, ttl_s: int | None) -> Record:
        """Return a copy with a new owner and, unless `ttl_s` is None, a new TTL."""
        data = self.data
        if ttl_s is not None:
            data = data[:4] + ttl_s.to_bytes(4, "big") + data[8:]
        return Record(owner, data, self.target)


def record(owner: bytes, type_: int, ttl_s: int, data: bytes, target: bytes = b"") -> Record:
    """Return a record whose RDATA is `data` followed by the name `target`."""
    fixed = _FIXED.pack(type_, CLASS_IN, ttl_s, len(data) + len(target))
    return Record(owner, fixed + data + target, target)


def address_data(packed: bytes, ttl_s: int) -> bytes:
    """Encode an A (4-byte address) or AAAA (16-byte) record without its owner name."""
    size = len(packed)
    return _FIXED.pack(A if size == 4 else AAAA, CLASS_IN, ttl_s, size) + packed


def address_record(owner: bytes, packed: bytes, ttl_s: int) -> Record:
    """Return an A record for a 4-byte address, or an AAAA record for a 16-byte address."""
    return Record(owner, address_data(packed, ttl_s))


def srv_record(owner: bytes, ttl_s: int, *, weight: int, port: int, target: bytes) -> Record:
    """Return an SRV record of priority 1 (RFC 2782)."""
    size = _SRV_START.size - _FIXED.size + len(target)
    start = _SRV_START.pack(SRV, CLASS_IN, ttl_s, size, 1, weight, port)
    return Record(owner, start + target, target)


def txt_record(owner: bytes, ttl_s: int, text: str) -> Record:
    """Return a TXT record, splitting `text` into strings of at most 255 bytes."""
    # Differs from Consul, which sends no response if the text exceeds 255 bytes.
    data = text.encode("utf-8", "surrogatepass")
    strings = [
        data[at : at + TXT_STRING_BYTES_MAX]
        for at in range(0, max(len(data), 1), TXT_STRING_BYTES_MAX)
    ]
    return record(owner, TXT, ttl_s, b"".join(bytes((len(part),)) + part for part in strings))
