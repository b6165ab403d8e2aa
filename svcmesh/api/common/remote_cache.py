"""Cache of responses from other datacenters, for `?cached` requests and for outages.

Only catalog responses are cached, never reads of the Raft state store, because a client must not
see a stale lock. Clients control the cache as in Consul: with `?cached` and the `Cache-Control`
directives `max-age`, `must-revalidate` and `stale-if-error`. A cached response has an `Age` header,
and a `Warning` header if it is served because the datacenter is unreachable.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Hashable
from http import HTTPStatus
from time import monotonic
from typing import Any, Final, NamedTuple

from msgspec import Struct

from svcmesh.acl.cache_key import permissions_key
from svcmesh.acl.resolver import AclUnavailableError, UnknownTokenError
from svcmesh.api.common.foreign_indexes import LOCAL_INDEX_HEADER
from svcmesh.api.common.parameters import cache_control, wait_options
from svcmesh.api.components import Call
from svcmesh.cluster.wan.calls.stale_results import stale_after_s
from svcmesh.cluster.wan.errors import NoPathError
from svcmesh.lib.loop.tasks import detach
from svcmesh.net.http.cache import query_key_of
from svcmesh.net.http.messages import ApiError, Response, without_token

FRESH_S: Final = 2.0
"""The maximum age of a cached response if the client does not send `max-age`."""
STALE_S: Final = 3 * 86_400.0
"""The maximum age during an outage if a `?cached` request sets no limit, as in Consul."""
BLOCK_S: Final = 2.0
"""How long a blocking query is held during an outage, to slow down its client's polling."""
CACHE_BYTES_MAX: Final = 16 * 1024 * 1024
ANSWER_BYTES_MAX: Final = 4 * 1024 * 1024
OVERHEAD_BYTES: Final = 2048
OVERDUE_MAX: Final = 256
"""The maximum number of requests that continue after their client got a stale response."""

STALE_WARNING: Final = '111 svcmesh "the datacenter cannot be reached"'
"""RFC 7234, 5.5.2."""

Fetch = Callable[[], Coroutine[Any, Any, Response]]


class Key(NamedTuple):
    """Identifies the requests that may share a cached response."""

    datacenter: str
    secret: str
    permissions: Hashable
    target: str
    """The path and query, without the token and the parameters of blocking queries."""
    accepts_gzip: bool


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
    if "must-revalidate" in directives:
        directives["max-age"] = 0.0
    is_cached = "cached" in call.params
    stale_s_max = 0.0 if "leader" in call.params else call.components.config.discovery_max_stale_s
    if is_cached:
        limits = [directives[name] for name in ("max-age", "stale-if-error") if name in directives]
        stale_s_max = max(stale_s_max, *(limits or [STALE_S]))
    return CachePolicy(is_cached, directives.get("max-age", FRESH_S), stale_s_max)


def stale_headers(age_s: float) -> dict[str, str]:
    """Return the headers of a response that is served because a datacenter is unreachable."""
    return {
        "X-Cache": "HIT",
        "Age": str(int(age_s)),
        "Warning": STALE_WARNING,
        "X-Consul-KnownLeader": "false",
        "X-Consul-LastContact": str(int(age_s) * 1000),
        "X-Consul-Effective-Consistency": "stale",
    }


