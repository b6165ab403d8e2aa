"""Bounded msgpack decoding and node ID encoding for catalog messages."""

from functools import lru_cache
from typing import Annotated, Any, Final

from msgspec import Meta

from svcmesh.catalog.records import ELEMENTS_MAX, NodeId
from svcmesh.errors import DecodeError
from svcmesh.lib.msgpack_decoding import unpack_msgpack_untrusted

NAME_LENGTH_MAX: Final = 1024

NUMBER_MAX: Final = 2**63 - 1

EPOCH_MAX: Final = 2**60
"""The highest valid epoch (agent run number), well below the integer limit."""
Epoch = Annotated[int, Meta(ge=0, le=EPOCH_MAX)]

KNOWN_IDS_MAX: Final = 4096
"""Size of the caches that convert node IDs between string and binary form."""


@lru_cache(maxsize=KNOWN_IDS_MAX)
def _uuid_text(raw: bytes) -> NodeId:
    # `UUID` takes several times as long, and a large pool has more IDs than the cache holds.
    text = raw.hex()
    return NodeId(f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}")


@lru_cache(maxsize=KNOWN_IDS_MAX)
def pack_id(node_id: NodeId) -> bytes | str:
    """Return the 16 bytes of a canonical UUID, or any other node ID unchanged."""
    try:
        raw = bytes.fromhex(node_id.replace("-", ""))
    except ValueError:
        return node_id
    return raw if len(raw) == 16 and _uuid_text(raw) == node_id else node_id


def unpack_id_untrusted(packed: object) -> object:
    """Convert 16 bytes to a UUID string, and return any other value unchanged."""
    return _uuid_text(packed) if type(packed) is bytes and len(packed) == 16 else packed


def unpack_untrusted(raw: bytes) -> Any:  # noqa: ANN401 -- whatever msgpack carries
    """Decode one msgpack value.

    Raises:
        DecodeError: The data is not valid msgpack or exceeds a size limit.
    """
    size = len(raw)
    try:
        return unpack_msgpack_untrusted(
            raw,
            raw=False,
            strict_map_key=True,
            # Reject invalid UTF-8, which the API could not return.
            unicode_errors="strict",
            max_str_len=size,
            max_bin_len=size,
            max_array_len=ELEMENTS_MAX,
            max_map_len=ELEMENTS_MAX,
            max_ext_len=0,
        )
    except ValueError as error:
        raise DecodeError("catalog-malformed", type(error).__name__) from error
