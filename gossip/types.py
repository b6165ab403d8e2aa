"""Basic types of the gossip library: identifiers, addresses and member states."""

from enum import IntEnum
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple, NewType

MemberName = NewType("MemberName", str)
"""A node name as gossiped; bytes that are not UTF-8 are carried as surrogate escapes."""

Incarnation = NewType("Incarnation", int)
"""A member's u32 counter, which only that member increments (gossip protocol, 8.3)."""

SeqNo = NewType("SeqNo", int)
"""Matches acks and nacks to pings (u32, gossip protocol, 5.1)."""

LamportTime = NewType("LamportTime", int)
"""Logical time of Serf's intents, events and queries (u64, gossip protocol, 10.3)."""


class Address(NamedTuple):
    """A member's UDP and TCP listen address. `host` is an IP address in canonical text form."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def packed(self) -> bytes:
        """The IP in wire format: 4 bytes for IPv4, 16 for IPv6 (gossip protocol, 5)."""
        return ip_address(self.host).packed

    @classmethod
    def from_packed(cls, packed: bytes, port: int) -> Address:
        """Read a wire address; IPv4-mapped IPv6 becomes IPv4.

        Raises:
            ValueError: `packed` has neither 4 nor 16 bytes.
        """
        return address_of(packed, port)


@lru_cache(maxsize=16384)
def address_of(packed: bytes, port: int) -> Address:
    """Convert a packed IP and a port to an `Address`. See `Address.from_packed`."""
    # Cached because the same few addresses occur in every packet and formatting them is slow.
    if len(packed) == 4:
        return Address(str(IPv4Address(packed)), port)
    if len(packed) != 16:
        raise ValueError(f"IP address must have 4 or 16 bytes, not {len(packed)}")
    ipv6 = IPv6Address(packed)
    return Address(str(ipv6.ipv4_mapped or ipv6), port)


class Peer(NamedTuple):
    """The name and address of a member to reconnect to."""

    name: MemberName
    address: Address


class MemberState(IntEnum):
    """SWIM states, with their numbers in a push/pull (gossip protocol, 6.1)."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3
