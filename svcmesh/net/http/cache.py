"""A cache of HTTP responses, each valid until the data that it was built from changes.

A response depends only on the path, the query string, gzip support and the client's ACL visibility.
Its data is identified by topics, whose index increases with every change.
"""

from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Any, Final, Protocol

from msgspec import Struct

from svcmesh.net.http.messages import Request, Response, split_query
from svcmesh.net.http.repeats import RepeatFilter

CACHE_BYTES_MAX: Final = 8 * 1024 * 1024
BODY_BYTES_MAX: Final = 512 * 1024
OVERHEAD_BYTES: Final = 1400

Topics = tuple[Hashable, ...]
QueryKey = tuple[str, bool] | tuple[str, bool, Hashable]
"""A cache key: the request target without `index`, `wait` and `token`, whether the client accepts
gzip, and its ACL visibility if results are filtered.
"""
_IGNORED_PARAMETERS: Final = ("index=", "wait=", "token=")
"""Query parameters that are not part of the cache key."""


class ChangeSource(Protocol):
    """The data that responses are built from, with change indexes and watches by topic."""

    @property
    def index(self) -> int:
        """The index of the latest change to any topic."""

    # Any: each source defines its own topic and watch types.
    def topic_index(self, topics: Any) -> int:  # noqa: ANN401
        """Return the index of the latest change to any of `topics`."""

    def watch(self, topics: Any, on_change: Callable[[], None]) -> Any:  # noqa: ANN401
        """Call `on_change` once, after the next change of any of `topics`."""

    def cancel_watch(self, watch: Any) -> None:  # noqa: ANN401
        """Cancel a watch. This has no effect if the watch has already fired."""


class CachedResponse(Struct):
    """A cached HTTP response and the topics that it depends on."""

    topics: Topics
    index: int
    """The index of `topics` when the response was built."""
    response: Response
    validated_index: int = -1
    """The source's overall index when the response was last confirmed to be current."""


class ResponseCache:
    """An LRU cache of HTTP responses by query, limited to `CACHE_BYTES_MAX`."""

    def __init__(self, source: ChangeSource) -> None:
        self.fast_hits = 0
        """The number of cache hits in `get_fast`."""
        self._source = source
        self._entries: OrderedDict[QueryKey, CachedResponse] = OrderedDict()
        self._size_bytes = 0
        self._repeats = RepeatFilter(CACHE_BYTES_MAX)

    def get(self, dependency: QueryKey) -> CachedResponse | None:
        """Return the cached response for a query, or None if it is missing or out of date."""
        entry = self._entries.get(dependency)
        if entry is None:
            return None
        index = self._source.index
        if entry.validated_index != index:
            if self._source.topic_index(entry.topics) != entry.index:
                self._drop(dependency)
                return None
            entry.validated_index = index
        self._entries.move_to_end(dependency)
        return entry

    def get_fast(self, key: QueryKey) -> Response | None:
        """Return the cached response for `key`, or None if it is missing or out of date.

        This is the hot path. Unlike `get`, it skips the LRU update while the source is unchanged.
        """
        entry = self._entries.get(key)
        if entry is None:
            return None
        if entry.validated_index != self._source.index and self.get(key) is None:
            return None
        self.fast_hits += 1
        return entry.response

    def put(self, key: QueryKey, entry: CachedResponse) -> None:
        """Cache a response, unless its body exceeds `BODY_BYTES_MAX`."""
        if len(entry.response.body) > BODY_BYTES_MAX:
            return
        if key in self._entries:
            self._drop(key)
        self._entries[key] = entry
        self._size_bytes += _size_of(key, entry)
        while self._size_bytes > CACHE_BYTES_MAX:
            self._drop(next(iter(self._entries)))

    def put_if_repeated(self, key: QueryKey, entry: CachedResponse) -> None:
        """Cache a response like `put`, but only if the same query was also made recently."""
        size_bytes = len(entry.response.body)
        if size_bytes <= BODY_BYTES_MAX and self._repeats.note(key, size_bytes + OVERHEAD_BYTES):
            self.put(key, entry)

    def _drop(self, key: QueryKey) -> None:
        entry = self._entries.pop(key, None)
        if entry is not None:
            self._size_bytes -= _size_of(key, entry)


def _size_of(key: QueryKey, entry: CachedResponse) -> int:
    # Each topic can hold a name from the request target.
    return len(entry.response.body) + len(key[0]) * (1 + len(entry.topics)) + OVERHEAD_BYTES


def query_key_of(request: Request) -> QueryKey:
    """Return the response cache key for a request."""
    target, mark, query = request.target.partition("?")
    if query:
        parameters = [one for one in split_query(query) if not one.startswith(_IGNORED_PARAMETERS)]
        target += mark + "&".join(parameters) if parameters else ""
    if request.visibility is None:
        return target, request.accepts_gzip
    return target, request.accepts_gzip, request.visibility
