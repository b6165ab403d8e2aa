"""Conversion of IP addresses between text, packed bytes, hex labels and reverse DNS names."""

import ipaddress
import re
from socket import AF_INET, AF_INET6, inet_pton

from dnsserver.wire.labels import encode_name
from dnsserver.wire.records import AAAA, A

_V4_MAPPED = b"\0" * 10 + b"\xff\xff"
_OCTET = re.compile(rb"25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9]")
_NIBBLE = re.compile(rb"[0-9a-f]")
_NOT_IN_HOST_NAMES = re.compile(r"""[\s:/\\\[\]{}()<>$%@,;"'`]""")

REVERSE_ZONES = frozenset({(b"in-addr", b"arpa"), (b"ip6", b"arpa")})


def pack_address(text: str) -> bytes | None:
    """Return an IP address as 4 or 16 bytes, or None if `text` is not an IP address.

    An IPv4-mapped IPv6 address is returned as IPv4.
    """
    try:
        if ":" not in text:
            return inet_pton(AF_INET, text)
        packed = inet_pton(AF_INET6, text)
    except OSError, ValueError:
        return None
    return packed[12:] if packed.startswith(_V4_MAPPED) else packed


def encode_host(text: str) -> bytes | None:
    """Return a host name in wire format, or None if no resolver can have such a name.

    That excludes a URL, `10.0.0.1:80`, `10.0.0.300` and `${ADDRESS}`. The test is lenient on
    purpose: a container's host name can consist of digits, and a tag can contain `=`.
    """
    is_numeric = "." in text and text.replace(".", "").isdecimal()
    return None if not text or is_numeric or _NOT_IN_HOST_NAMES.search(text) else encode_name(text)


def normalize_address(text: str) -> str | None:
    """Return the canonical text of an IP address, or None if `text` is not an IP address.

    `0:0:0:0:0:0:0:1` becomes `::1` and `::ffff:10.0.0.1` becomes `10.0.0.1`, so addresses can be
    compared as strings. An address with a zone, such as `fe80::1%eth0`, is rejected because it is
    meaningless to other hosts.
    """
    packed = pack_address(text)
    if packed is None:
        return None
    # `inet_pton` accepts IPv4 addresses only in canonical form.
    return str(ipaddress.ip_address(packed)) if ":" in text else text


def client_host(host: str) -> str:
    """Return a client's IP address, converting an IPv4-mapped IPv6 address to plain IPv4."""
    return host.removeprefix("::ffff:") if "." in host else host


def preferred_address(default: str, ipv4: str, ipv6: str, type_: int) -> str:
    """Return the address to use for a DNS query of type `type_`.

    A queries prefer `ipv4`, AAAA queries `ipv6`, and other types `ipv6` and then `ipv4`. If those
    are empty or invalid, return `default`.
    """
    if type_ == A:
        return _valid_or(ipv4, 4, default)
    if type_ == AAAA:
        return _valid_or(ipv6, 16, default)
    return _valid_or(ipv6, 16, _valid_or(ipv4, 4, default))


def _valid_or(tagged: str, size: int, default: str) -> str:
    """Return `tagged` if it is a host name or an IP address of `size` bytes, else `default`."""
    if not tagged or tagged == default:
        return default
    packed = pack_address(tagged)
    is_valid = encode_host(tagged) is not None if packed is None else len(packed) == size
    return tagged if is_valid else default


def host_addresses(default: str, ipv4: str, ipv6: str) -> list[bytes]:
    """Return the packed addresses for a host's A and AAAA records, at most one of each."""
    first, second = _valid_or(ipv4, 4, default), _valid_or(ipv6, 16, default)
    found = (pack_address(first), 4), (pack_address(second), 16)
    return [packed for packed, size in found if packed is not None and len(packed) == size]


def hex_label(packed: bytes) -> bytes:
    """Return a packed IP address as the wire-format hex label of a `HEX.addr` name."""
    digits = packed.hex().encode("ascii")
    return bytes((len(digits),)) + digits


def address_of_hex(label: str) -> bytes | None:
    """Decode the hex label of a `HEX.addr` name into a packed IP address.

    Return None if the label has 8 or 32 characters that are not valid hex or, as in Consul, one
    character too many. For any other length, return empty bytes, which give a name without records.
    """
    if len(label) // 2 not in (4, 16):
        return b""
    try:
        packed = bytes.fromhex(label)
    except ValueError:
        return None
    return packed if len(packed) == len(label) / 2 else None


def is_reverse_prefix(labels: tuple[bytes, ...]) -> bool:
    """Return True for the reverse name of a network, such as `1.10.in-addr.arpa`."""
    match labels:
        case (*octets, b"in-addr", b"arpa"):
            return len(octets) < 4 and all(map(_OCTET.fullmatch, octets))
        case (*nibbles, b"ip6", b"arpa"):
            return len(nibbles) < 32 and all(map(_NIBBLE.fullmatch, nibbles))
        case _:
            return False


def address_of_reverse(labels: tuple[bytes, ...]) -> str | None:
    """Return the IP address in a lowercase `in-addr.arpa` or `ip6.arpa` name, or None."""
    match labels:
        case (*octets, b"in-addr", b"arpa") if len(octets) == 4:
            text = b".".join(reversed(octets))
        case (*nibbles, b"ip6", b"arpa") if len(nibbles) == 32:
            if not all(len(nibble) == 1 for nibble in nibbles):
                return None
            digits = b"".join(reversed(nibbles))
            text = b":".join(digits[at : at + 4] for at in range(0, 32, 4))
        case _:
            return None
    return normalize_address(text.decode("ascii", "replace"))
