"""The label, checksum, compound and compression layers of a packet (gossip protocol, 4)."""

from collections.abc import Sequence
from typing import Final
from zlib import crc32

from gossip.errors import DecodeError
from gossip.wire import limits, message_types, reasons
from gossip.wire.body import blob, fields_untrusted, u64

CRC_OVERHEAD_BYTES: Final = 5
COMPOUND_OVERHEAD_BYTES: Final = 2
"""The type byte and the part count of a compound message."""
PART_OVERHEAD_BYTES: Final = 2
"""The length field of each part of a compound message."""
_COMPRESS: Final = (b"Algo", b"Buf")
_ALGO_LZW: Final = 0


def label_header(label: str) -> bytes:
    """Return the label header for datagrams and outgoing streams, or b"" without a label."""
    if not label:
        return b""
    encoded = label.encode()
    return bytes((message_types.LABEL, len(encoded))) + encoded


def split_label_untrusted(data: bytes) -> tuple[bytes, bytes]:
    """Split `data` into its label, which is empty if absent, and the remaining bytes.

    Raises:
        DecodeError: The label header is truncated or has an empty label.
    """
    if not data or data[0] != message_types.LABEL:
        return b"", data
    end = 2 + data[1] if len(data) > 1 else 0
    if end < 3 or len(data) < end:
        raise DecodeError(reasons.BAD_LABEL)
    return data[2:end], data[end:]


def check_label(found: bytes, *, expected: bytes, skip_check: bool) -> None:
    """Check a peer's label against the pool's (section 4.1).

    Raises:
        DecodeError: The labels differ or, with `skip_check`, the peer sent any label.
    """
    if found != (b"" if skip_check else expected):
        raise DecodeError(reasons.WRONG_LABEL)


def add_crc(message: bytes) -> bytes:
    """Prepend a CRC-32 header to a packet."""
    return b"\x0c" + crc32(message).to_bytes(4, "big") + message


def strip_crc_untrusted(data: bytes) -> bytes:
    """Verify and remove the CRC-32 header, if there is one.

    Raises:
        DecodeError: The checksum is wrong or truncated, or no message follows it.
    """
    if not data or data[0] != message_types.CRC:
        return data
    if len(data) < CRC_OVERHEAD_BYTES:
        raise DecodeError(reasons.UNKNOWN_TYPE, "truncated checksum")
    message = data[CRC_OVERHEAD_BYTES:]
    if not message:
        raise DecodeError(reasons.EMPTY, "no message after the checksum")
    if crc32(message) != int.from_bytes(data[1:CRC_OVERHEAD_BYTES], "big"):
        raise DecodeError(reasons.BAD_CRC)
    return message


def join_parts(parts: Sequence[bytes]) -> bytes:
    """Combine encoded messages into a compound message. A single one is returned as is."""
    if len(parts) == 1:
        return parts[0]
    assert 2 <= len(parts) <= limits.COMPOUND_PARTS_MAX
    assert all(parts), "receivers may stop at an empty part"
    table = b"".join(len(part).to_bytes(2, "big") for part in parts)
    return bytes((message_types.COMPOUND, len(parts))) + table + b"".join(parts)


def split_compound_untrusted(data: bytes) -> tuple[list[bytes], bool]:
    """Return the complete parts of a compound message, and whether it was truncated.

    Raises:
        DecodeError: The length table is truncated, or the part count is zero.
    """
    count = data[1] if len(data) > 1 else 0
    position = COMPOUND_OVERHEAD_BYTES + count * PART_OVERHEAD_BYTES
    if not count or len(data) < position:
        raise DecodeError(reasons.COMPOUND_CUT, "compound message is empty or truncated")
    parts: list[bytes] = []
    for entry in range(COMPOUND_OVERHEAD_BYTES, position, PART_OVERHEAD_BYTES):
        end = position + (data[entry] << 8 | data[entry + 1])
        if end > len(data):
            return parts, True
        parts.append(data[position:end])
        position = end
    return parts, False


def compressed_bytes_from_body(body: object) -> bytes:
    """Validate an unpacked compress message and return its LZW data.

    Raises:
        DecodeError: A field is invalid or the algorithm is not LZW.
    """
    algorithm, compressed = fields_untrusted(body, _COMPRESS)[:2]
    if u64(algorithm) != _ALGO_LZW:
        raise DecodeError(reasons.BAD_COMPRESSION, f"algorithm {algorithm}")
    return blob(compressed)
