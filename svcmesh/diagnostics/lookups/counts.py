"""Counts lookups on the query path, without interpreting them.

This is the only code of the lookup statistics that runs while a client waits. `names.py` parses
the keys later.
"""

from collections.abc import Callable, Container
from enum import IntEnum
from typing import Final

from msgspec import Struct

from dnsserver.names import QueryName, ServiceName
from dnsserver.wire.records import NOERROR, NXDOMAIN

KEYS_MAX: Final = 8192
"""The most distinct keys that are kept between two calls of `LookupCounts.take`."""
UNCHECKED_KEYS_MAX: Final = 5120
"""Beyond this many keys, only names that exist are kept, so that a flood leaves room for them."""
UNCHECKED_FAILURES_MAX: Final = 256
"""The same limit for failed DNS queries, which are the usual flood."""
TARGET_CHARS_MAX: Final = 1024

SERVICE_PATHS: Final = ("/v1/health/service/", "/v1/catalog/service/")
CONNECT_PATHS: Final = ("/v1/health/connect/", "/v1/catalog/connect/")
QUERY_PATH: Final = "/v1/query/"
LOOKUP_PREFIXES: Final = (*SERVICE_PATHS, *CONNECT_PATHS, QUERY_PATH, "http")
"""The last one matches the absolute form of a request target, which is parsed later."""

UNCOUNTED: Final = "uncounted"
"""The query parameter that keeps an HTTP request out of the statistics."""
ROUTED: Final = "routed"
"""The query parameter with which an HTTP request follows routing policies."""
_PARAMETERS: Final = ("dc=", "datacenter=", "tag=", ROUTED, UNCOUNTED)


class Protocol(IntEnum):
    """How a client looked up a name. The values are stored and sent to servers."""

    DNS = 0
    HTTP = 1
    XDS = 2


_DNS, _HTTP = Protocol.DNS, Protocol.HTTP
"""Aliases for the query path, because looking up an enum member is slower."""

Key = tuple[Protocol, bytes | str | ServiceName | QueryName, str, int]
"""The protocol, what was looked up, the client's address, and the outcome as a DNS response code
or `NO_INSTANCES`.

What was looked up is a DNS name in wire format, an HTTP request target, or a parsed xDS name.
"""


class FloodFilter(Struct, frozen=True):
    """Selects the keys to keep during a flood: those of names that exist or have existed."""

    is_wanted: Callable[[Key], bool]
    service_suffixes: Container[bytes]
    """`service.DOMAIN` for each domain, in wire format."""
    known_services: Callable[[], Container[bytes]]
    """Returns the wanted services and tags as DNS labels. Checking them is much faster."""


class LookupCounts:
    """The number of lookups for each key since the last call of `take`."""

    def __init__(self, flood_filter: FloodFilter) -> None:
        self.is_enabled = False
        self._filter = flood_filter
        self._counts: dict[Key, int] = {}
        """The key with the latest outcome for a name and client comes last."""
        self._repeats: list[tuple[Key, dict[str, int]]] = []
        """The keys whose further lookups the DNS response cache counts by itself."""
        self._failures = 0
        """The number of keys for failed DNS queries."""
        self._known_services: Container[bytes] | None = None
        """Set once there are `UNCHECKED_FAILURES_MAX` such keys."""
        self._has_overflowed = False
        self._has_dropped_tag = False
        """Whether a lookup of a known service was dropped because its tag is unknown."""

    def count_dns(
        self, name: bytes, rcode: int, client: str, repeats: dict[str, int] | None
    ) -> None:
        """Count a DNS query. This is a `dnsserver.responder.responder.QueryObserver`."""
        if rcode == NXDOMAIN and (known := self._known_services) is not None:
            suffixes, end = self._filter.service_suffixes, 1 + name[0]
            if name[1:end] not in known:
                if name[end:] in suffixes:
                    return
                # An unknown tag. In the RFC 2782 form, the first label is not the tag.
                service_end = end + 1 + name[end]
                if name[service_end:] in suffixes and name[1:2] != b"_":
                    self._has_dropped_tag |= name[end + 1 : service_end] in known
                    return
        counts, key = self._counts, (_DNS, name, client, rcode)
        if count := counts.pop(key, 0):
            counts[key] = count + 1
        elif self._has_overflowed or not (self._add_failure(key) if rcode else self._add(key)):
            return
        if repeats is not None and len(self._repeats) < KEYS_MAX:
            repeats[client] = 0
            self._repeats.append((key, repeats))

    def count_http(self, target: str, client: str) -> None:
        """Count an HTTP GET request if its target may be a lookup."""
        if not target.startswith(LOOKUP_PREFIXES):
            return
        counts, key = self._counts, (_HTTP, target, client, NOERROR)
        if count := counts.get(key):
            counts[key] = count + 1
        elif "index=" in target or len(target) > TARGET_CHARS_MAX:
            self._add((_HTTP, _shorten(target), client, NOERROR))
        else:
            self._add(key)

    def count_xds(self, name: ServiceName | QueryName, rcode: int, client: str) -> None:
        """Count an xDS subscription. `rcode` is what DNS would respond in the same situation."""
        self._add((Protocol.XDS, name, client, rcode))

    def take(self) -> tuple[dict[Key, int], bool]:
        """Return and reset the counts, with a flag that is True if a relevant key was dropped."""
        counts, self._counts = self._counts, {}
        for key, repeats in self._repeats:
            counts[key] += repeats.pop(key[2], 0)
        self._repeats.clear()
        self._failures, self._known_services = 0, None
        has_dropped = self._has_overflowed or self._has_dropped_tag
        self._has_overflowed = self._has_dropped_tag = False
        return counts, has_dropped

    def _add_failure(self, key: Key) -> bool:
        """Count the first failed DNS query with this key. Return False if it was dropped."""
        is_checked = self._known_services is not None
        if (is_checked and not self._filter.is_wanted(key)) or not self._add(key):
            return False
        self._failures += 1
        if self._failures == UNCHECKED_FAILURES_MAX:
            self._known_services = self._filter.known_services()
        return True

    def _add(self, key: Key) -> bool:
        """Count one lookup. Return False if it was dropped."""
        counts = self._counts
        if key in counts:
            counts[key] = counts.pop(key) + 1
            return True
        size = len(counts)
        if not self.is_enabled or self._has_overflowed:
            return False
        if size >= UNCHECKED_KEYS_MAX and not (
            _is_answered_query(key) or self._filter.is_wanted(key)
        ):
            return False
        if size >= KEYS_MAX:
            self._has_overflowed = True
            return False
        counts[key] = 1
        return True


def _is_answered_query(key: Key) -> bool:
    """Return whether a key is for a DNS name of the form `NAME.query...` that exists.

    A query template answers any number of names, and parsing each would double its cost.
    """
    _, name, _, rcode = key
    return rcode == NOERROR and isinstance(name, bytes) and name.startswith(b"\5query", 1 + name[0])


def _shorten(target: str) -> str:
    """Reduce a request target to the parts that identify a lookup, and limit its length."""
    path, _, query = target.partition("?")
    kept = "&".join([part for part in query.split("&") if part.startswith(_PARAMETERS)])
    return f"{path[:TARGET_CHARS_MAX]}?{kept[:TARGET_CHARS_MAX]}"
