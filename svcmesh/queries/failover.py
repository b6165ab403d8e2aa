"""Runs a prepared query in other datacenters when no local instance matches.

`codec.py` declares the RPCs, and `remote_methods.py` handles them.

Datacenters are tried in order of preference. If one is slow, the next is queried in parallel, and
the first response with instances is used. Such responses are cached for `CACHE_TTL_S`, so identical
queries from many clients cause about one RPC per second. A result is empty only if every datacenter
has responded.

As in a routing policy, a datacenter is unreachable if it is lost or the request to it fails. It
is then still tried in its turn, but does not count toward `NearestN`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from math import inf
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import QueryRecord
from svcmesh.catalog.view.answers import is_usable_anywhere
from svcmesh.cluster.wan.calls.outages import PROBE_SERVICE, DatacenterOutages
from svcmesh.cluster.wan.calls.rpc import Calls
from svcmesh.cluster.wan.calls.stale_results import RESPONSE_S, SERVFAIL_AFTER_S, stale_after_s
from svcmesh.cluster.wan.distances import OtherDatacenters
from svcmesh.cluster.wan.errors import NoPathError
from svcmesh.cluster.wan.topology import DcPlace
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.tasks import detach
from svcmesh.lib.loop.time_slicing import collect
from svcmesh.net.rpc import ErrorCode, RpcError
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.queries.codec import (
    ExecuteNamedQuery,
    ExecuteQuery,
    pack_query,
    unpack_query_untrusted,
    unpack_rows_untrusted,
)
from svcmesh.queries.definition import QueryError
from svcmesh.queries.execution import QueryNotFoundError
from svcmesh.queries.result_cache import (
    RESULTS_MAX,
    QueryResult,
    QueryResultCache,
    QueryUnavailableError,
)

TIMEOUT_S: Final = 3.0
"""Timeout of an RPC to one datacenter, in addition to the time that the network needs."""
HEDGE_DELAY_S: Final = 0.3
"""How long to wait for a datacenter, beyond its round-trip time, before also querying the next."""
REMOTE_FAILOVER_S: Final = 2.0
"""The time allowed for a failover through several datacenters, if another agent performs it."""
FAILING_S: Final = 30.0
"""After a stale result, a query gets no `REMOTE_FAILOVER_S` for this long, or until it succeeds."""
STALE_AFTER_S_MAX: Final = SERVFAIL_AFTER_S - RESPONSE_S
"""The longest wait before a last result is served."""
CACHE_TTL_S: Final = 1.0
"""How long a failover result is reused."""
DATACENTER_ORDER_TTL_S: Final = 5.0
"""How long the list of datacenters, sorted by distance, is cached."""


class Requester(Struct, frozen=True):
    """The properties of a client that determine which cached results it may get."""

    token: str | None = None
    """The ACL token that the remote datacenter filters by. None: that of the current request."""
    permissions: Hashable = None
    """The token's `permissions_key`, so that a change of permissions invalidates its results."""
    stale_s_max: float = 0.0
    """The maximum age of a result that is served because a datacenter does not respond."""
    is_dns: bool = False
    """As in `QuerySource`."""


CURRENT_REQUEST: Final = Requester()


def has_failover(query: QueryRecord) -> bool:
    """Return whether the query is configured to fail over to other datacenters."""
    return query.nearest_n > 0 or bool(query.datacenters)


def candidates(
    query: QueryRecord, others: OtherDatacenters, is_unreachable: Callable[[str], bool]
) -> list[str]:
    """Return the datacenters to fail over to, in order of preference."""
    chosen = [*others.nearest(query.nearest_n, is_unreachable)]
    known = {name.lower(): name for name in others.names}
    for wanted in query.datacenters or ():
        name = known.get(wanted.lower())
        if name is not None and name not in chosen:
            chosen.append(name)
    return chosen


def local_part(query: QueryRecord) -> QueryRecord:
    """Return a copy of the query to send to another datacenter: no failover, `Near` or token.

    The token is sent with the RPC instead.
    """
    return replace(query, nearest_n=0, datacenters=None, near="", token="")


