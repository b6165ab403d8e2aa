"""Cache of DNS lookups in other datacenters, fetched on demand and kept up to date.

A name that has instances is *watched* from its first query: a blocking query waits for changes in
the remote datacenter, so responses come from memory and lag only by the network delay. The watch
stops when the name is no longer queried. Names without instances, and names beyond the watch limit,
are cached for `FRESH_S` instead.

If the remote datacenter is unreachable, watched names are served stale for up to
`dns_config.max_stale`.
"""

import asyncio
import logging
from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping
from random import Random
from typing import Any, Final, NamedTuple

from msgspec import Struct

from dnsserver.directory import PendingLookup, RemoteLookupFailure, RemoteNode
from dnsserver.instances import CacheValidity
from dnsserver.pool import ServicePool
from svcmesh.cluster.wan.errors import NoPathError, UnreachableError
from svcmesh.cluster.wan.rpc import Calls
from svcmesh.dns.remote_codec import NODE, SERVICE, unpack_node_untrusted, unpack_service_untrusted
from svcmesh.errors import DecodeError
from svcmesh.lib.loop.tasks import SharedTasks, cancel_and_wait
from svcmesh.net.rpc import RpcError
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN

logger = logging.getLogger("dns.wan")

FETCH_S: Final = 3.0
"""Timeout for fetching a name that is not cached."""
FRESH_S: Final = 2.0
"""How long the result for an unwatched name is cached."""
FAILURE_TTL_S: Final = 1.0
"""How long a failed lookup is cached."""
WATCH_WAIT_S: Final = 30.0
"""Wait time of one blocking query. A name that is not queried for twice this long is dropped."""
RETRY_S: Final = 2.0
"""Retry interval while a remote datacenter is unreachable."""

WATCHED_MAX: Final = 64
CACHED_MAX: Final = 1024
INSTANCES_MAX: Final = 65_536
"""Maximum total instances across all cached names."""
FETCHING_MAX: Final = 256
"""Maximum concurrent fetches per datacenter. Lookups of further names fail."""
UNREACHABLE_MAX: Final = 64
"""Maximum number of datacenters that are remembered as unreachable."""
WAITING_MAX: Final = 2048
"""Maximum queries waiting for one datacenter."""

FAILURES: Final = (NoPathError, UnreachableError, RpcError, DecodeError)


class _Name(NamedTuple):
    """The cache key of a remote lookup. The datacenter, name and tag are lowercase."""

    datacenter: str
    method: str
    name: str
    tag: str | None
    token: str = ""
    """The ACL token for the lookup. Empty means the agent's default token."""


RemoteResult = ServicePool | RemoteNode


class _Entry(Struct):
    result: RemoteResult | RemoteLookupFailure
    version: str
    expires_at: float
    """Ignored while the name is watched and its datacenter is reachable."""
    queried_at: float
    watch_task: "asyncio.Task[None] | None" = None
    failed_at: float | None = None

    @property
    def instances(self) -> int:
        return len(self.result) if isinstance(self.result, ServicePool) else 1

    def is_valid(self, now: float) -> bool:
        if self.watch_task is not None and self.failed_at is None:
            return True
        return now < self.expires_at


