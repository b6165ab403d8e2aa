"""Domain names in uncompressed wire format: length-prefixed labels, then a zero byte.

The package uses this format for all names, so `len` gives the encoded size and comparison is cheap.
Lowercasing a whole name is safe, because a length byte is at most 63 and is never an ASCII letter.
"""

from functools import lru_cache

NAME_BYTES_MAX = 255
"""RFC 1035 section 2.3.4."""
LABEL_BYTES_MAX = 63
ROOT = b"\0"


def encode_name(text: str) -> bytes | None:
    """Encode a dotted name in wire format. Return None for an empty label or excess length.

    The trailing dot is optional, and "" and "." are the root. Non-ASCII characters are encoded as
    UTF-8, without IDNA conversion.
    """
    # Reject overlong input first, to keep it out of the cache.
    return _encode_name(text) if len(text) <= NAME_BYTES_MAX else None


@lru_cache(maxsize=8192)
def _encode_name(text: str) -> bytes | None:
    stripped = text.removesuffix(".")
    if not stripped:
        return ROOT
    name = bytearray()
    for label in stripped.encode("utf-8", "surrogatepass").split(b"."):
        if not 1 <= len(label) <= LABEL_BYTES_MAX:
            return None
        name.append(len(label))
        name += label
    name.append(0)
    return bytes(name) if len(name) <= NAME_BYTES_MAX else None


def split_labels(name: bytes) -> tuple[bytes, ...]:
    """Return the labels of a name in wire form."""
    labels: list[bytes] = []
    at = 0
    while length := name[at]:
        start = at + 1
        at = start + length
        labels.append(name[start:at])
    return tuple(labels)


def is_valid_name_untrusted(data: bytes) -> bool:
    """Return True if `data` is exactly one uncompressed domain name in wire format."""
    if not 1 < len(data) <= NAME_BYTES_MAX:
        return data == ROOT
    return data[0] <= LABEL_BYTES_MAX and _is_valid_suffix_untrusted(data[1 + data[0] :])


@lru_cache(maxsize=1024)
def _is_valid_suffix_untrusted(data: bytes) -> bool:
    # Only the suffix is cached, because names differ mostly in their first label.
    return is_valid_name_untrusted(data)


def label_text(label: bytes) -> str:
    """Decode a DNS label for directory lookups, escaping dots and non-ASCII bytes."""
    text = label.decode("ascii", "backslashreplace")
    return text.replace(".", "\\.") if "." in text else text