class RemoteResponseCache:
    """A size-bounded LRU cache of catalog responses from other datacenters."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Key, tuple[float, Response]] = OrderedDict()
        """Each response, with the monotonic time at which it was current."""
        self._bytes = 0
        self._overdue: dict[Key, asyncio.Task[Response]] = {}
        """Requests that continue in the background after their client got a stale response."""

    async def read(self, call: Call, datacenter: str, secret: str, fetch: Fetch) -> Response:
        """Return a cached response that the request accepts, or else the result of `fetch`.

        `fetch` sends the request to `datacenter` with the ACL token `secret`.

        Raises:
            ApiError: The request is invalid, or `fetch` failed and no cached response is accepted.
        """
        policy = cache_policy(call)
        is_used = policy.is_cached or policy.stale_s_max > 0
        key = await _key_of(call, datacenter, secret) if is_used else None
        if key is None:
            return await fetch()
        index, wait_s = wait_options(call)
        if index:
            return await self._read_blocking(key, policy, fetch, index, wait_s)
        if not policy.is_cached:
            return await self._refresh(key, policy, fetch)
        if (fresh := self._fresh(key, policy)) is not None:
            return fresh
        # A client agent learns the round-trip time only after it has first asked for it.
        timeout_s = stale_after_s(call.components.remote.round_trip_s(datacenter))
        if self._stale(key, policy) is None:
            return await self._refresh(key, policy, fetch)
        return await self._refresh_within(key, policy, fetch, timeout_s)

    async def _read_blocking(
        self, key: Key, policy: CachePolicy, fetch: Fetch, index: int, wait_s: float
    ) -> Response:
        if not policy.is_cached:
            return await fetch()
        response = await self._refresh(key, policy, fetch, is_blocking=True)
        if "Warning" in response.headers and not _is_newer(response, index):
            await asyncio.sleep(min(wait_s, BLOCK_S))
        return response

    async def _refresh_within(
        self, key: Key, policy: CachePolicy, fetch: Fetch, timeout_s: float
    ) -> Response:
        """Like `_refresh`, but return the stale response if `fetch` takes more than `timeout_s`."""
        if key in self._overdue and (stale := self._stale(key, policy)) is not None:
            return stale
        task = asyncio.create_task(self._refresh(key, policy, fetch))
        detach(task)
        try:
            await asyncio.wait([task], timeout=timeout_s)
            if task.done() or (stale := self._stale(key, policy)) is None:
                return await task
            if key not in self._overdue and len(self._overdue) < OVERDUE_MAX:
                # On a slow link, only this request can bring the entry up to date.
                self._overdue[key] = task
                task.add_done_callback(lambda _: self._overdue.pop(key))
            return stale
        finally:
            if self._overdue.get(key) is not task:
                task.cancel()

    async def _refresh(
        self, key: Key, policy: CachePolicy, fetch: Fetch, *, is_blocking: bool = False
    ) -> Response:
        """Fetch and cache a response. On failure, return the stale one if `policy` allows it."""
        requested_at = monotonic()
        try:
            response = await fetch()
        except ApiError as error:
            if isinstance(error.__cause__, NoPathError):
                self._drop(key)
            elif error.http_status >= 500 and (stale := self._stale(key, policy)) is not None:
                return stale
            raise
        if response.status >= 500:
            return self._stale(key, policy) or response
        if (
            response.status == HTTPStatus.FORBIDDEN
            and str(UnknownTokenError()).encode() in response.body
        ):
            self._drop_token(key.datacenter, key.secret)
        # The remote server's cache headers do not describe this cache.
        response.headers.pop("Age", None)
        self._store(key, response, monotonic() if is_blocking else requested_at)
        if policy.is_cached:
            response.headers["X-Cache"] = "MISS"
        return response

    def _store(self, key: Key, response: Response, current_at: float) -> None:
        """Replace the cached response. If the new one is an error or too large, only drop the old.

        Responses can arrive out of order, so one never replaces an entry that is more recent.
        """
        if current_at < self._entries.get(key, (current_at, None))[0]:
            return
        self._drop(key)
        if response.status == HTTPStatus.OK and len(response.body) <= ANSWER_BYTES_MAX:
            self._entries[key] = (current_at, _without_alias(response))
            self._bytes += _size(key, response)
            while self._bytes > CACHE_BYTES_MAX:
                self._drop(next(iter(self._entries)))

    def _fresh(self, key: Key, policy: CachePolicy) -> Response | None:
        if (found := self._younger_than(key, policy.age_s_max)) is None:
            return None
        age_s, response = found
        return _with_headers(response, {"X-Cache": "HIT", "Age": str(int(age_s))})

    def _stale(self, key: Key, policy: CachePolicy) -> Response | None:
        if (found := self._younger_than(key, policy.stale_s_max)) is None:
            return None
        age_s, response = found
        return _with_headers(response, stale_headers(age_s))

    def _younger_than(self, key: Key, age_s_max: float) -> tuple[float, Response] | None:
        """Return the cached response's age and the response, unless it is too old."""
        current_at, cached = self._entries.get(key, (0.0, None))
        age_s = monotonic() - current_at
        if cached is None or age_s >= age_s_max:
            return None
        self._entries.move_to_end(key)
        return age_s, cached

    def _drop(self, key: Key) -> None:
        _, cached = self._entries.pop(key, (0.0, None))
        if cached is not None:
            self._bytes -= _size(key, cached)

    def _drop_token(self, datacenter: str, secret: str) -> None:
        for key in [*self._entries]:
            if (key.datacenter, key.secret) == (datacenter, secret):
                self._drop(key)


async def _key_of(call: Call, datacenter: str, secret: str) -> Key | None:
    """Return the request's cache key, or None if the request must bypass the cache."""
    permissions = None
    if (resolver := call.components.acl_resolver) is not None:
        try:
            permissions = permissions_key((await resolver.find(secret)).authorizer)
        except UnknownTokenError, AclUnavailableError:
            # The token may be revoked or local to that datacenter.
            return None
    target = without_token(query_key_of(call.request)[0])
    return Key(datacenter.lower(), secret, permissions, target, call.request.accepts_gzip)


def _with_headers(response: Response, headers: dict[str, str]) -> Response:
    return Response(response.body, {**response.headers, **headers}, response.status)


def _without_alias(response: Response) -> Response:
    """Return a copy with the server's own index, instead of one that is meant for one client."""
    shared = _with_headers(response, {})
    if (index := shared.headers.pop(LOCAL_INDEX_HEADER, None)) is not None:
        shared.headers["X-Consul-Index"] = index
    return shared


def _is_newer(response: Response, index: int) -> bool:
    try:
        return int(response.headers.get("X-Consul-Index", "")) > index
    except ValueError:
        return False


def _size(key: Key, response: Response) -> int:
    return len(key.target) + len(key.secret) + len(response.body) + OVERHEAD_BYTES
