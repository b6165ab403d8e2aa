"""Node and service instance data for DNS responses, and the marker that invalidates caches."""

from dataclasses import dataclass, field
from typing import Final


class CacheValidity:
    """A flag that shows whether a cached response still matches the directory.

    The directory returns one with each result, and the cache stores it with the response. When the
    data changes, the directory sets `is_current` to False permanently.
    """

    __slots__ = ("is_current",)

    def __init__(self) -> None:
        self.is_current = True


@dataclass(frozen=True, slots=True)
class NodeAnswer:
    """The DNS data of a node. As in Consul, a node resolves regardless of its health."""

    name: str
    address: str
    """An IP address, or a hostname, which is returned as a CNAME."""
    meta: dict[str, str] = field(default_factory=dict)
    """Node metadata, returned as TXT records in RFC 1464 format."""
    lan_ipv4: str = ""
    """The `lan_ipv4` tagged address, or empty. A records prefer it to `address`."""
    lan_ipv6: str = ""
    """The `lan_ipv6` tagged address, or empty. AAAA records prefer it to `address`."""


# The fields are `Final` instead of the class being frozen, because a frozen dataclass takes four
# times as long to construct, and every instance of a queried service needs one.
@dataclass(slots=True)
class ServiceAnswer:
    """The DNS data of one service instance."""

    node: Final[NodeAnswer]
    service: Final[str]
    address: Final[str]
    """The service address. If empty, the node's address is used."""
    port: Final[int]
    weight: Final[int]
    """SRV weight from 0 to 65535: `Weights.Passing` or `Weights.Warning`, depending on health."""
    tags: Final[tuple[str, ...]] = ()
    lan_ipv4: Final[str] = ""
    """The service's `lan_ipv4` tagged address, used as for a node. DNS ignores its port."""
    lan_ipv6: Final[str] = ""
    meta: Final[dict[str, str] | None] = None
    """The service's metadata, if the directory keeps it. DNS never publishes it."""