class RemoteNames:
    """Resolves and caches services and nodes in other datacenters for the DNS server."""

    def __init__(
        self,
        remote: Calls,
        *,
        only_passing: bool,
        max_stale_s: float,
        rng: Random,
        prefers_wan: bool = False,
        token: Callable[[], str] | None = None,
    ) -> None:
        """Create an empty cache.

        `only_passing` excludes instances with a warning, `rng` shuffles instances, and
        `prefers_wan` requests WAN addresses. `token` returns the ACL token for remote requests, and
        is None if ACLs are disabled.
        """
        self._remote, self._rng = remote, rng
        self._only_passing, self._max_stale_s = only_passing, max_stale_s
        self._prefers_wan, self._token = prefers_wan, token
        self._loop = asyncio.get_running_loop()
        self._cache: OrderedDict[_Name, _Entry] = OrderedDict()
        """In least recently used order."""
        self._instances = 0
        self._fetching = SharedTasks[_Name, RemoteResult | RemoteLookupFailure]()
        self._waiting: Counter[str] = Counter()
        """Number of waiting queries per datacenter."""
        self._unreachable: set[str] = set()
        """Datacenters whose most recent request failed."""
        self._counters: Counter[str] = Counter()

    def reconfigure(self, *, only_passing: bool, max_stale_s: float) -> None:
        """Apply new settings, clearing the cache if `only_passing` changed."""
        if only_passing != self._only_passing:
            self.clear()
        self._only_passing, self._max_stale_s = only_passing, max_stale_s

    def clear(self) -> None:
        """Clear the cache and stop all watches, for example after an ACL change."""
        for name in list(self._cache):
            self._drop(name)

    def counters(self) -> Mapping[str, int]:
        """Return the fetch counters and the numbers of cached, watched and stale names."""
        followed = sum(entry.watch_task is not None for entry in self._cache.values())
        stale = sum(entry.failed_at is not None for entry in self._cache.values())
        return {**self._counters, "kept": len(self._cache), "followed": followed, "stale": stale}

    async def close(self) -> None:
        """Cancel all fetches and watches."""
        following = [
            cached.watch_task for cached in self._cache.values() if cached.watch_task is not None
        ]
        await cancel_and_wait([*self._fetching.values(), *following])

    # -- for DNS --------------------------------------------------------------------------------

    def service(
        self, datacenter: str, name: str, tag: str | None, token: str = ""
    ) -> ServicePool | RemoteLookupFailure | PendingLookup[ServicePool]:
        """Return the healthy instances of a service in another datacenter, from the cache.

        If the result is not cached, return a `PendingLookup` that fetches it. A recent failure is
        returned as a `RemoteLookupFailure`. `token` overrides the ACL token that DNS lookups use.
        """
        tag = None if tag is None else tag.lower()
        key = _Name(datacenter.lower(), SERVICE, name.lower(), tag, token)
        found: ServicePool | RemoteLookupFailure | PendingLookup[ServicePool] = self._find(key)
        return found

    def node(
        self, datacenter: str, name: str
    ) -> RemoteNode | RemoteLookupFailure | PendingLookup[RemoteNode]:
        """Look up a node in another datacenter, regardless of its health."""
        key = _Name(datacenter.lower(), NODE, name.lower(), None)
        found: RemoteNode | RemoteLookupFailure | PendingLookup[RemoteNode] = self._find(key)
        return found

    def _find(self, key: _Name) -> Any:  # noqa: ANN401 -- the type depends on `key.method`
        entry, now = self._cache.get(key), self._loop.time()
        if entry is None:
            return PendingLookup(lambda: self._fetch(key))
        entry.queried_at = now
        self._cache.move_to_end(key)
        if not entry.is_valid(now):
            return PendingLookup(lambda: self._fetch(key))
        if entry.failed_at is not None:
            self._counters["answered_stale"] += 1
        return entry.result

    # -- fetching -------------------------------------------------------------------------------

    async def _fetch(self, key: _Name) -> RemoteResult | RemoteLookupFailure:
        datacenter = key.datacenter
        in_flight = sum(name.datacenter == datacenter for name in self._fetching)
        is_full = key not in self._fetching and in_flight >= FETCHING_MAX
        if self._waiting[datacenter] >= WAITING_MAX or is_full:
            self._counters["refused"] += 1
            return RemoteLookupFailure.UNREACHABLE
        self._waiting[datacenter] += 1
        try:
            return await asyncio.shield(
                self._fetching.get_or_start(key, lambda: self._fetch_and_cache(key))
            )
        finally:
            self._waiting[datacenter] -= 1
            if not self._waiting[datacenter]:
                del self._waiting[datacenter]

    async def _fetch_and_cache(self, key: _Name) -> RemoteResult | RemoteLookupFailure:
        self._counters["fetched"] += 1
        now = self._loop.time()
        try:
            version, result = await self._request(key, "", 0.0, timeout_s=FETCH_S)
        except FAILURES as error:
            self._record_failure(key, error)
            failure = (
                RemoteLookupFailure.UNKNOWN
                if isinstance(error, NoPathError)
                else RemoteLookupFailure.UNREACHABLE
            )
            self._store(key, _Entry(failure, "", now + FAILURE_TTL_S, now))
            return failure
        self._record_success(key)
        entry = _Entry(result, version, self._loop.time() + FRESH_S, now)
        self._store(key, entry)
        watched = sum(cached.watch_task is not None for cached in self._cache.values())
        if _has_any(result) and watched < WATCHED_MAX:
            entry.watch_task = self._loop.create_task(self._watch(key, entry))
        else:
            self._loop.call_later(FRESH_S, self._expire, key, entry)
        return result

    async def _request(
        self, key: _Name, version: str, wait_s: float, *, timeout_s: float
    ) -> tuple[str, RemoteResult]:
        if self._token is not None:
            TOKEN.set(key.token or self._token() or ANONYMOUS)
        body = [key.name, key.tag, version, wait_s]
        answer = await self._remote.call(
            key.datacenter,
            key.method,
            # Send the flag only if it is set, because 0.1.0 servers do not accept it.
            [*body, True] if self._prefers_wan else body,
            timeout_s=timeout_s,
            waits_s=wait_s,
        )
        if key.method == NODE:
            version, node = unpack_node_untrusted(answer)
            return version, RemoteNode(node, CacheValidity())
        version, instances = unpack_service_untrusted(answer)
        answers = [
            instance.answer
            for instance in instances
            if instance.is_passing or not self._only_passing
        ]
        pool = ServicePool.of(answers, self._rng)
        # Bypass the response cache, so that each query marks the name as still in use.
        pool.is_complete = False
        return version, pool

    # -- watching  ------------------------------------------------------------------------------

    async def _watch(self, key: _Name, entry: _Entry) -> None:
        """Keep a cached name up to date until it is unused, empty or unreachable for too long."""
        while True:
            wait_s = WATCH_WAIT_S if entry.failed_at is None else 0.0
            try:
                version, result = await self._request(
                    key, entry.version, wait_s, timeout_s=wait_s + FETCH_S
                )
            except FAILURES as error:
                now = self._loop.time()
                self._record_failure(key, error)
                if entry.failed_at is None:
                    entry.failed_at = now
                    entry.expires_at = now + self._max_stale_s
                if now >= entry.expires_at or isinstance(error, NoPathError):
                    break
                await asyncio.sleep(RETRY_S)
                continue
            self._record_success(key)
            entry.failed_at = None
            self._update(entry, version, result)
            is_idle = self._loop.time() - entry.queried_at > WATCH_WAIT_S * 2
            if is_idle or not _has_any(result):
                break
        entry.watch_task = None
        if self._cache.get(key) is entry:
            self._drop(key)

    def _update(self, entry: _Entry, version: str, result: RemoteResult) -> None:
        if version == entry.version:
            return
        self._counters["changes"] += 1
        self._instances -= entry.instances
        entry.version, entry.result = version, result
        self._instances += entry.instances

    # -- caching --------------------------------------------------------------------------------

    def _store(self, key: _Name, entry: _Entry) -> None:
        self._drop(key)
        self._cache[key] = entry
        self._instances += entry.instances
        while len(self._cache) > CACHED_MAX or (
            self._instances > INSTANCES_MAX and len(self._cache) > 1
        ):
            self._drop(next(iter(self._cache)))

    def _drop(self, key: _Name) -> None:
        entry = self._cache.pop(key, None)
        if entry is None:
            return
        self._instances -= entry.instances
        if entry.watch_task is not None:
            entry.watch_task.cancel()

    def _expire(self, key: _Name, entry: _Entry) -> None:
        if self._cache.get(key) is entry:
            self._drop(key)

    def _record_failure(self, key: _Name, error: Exception) -> None:
        self._counters["failed"] += 1
        is_known = not isinstance(error, NoPathError)
        if (
            is_known
            and key.datacenter not in self._unreachable
            and len(self._unreachable) < UNREACHABLE_MAX
        ):
            self._unreachable.add(key.datacenter)
            logger.warning("datacenter %s is not responding to lookups: %s", key.datacenter, error)

    def _record_success(self, key: _Name) -> None:
        if key.datacenter in self._unreachable:
            self._unreachable.discard(key.datacenter)
            logger.info("datacenter %s is responding to lookups again", key.datacenter)


def _has_any(result: RemoteResult) -> bool:
    return result.node is not None if isinstance(result, RemoteNode) else len(result) > 0
