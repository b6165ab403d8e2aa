"""Validation of fields with protocol-specific rules (gossip protocol, 14.2 and 14.3).

Like the converters in `body.py`, each takes an unpacked msgpack value and raises `DecodeError` if
it is invalid.
"""

from functools import lru_cache

from gossip.errors import DecodeError
from gossip.types import MemberName
from gossip.wire import limits, reasons
from gossip.wire.body import blob, text


@lru_cache(maxsize=16384)
def _name_of_bytes(value: bytes) -> MemberName:
    # Cached because the same few names occur in every packet. This also interns them, so all
    # messages and tables share one string per name.
    if len(value) > limits.NAME_BYTES_MAX:
        raise DecodeError(reasons.BAD_NAME, f"{len(value)} bytes")
    return MemberName(text(value))


def member_name(value: object) -> MemberName:
    """Decode a member name of at most `NAME_BYTES_MAX` bytes, which may be empty."""
    return _name_of_bytes(value) if type(value) is bytes else MemberName(text(value))


def given_name(value: object) -> MemberName:
    """Decode a member name that must not be empty."""
    name = member_name(value)
    if not name:
        raise DecodeError(reasons.BAD_NAME, "member name is empty")
    return name


def wire_address(value: object) -> bytes:
    """Validate a packed IP address of 4 or 16 bytes."""
    address = blob(value)
    if len(address) not in (4, 16):
        raise DecodeError(reasons.BAD_ADDRESS, f"{len(address)} bytes")
    return address


def wire_source_addr(value: object) -> bytes:
    """Validate a packed reply address. Empty means the packet's source address (5.1)."""
    if type(value) is bytes and len(value) == 4:
        return value  # the common case
    return b"" if value is None or value == b"" else wire_address(value)


def wire_meta(value: object) -> bytes:
    """Validate member metadata of at most `META_BYTES_MAX` bytes."""
    meta = blob(value)
    if len(meta) > limits.META_BYTES_MAX:
        raise DecodeError(reasons.BAD_META, f"{len(meta)} bytes")
    return meta


def full_vsn(value: object) -> bytes:
    """Validate that a member's protocol version list (`Vsn`) has exactly six entries.

    Fewer would break peers' merges (gossip protocol, 7).
    """
    vsn = blob(value)
    if len(vsn) != 6:
        raise DecodeError(reasons.BAD_VSN, f"{len(vsn)} versions")
    return vsn