class QueryFailover:
    """Executes prepared queries in other datacenters, and caches the results."""

    def __init__(
        self,
        remote: Calls,
        places: Callable[[], Awaitable[Sequence[DcPlace]]],
        knows_datacenters: Callable[[], bool],
    ) -> None:
        """`places` returns the known datacenters: the local one first, then by distance.

        `knows_datacenters` returns False while that list may be incomplete.
        """
        self._remote, self.places, self.knows_datacenters = remote, places, knows_datacenters
        self._loop = asyncio.get_running_loop()
        self._others = OtherDatacenters()
        self._others_at: float | None = None
        """When `_others` was fetched. None if the list may be incomplete."""
        self._cache = QueryResultCache()
        probe = QueryRecord(id="", name="", claim=0, service=PROBE_SERVICE)
        self._outages = DatacenterOutages(
            remote, ExecuteQuery(pack_query(probe), 1), "prepared queries"
        )
        self._due_at: dict[Hashable, float] = {}
        """When each running failover is overdue, by cache key. Every response postpones that."""
        self._failing_until: BoundedDict[Hashable, float] = BoundedDict(RESULTS_MAX)
        """When `FAILING_S` ends, by the cache key of `execute_named`."""

    async def execute(
        self, query: QueryRecord, *, limit: int, requester: Requester = CURRENT_REQUEST
    ) -> QueryResult:
        """Run `query` in its failover datacenters, and return the first result with instances.

        If none has any, return an empty result. Its `failovers` is 0 if no such datacenter exists.

        Raises:
            QueryUnavailableError: No instance was found, not every datacenter has responded, and
                `requester` accepts no cached result.
        """
        token = requester.token or TOKEN.get()
        key = (query, limit, token, requester.permissions, requester.is_dns)
        began_at = self._loop.time()

        async def fetch() -> QueryResult:
            TOKEN.set(token)
            return await self._query_candidates(query, limit, key, is_dns=requester.is_dns)

        def overdue_at(last: QueryResult) -> float:
            direct_at = began_at + stale_after_s(self._remote.round_trip_s(last.datacenter))
            due_at = max(direct_at, self._due_at.get(key, direct_at))
            return min(due_at, began_at + STALE_AFTER_S_MAX)

        return await self._cache.get(
            key,
            fetch,
            fresh_s=CACHE_TTL_S,
            stale_s_max=requester.stale_s_max,
            overdue_at=overdue_at,
        )

    def current_candidates(self, query: QueryRecord, places: Sequence[DcPlace]) -> list[str]:
        """Return the `candidates` that `execute` would begin with, given the result of `places`."""
        return candidates(query, OtherDatacenters.of(places), self._outages.is_lost)

    async def close(self) -> None:
        """Cancel all in-flight failovers."""
        await self._cache.close()
        await self._outages.close()

    async def execute_named(
        self,
        datacenter: str,
        name: str,
        *,
        client: str,
        is_connect: bool = False,
        requester: Requester = CURRENT_REQUEST,
    ) -> QueryResult:
        """Execute the query stored as `name` in `datacenter`, for the IP address `client`.

        `is_connect` asks for mesh endpoints. A server may ignore that, so check the service of the
        result's query.

        Raises:
            NoPathError: The datacenter is unknown.
            QueryNotFoundError: The datacenter has no such query.
            QueryError: The datacenter cannot execute the query under this name.
            QueryUnavailableError: The datacenter or one that it fails over to does not respond, and
                `requester` accepts no cached result.
        """
        token = requester.token or TOKEN.get()
        request = ExecuteNamedQuery(
            name, client, limit=0, is_connect=is_connect, is_dns=requester.is_dns
        )
        key = (datacenter, request, token, requester.permissions)
        began_at = self._loop.time()

        async def fetch() -> QueryResult:
            TOKEN.set(token)
            try:
                found = await self._call_named(datacenter, request)
            except NoPathError:
                raise
            except SvcmeshError as error:
                raise _named_query_error(error) from error
            self._failing_until.pop(key, None)
            return found

        result = await self._cache.get(
            key,
            fetch,
            fresh_s=0.0,
            stale_s_max=requester.stale_s_max,
            overdue_at=lambda last: began_at + self._named_wait_s(datacenter, key, last),
        )
        if result.stale_s is not None:
            self._failing_until[key] = self._loop.time() + FAILING_S
        return result

    def _named_wait_s(self, datacenter: str, key: Hashable, last: QueryResult) -> float:
        """Return how long to wait for `datacenter` to execute the query that returned `last`."""
        path = dict.fromkeys([datacenter, last.datacenter])
        wait_s = stale_after_s(sum(map(self._remote.round_trip_s, path)))
        failover_count = last.query.nearest_n + len(last.query.datacenters or ())
        has_several = max(failover_count, last.failovers) > 1
        is_failing = self._loop.time() < self._failing_until.get(key, -inf)
        if has_several and not is_failing and not any(map(self._remote.is_silent, path)):
            wait_s = max(wait_s, REMOTE_FAILOVER_S + RESPONSE_S)
        return min(wait_s, STALE_AFTER_S_MAX)

    async def _call_named(self, datacenter: str, request: ExecuteNamedQuery) -> QueryResult:
        found = await self._remote.call(datacenter, request, timeout_s=TIMEOUT_S)
        query = unpack_query_untrusted(found.query)
        rows = await collect(unpack_rows_untrusted(found.rows))
        return QueryResult(query, found.datacenter, rows, found.failovers)

    async def _query_candidates(
        self, query: QueryRecord, limit: int, key: Hashable, *, is_dns: bool
    ) -> QueryResult:
        """Query the failover datacenters in order, and return the first non-empty result.

        If all results are empty, return the last one. `key` is the result's cache key.

        Raises:
            QueryUnavailableError: No instance was found, and not every datacenter has responded.
        """
        others = await self._remote_datacenters()
        problem = "" if self._others_at is not None else "the other datacenters are not known yet"
        in_flight: dict[asyncio.Task[QueryResult], tuple[int, str]] = {}
        asked: set[str] = set()
        failed: set[str] = set()
        latest: asyncio.Task[QueryResult] | None = None
        answered_by, hedge_after_s, hedge_at = "", 0.0, 0.0
        is_advancing = True

        def next_candidate() -> str | None:
            found = candidates(query, others, lambda dc: dc in failed or self._outages.is_lost(dc))
            return next((name for name in found if name not in asked), None)

        try:
            while (datacenter := next_candidate()) or in_flight:
                now = self._loop.time()
                # An earlier datacenter's failure must not shorten the wait for the latest one.
                if datacenter and (now >= hedge_at or latest not in in_flight):
                    asked.add(datacenter)
                    work = self._query_datacenter(datacenter, query, limit, is_dns=is_dns)
                    latest = self._loop.create_task(work)
                    in_flight[latest] = len(asked), datacenter
                    round_trip_s = self._remote.round_trip_s(datacenter)
                    hedge_after_s = HEDGE_DELAY_S + round_trip_s
                    # Waiting for a lost one would make the caller take its stale result.
                    is_lost = self._outages.is_lost(datacenter)
                    hedge_at = now if is_lost else now + hedge_after_s
                    if is_advancing and not is_lost:
                        self._due_at[key], is_advancing = now + stale_after_s(round_trip_s), False
                    continue
                # The timeout applies without a next candidate too, because silence can add one.
                timeout_s = hedge_at - now if now < hedge_at else hedge_after_s
                done, _ = await asyncio.wait(
                    in_flight, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED
                )
                for task in sorted(done, key=in_flight.__getitem__):
                    number, datacenter = in_flight.pop(task)
                    try:
                        outcome = task.result()
                    except SvcmeshError as error:
                        problem = f"datacenter {datacenter}: {error}"
                        failed.add(datacenter)
                        if isinstance(error, RpcError) and error.code == ErrorCode.DENIED:
                            # The permission for the last result has been revoked.
                            self._cache.discard_from(datacenter, key)
                        continue
                    if outcome.rows:
                        return replace(outcome, failovers=number)
                    answered_by, is_advancing = datacenter, True
                    self._cache.discard_from(datacenter, key)
        finally:
            self._due_at.pop(key, None)
            for task in in_flight:
                detach(task)
                task.cancel()
        if problem:
            raise QueryUnavailableError(f"prepared query failover failed: {problem}")
        return QueryResult(query, answered_by, (), len(asked))

    async def _query_datacenter(
        self, datacenter: str, query: QueryRecord, limit: int, *, is_dns: bool
    ) -> QueryResult:
        request = ExecuteQuery(pack_query(local_part(query)), limit)
        response = await self._outages.call(datacenter, request, timeout_s=TIMEOUT_S)
        self._outages.note_response(datacenter)
        rows = await collect(
            unpack_rows_untrusted(response), is_usable_anywhere if is_dns else None
        )
        return QueryResult(query, datacenter, rows)

    async def _remote_datacenters(self) -> OtherDatacenters:
        now = self._loop.time()
        if self._others_at is None or now - self._others_at > DATACENTER_ORDER_TTL_S:
            self._others = OtherDatacenters.of(await self.places())
            self._others_at = now if self.knows_datacenters() else None
        return self._others


def _named_query_error(error: SvcmeshError) -> SvcmeshError:
    """Convert the error of a `query.named` RPC to the one that `execute_named` raises."""
    if isinstance(error, RpcError) and error.code == ErrorCode.QUERY_NOT_FOUND:
        return QueryNotFoundError()
    if isinstance(error, RpcError) and error.code == ErrorCode.REFUSED:
        return QueryError(error.text)
    return QueryUnavailableError(error.text if isinstance(error, RpcError) else str(error))
