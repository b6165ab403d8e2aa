"""Cache of responses from other datacenters, for `?cached` requests and for outages.

Only catalog responses are cached, never reads of the Raft state store, because a client must not
see a stale lock. Clients control the cache as in Consul: with `?cached` and the `Cache-Control`
directives `max-age`, `must-revalidate` and `stale-if-error`. A cached response has an `Age` header,
and a `Warning` header if it is served because the datacenter is unreachable.
"""

from collections import OrderedDict
from collections.abc import Hashable
from http import HTTPStatus
from time import monotonic
from typing import Final

from msgspec import Struct

from svcmesh.api.common.parameters import cache_control
from svcmesh.api.components import Call
from svcmesh.net.http.messages import Response

FRESH_S: Final = 2.0
"""The maximum age of a cached response if the client does not send `max-age`."""
CACHE_BYTES_MAX: Final = 8 * 1024 * 1024
ANSWER_BYTES_MAX: Final = 1024 * 1024
OVERHEAD_BYTES: Final = 2048

STALE_WARNING: Final = '111 svcmesh "the datacenter cannot be reached"'
"""RFC 7234, 5.5.2."""

Key = tuple[str, str, bool, Hashable]
"""Datacenter, request target, whether the client accepts gzip, and its token and read access."""


class CachePolicy(Struct, frozen=True):
    """Which cached responses a client accepts."""

    is_cached: bool
    """Whether the client accepts a cached response while the datacenter is reachable."""
    age_s_max: float
    stale_s_max: float
    """The maximum age while the datacenter is unreachable. 0 disables stale responses."""


def cache_policy(call: Call) -> CachePolicy:
    """Return the cache policy from the request and the `discovery_max_stale` setting.

    Raises:
        ApiError: 400 if the `Cache-Control` header is invalid.
    """
    if "consistent" in call.params:
        return CachePolicy(is_cached=False, age_s_max=0.0, stale_s_max=0.0)
    directives = cache_control(call)
    is_cached = "cached" in call.params
    age_s_max = directives.get("max-age", FRESH_S)
    if "must-revalidate" in directives:
        age_s_max = 0.0
    stale_s_max = call.components.config.discovery_max_stale_s
    if is_cached:
        stale_s_max = max(stale_s_max, directives.get("stale-if-error", 0.0))
    return CachePolicy(is_cached, age_s_max, stale_s_max)


class RemoteResponseCache:
    """A size-bounded LRU cache of catalog responses from other datacenters."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Key, tuple[float, Response]] = OrderedDict()
        """Each response, with the monotonic time at which it was requested."""
        self._bytes = 0

    def fresh(self, key: Key, policy: CachePolicy) -> Response | None:
        """Return a cached response that `policy` accepts without a remote call, or None."""
        if not policy.is_cached:
            return None
        return self._answer(key, policy.age_s_max)

    def stale(self, key: Key, policy: CachePolicy) -> Response | None:
        """Return a cached response marked as stale for use in an outage, if `policy` allows it."""
        response = self._answer(key, policy.stale_s_max) if policy.stale_s_max > 0 else None
        if response is not None:
            headers = response.headers
            headers["Warning"] = STALE_WARNING
            headers["X-Consul-KnownLeader"] = "false"
            headers["X-Consul-LastContact"] = str(int(headers["Age"]) * 1000)
            headers["X-Consul-Effective-Consistency"] = "stale"
        return response

    def clock(self) -> float:
        """Return the monotonic time. Read it before sending a request, and pass it to `keep`."""
        return monotonic()

    def keep(
        self, key: Key, response: Response, policy: CachePolicy, *, requested_at: float
    ) -> Response:
        """Cache a successful response if it fits, and return it with its cache headers set.

        Responses can arrive out of order, so one never replaces an entry that was requested later.
        """
        is_latest = requested_at >= self._entries.get(key, (requested_at, None))[0]
        if response.status == HTTPStatus.OK and _size(response) <= ANSWER_BYTES_MAX and is_latest:
            self._drop(key)
            self._entries[key] = (requested_at, _copy(response))
            self._bytes += _size(response)
            while self._bytes > CACHE_BYTES_MAX:
                self._drop(next(iter(self._entries)))
        # The remote server's cache headers do not describe this cache.
        response.headers.pop("Age", None)
        if policy.is_cached:
            response.headers["X-Cache"] = "MISS"
        return response

    def _answer(self, key: Key, age_s_max: float) -> Response | None:
        requested_at, cached = self._entries.get(key, (0.0, None))
        if cached is None:
            return None
        age_s = monotonic() - requested_at
        if age_s > age_s_max:
            return None
        self._entries.move_to_end(key)
        response = _copy(cached)
        response.headers["X-Cache"] = "HIT"
        response.headers["Age"] = str(int(age_s))
        return response

    def _drop(self, key: Key) -> None:
        _, cached = self._entries.pop(key, (0.0, None))
        if cached is not None:
            self._bytes -= _size(cached)


def _copy(response: Response) -> Response:
    return Response(response.body, {**response.headers}, response.status)


def _size(response: Response) -> int:
    return len(response.body) + OVERHEAD_BYTES
