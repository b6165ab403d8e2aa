"""The request, the results and the exceptions that the parts of a DNS lookup exchange."""

from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Any

from msgspec import Struct, field

from dnsserver.directory.instances import CacheValidity
from dnsserver.directory.pool import Records
from dnsserver.directory.routes import ClientGroup
from dnsserver.directory.service_records import Target
from dnsserver.lookup.message import DnsAnswer, SizeLimit
from dnsserver.wire import records


class LookupRequest(Struct):
    """A DNS question to resolve, with the state collected while resolving it."""

    name: bytes
    """The query name in wire format, in lowercase."""
    type: int
    size_limit: SizeLimit
    serial: int
    """The serial number for SOA records."""
    client: str = ""
    """The EDNS client subnet address if the query has one, otherwise the client's IP address."""
    class_: int = records.CLASS_IN
    is_ready: bool = False
    """Whether the directory has already been found ready."""
    cname_chain: tuple[bytes, ...] = ()
    """The CNAME targets followed so far, in lowercase."""
    fetched: dict[Hashable, Any] = field(default_factory=dict)
    """Results of the deferred fetches made for this question."""


class LookupResult(Struct):
    """The result of a DNS lookup: fixed records, or a set that each response selects from."""

    answer: DnsAnswer
    stamp: CacheValidity | None = None
    """Shows whether the result is still valid. If None, the result must not be cached."""
    soa: bytes = b""
    """The encoded SOA record of a negative response, whose serial is the current time."""
    addresses: Records[bytes] | None = None
    targets: Records[Target] | None = None
    unresolved: tuple[bytes, ...] = ()
    """Hostnames outside the served zones, to be resolved through recursors if there are any."""
    cname_ttl_s: int | None = None
    """TTL for the records of CNAME targets. None keeps their original TTL.

    A record from a recursor keeps its own TTL if that is lower.
    """
    alternatives: Sequence[tuple[Records[bytes], int]] = ()
    """Sets of address records with weights. Each response draws from one of them."""
    client_group: ClientGroup | None = None
    """Set if the result is valid only for the clients in the same group."""
    followed: tuple[tuple[bytes, int], ...] = ()
    """The CNAME and SRV targets that were looked up in the served zones, with response codes."""
    has_no_instances: bool = False
    """Whether a service or query name has no instances, but exists because longer names do."""


class OutOfZone(Struct, frozen=True):
    """Marks a question that this server has no records for and must forward to a recursor."""


class FetchRequiredError(Exception):
    """The lookup cannot continue until `fetch` has been awaited. `key` identifies the data."""

    def __init__(self, key: Hashable, fetch: Callable[[], Awaitable[object]]) -> None:
        super().__init__()
        self.key, self.fetch = key, fetch


class UnavailableError(Exception):
    """The data for the name is temporarily unavailable. The response is SERVFAIL."""
