"""Codecs for Serf's tags (10.2), query filters (10.11) and coordinates (11.2)."""

from collections.abc import Mapping
from math import isfinite
from struct import Struct
from typing import Final

from gossip.errors import ConfigError, DecodeError
from gossip.wire import limits, message_types, reasons
from gossip.wire.body import fields_untrusted, items, pack, real, text, unpack_untrusted
from gossip.wire.fields import member_name
from gossip.wire.messages import Coordinate, NodeFilter, QueryFilter, TagFilter, make

_FILTER_NODES: Final = 0
_FILTER_TAG: Final = 1
_TAG_FILTER: Final = (b"Tag", b"Expr")
_COORDINATE: Final = (b"Vec", b"Error", b"Adjustment", b"Height")
_COORDINATE_FRAME: Final = Struct(">14sd7sd8sd6sd" + "cd" * 7)
"""The layout of an eight-dimensional coordinate: fixed msgpack markers alternating with doubles."""
_COORDINATE_MARKERS: Final = (
    b"\x01\x84\xaaAdjustment\xcb",
    b"\xa5Error\xcb",
    b"\xa6Height\xcb",
    b"\xa3Vec\x98\xcb",
    *[b"\xcb"] * 7,
)


def encode_tags(tags: Mapping[str, str]) -> bytes:
    """Encode `tags` as member metadata, sorted by name.

    Raises:
        ConfigError: A name or value is not a string, or the result exceeds 512 bytes.
    """
    if not all(isinstance(text, str) for pair in tags.items() for text in pair):
        raise ConfigError(f"tags: names and values must be strings, got {dict(tags)}")
    meta = bytes((message_types.TAGS_MAGIC,)) + pack(dict(sorted(tags.items())))
    if len(meta) > limits.META_BYTES_MAX:
        raise ConfigError(
            f"tags: must be at most {limits.META_BYTES_MAX} bytes encoded, got {len(meta)}"
        )
    return meta


def decode_tags_untrusted(meta: bytes) -> dict[str, str]:
    """Decode member metadata into tags. Without the magic byte, it is the `role` tag's value.

    Raises:
        DecodeError: The magic byte is not followed by a valid tag map.
    """
    if not meta or meta[0] != message_types.TAGS_MAGIC:
        return {"role": text(meta)}
    try:
        return tags_from_map(unpack_untrusted(meta[1:]))
    except DecodeError as error:
        raise DecodeError(reasons.BAD_TAGS, str(error)) from error


def tags_from_map(value: object) -> dict[str, str]:
    """Convert an unpacked msgpack map into tags.

    Raises:
        DecodeError: `value` is not a map of strings to strings.
    """
    if type(value) is not dict:
        raise DecodeError(reasons.BAD_TAGS, "not a map")
    return {text(key): text(item) for key, item in value.items()}


def encode_filter(query_filter: QueryFilter) -> bytes:
    """Encode a query filter, including its type byte."""
    match query_filter:
        case NodeFilter(names):
            return bytes((_FILTER_NODES,)) + pack(list(names))
        case TagFilter(tag, expression):
            return bytes((_FILTER_TAG,)) + pack({"Expr": expression, "Tag": tag})


def decode_filter_untrusted(data: bytes) -> QueryFilter:
    """Decode a query filter.

    Raises:
        DecodeError: The filter is empty, malformed, too long or of an unknown type.
    """
    if not data:
        raise DecodeError(reasons.BAD_FILTER, "empty")
    if data[0] == _FILTER_NODES:
        return NodeFilter(tuple(member_name(item) for item in items(unpack_untrusted(data[1:]))))
    if data[0] == _FILTER_TAG:
        tag, expression = map(text, fields_untrusted(unpack_untrusted(data[1:]), _TAG_FILTER)[:2])
        if len(expression) > limits.FILTER_EXPRESSION_BYTES_MAX:
            raise DecodeError(
                reasons.BAD_FILTER, f"tag filter is too long: {len(expression)} characters"
            )
        return TagFilter(tag, expression)
    raise DecodeError(reasons.BAD_FILTER, f"kind {data[0]}")


def encode_coordinate(coordinate: Coordinate) -> bytes:
    """Encode a coordinate as the payload of an ack."""
    vec, error, adjustment, height = coordinate
    return bytes((message_types.COORDINATE_VERSION,)) + pack(
        {"Adjustment": adjustment, "Error": error, "Height": height, "Vec": vec}
    )


def decode_coordinate_untrusted(payload: bytes) -> Coordinate:
    """Decode the coordinate in an ack payload. The caller must check its dimensions.

    Raises:
        DecodeError: The payload is empty, malformed, of an unknown version, or not finite.
    """
    if len(payload) == _COORDINATE_FRAME.size:
        # Every ack has a coordinate, and decoding at fixed offsets takes half the time.
        values_and_markers = _COORDINATE_FRAME.unpack(payload)
        if values_and_markers[::2] == _COORDINATE_MARKERS:
            adjustment, error, height = values_and_markers[1:6:2]
            return _finite_coordinate(values_and_markers[7::2], error, adjustment, height)
    if not payload:
        raise DecodeError(reasons.EMPTY)
    if payload[0] != message_types.COORDINATE_VERSION:
        raise DecodeError(reasons.BAD_COORDINATE, f"version {payload[0]}")
    values = fields_untrusted(unpack_untrusted(payload[1:]), _COORDINATE)
    vec = tuple(real(item) for item in items(values[0]))
    return _finite_coordinate(vec, real(values[1]), real(values[2]), real(values[3]))


def _finite_coordinate(
    vec: tuple[float, ...], error: float, adjustment: float, height: float
) -> Coordinate:
    # A finite sum implies finite terms. The sum may overflow, so then check each term.
    if not isfinite(sum(vec, error + adjustment + height)) and not all(
        map(isfinite, (*vec, error, adjustment, height))
    ):
        raise DecodeError(reasons.BAD_COORDINATE, "not finite")
    return make(Coordinate, (vec, error, adjustment, height))
