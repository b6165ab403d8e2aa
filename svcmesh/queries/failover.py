"""Runs a prepared query in other datacenters when no local instance matches.

| RPC | request | response (`remote_methods.py`) |
| --- | --- | --- |
| `query.execute` | [query, limit] | instances (`codec.py`) |
| `query.named` | [name, client, limit] | [query, datacenter, failovers, instances] |

Datacenters are tried in order of preference. If one is slow, the next is queried in parallel after
`HEDGE_DELAY_S`, and the first response with instances is used. Such responses are cached for
`CACHE_TTL_S`, so identical queries from many clients cause about one RPC per second.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from dnsserver.names import CONNECT
from svcmesh.catalog.records import QueryRecord
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.cluster.wan.rpc import Calls
from svcmesh.cluster.wan.topology import DcPlace
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.tasks import cancel_and_wait
from svcmesh.lib.loop.time_slicing import collect
from svcmesh.net.rpc import RpcError
from svcmesh.net.rpc.bodies import read_untrusted
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.queries.codec import pack_query, unpack_query_untrusted, unpack_rows_untrusted
from svcmesh.queries.definition import QueryError
from svcmesh.queries.execution import QueryNotFoundError

logger = logging.getLogger("agent.queries")

EXECUTE, NAMED = "query.execute", "query.named"

TIMEOUT_S: Final = 3.0
"""Timeout of an RPC to one datacenter."""
HEDGE_DELAY_S: Final = 0.3
"""How long to wait for a datacenter before also querying the next one."""
CACHE_TTL_S: Final = 1.0
"""How long a failover result is reused."""
CACHE_ENTRIES_MAX: Final = 256
"""Maximum number of cached and in-flight failover results."""
CACHED_ROWS_MAX: Final = 1000
"""Results with more instances than this are not cached."""
DATACENTER_ORDER_TTL_S: Final = 5.0
"""How long the list of datacenters, sorted by distance, is cached."""

NOT_FOUND: Final = "query-not-found"
REFUSED: Final = "refused"


class QueryResult(Struct, frozen=True):
    """The result of executing a prepared query."""

    query: QueryRecord
    """The query that was executed, rendered if it is a template."""
    datacenter: str
    """The datacenter that the instances are in."""
    rows: Sequence[ServiceRow]
    """The matching instances, in response order."""
    failovers: int = 0
    """The number of other datacenters that were queried."""

    @property
    def service(self) -> str:
        """The name of the queried service, without the prefix that marks a mesh query."""
        return self.query.service.removeprefix(CONNECT)


def has_failover(query: QueryRecord) -> bool:
    """Return whether the query is configured to fail over to other datacenters."""
    return query.nearest_n > 0 or bool(query.datacenters)


def candidates(query: QueryRecord, others: Sequence[str]) -> list[str]:
    """Return the datacenters to fail over to, in order of preference.

    `others` lists the known remote datacenters, nearest first.
    """
    chosen = list(others[: query.nearest_n])
    known = {name.lower(): name for name in others}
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


_CacheKey = tuple[QueryRecord, int, str | None]
"""The rendered query, the instance limit and the ACL token."""
_FailoverTask = asyncio.Task[QueryResult | None]


class QueryFailover:
    """Executes prepared queries in other datacenters, and caches failover results briefly."""

    def __init__(
        self,
        remote: Calls,
        places: Callable[[], Awaitable[Sequence[DcPlace]]],
    ) -> None:
        """`places` returns the known datacenters: the local one first, then by distance."""
        self._remote, self._all_places = remote, places
        self._loop = asyncio.get_running_loop()
        self._others: Sequence[str] = ()
        self._others_at = -DATACENTER_ORDER_TTL_S
        self._cache: BoundedDict[_CacheKey, tuple[float, _FailoverTask]] = BoundedDict(
            CACHE_ENTRIES_MAX
        )
        """Finished and in-flight failovers with their start times, oldest first."""

    async def execute(
        self, query: QueryRecord, *, limit: int, token: str | None = None
    ) -> QueryResult | None:
        """Run `query` in its failover datacenters, and return the first result with instances.

        Return an empty result if none has any, and None if no datacenter responds. The remote
        datacenter filters the result by `token`, or else by the current request's token.
        """
        token = token or TOKEN.get()
        key = (query, limit, token)
        started_at, task = self._cache.get(key, (0.0, None))
        if task is None or (task.done() and not self._is_reusable(task, started_at)):
            task = self._loop.create_task(self._query_candidates(query, limit, token))
            self._cache[key] = self._loop.time(), task
            task.add_done_callback(lambda task: self._on_done(key, task))
        # Other clients may share the task, so it must survive this client's cancellation.
        return await asyncio.shield(task)

    def _is_reusable(self, task: _FailoverTask, started_at: float) -> bool:
        """Return whether a finished task's result is recent, non-empty and small enough."""
        if task.cancelled() or self._loop.time() - started_at > CACHE_TTL_S:
            return False
        outcome = task.result()
        return outcome is not None and 0 < len(outcome.rows) <= CACHED_ROWS_MAX

    def _on_done(self, key: _CacheKey, task: _FailoverTask) -> None:
        if not task.cancelled() and self._is_reusable(task, self._loop.time()):
            self._loop.call_later(CACHE_TTL_S, self._evict, key, task)
        else:
            self._evict(key, task)

    def _evict(self, key: _CacheKey, task: _FailoverTask) -> None:
        if self._cache.get(key, (0.0, None))[1] is task:
            del self._cache[key]

    async def close(self) -> None:
        """Cancel all in-flight failovers."""
        await cancel_and_wait(task for _, task in self._cache.values())

    async def execute_named(self, datacenter: str, name: str, *, client: str) -> QueryResult:
        """Execute the query stored as `name` in `datacenter`, for the IP address `client`.

        Raises:
            QueryNotFoundError: The datacenter has no such query.
            QueryError: The datacenter cannot execute the query under this name.
            NoPathError, UnreachableError, RpcError, DecodeError: The RPC failed.
        """
        try:
            response = await self._remote.call(
                datacenter, NAMED, [name, client, 0], timeout_s=TIMEOUT_S
            )
        except RpcError as error:
            if error.code == NOT_FOUND:
                raise QueryNotFoundError from error
            if error.code == REFUSED:
                raise QueryError(error.text) from error
            raise
        response_type = tuple[Any, str, int, Any]
        packed, result_datacenter, failovers, rows = read_untrusted(
            response, response_type, "query-malformed"
        )
        query = unpack_query_untrusted(packed)
        return QueryResult(
            query, result_datacenter, await collect(unpack_rows_untrusted(rows)), failovers
        )

    async def _query_candidates(
        self, query: QueryRecord, limit: int, token: str | None
    ) -> QueryResult | None:
        """Query the failover datacenters in order, and return the first non-empty result.

        If all results are empty, return the last one. Return None if no datacenter responds.
        """
        TOKEN.set(token)
        waiting = candidates(query, await self._remote_datacenters())
        in_flight: dict[asyncio.Task[QueryResult | None], int] = {}
        empty_result: QueryResult | None = None
        count = 0
        try:
            while waiting or in_flight:
                if waiting:
                    count += 1
                    work = self._query_datacenter(waiting.pop(0), query, limit)
                    in_flight[self._loop.create_task(work)] = count
                done, _ = await asyncio.wait(
                    in_flight,
                    timeout=HEDGE_DELAY_S if waiting else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                for task in sorted(done, key=in_flight.__getitem__):
                    number, outcome = in_flight.pop(task), task.result()
                    if outcome is None:
                        continue
                    outcome = QueryResult(query, outcome.datacenter, outcome.rows, number)
                    if outcome.rows:
                        return outcome
                    empty_result = outcome
        finally:
            for task in in_flight:
                task.cancel()
        return (
            None if empty_result is None else QueryResult(query, empty_result.datacenter, (), count)
        )

    async def _query_datacenter(
        self, datacenter: str, query: QueryRecord, limit: int
    ) -> QueryResult | None:
        try:
            response = await self._remote.call(
                datacenter, EXECUTE, [pack_query(local_part(query)), limit], timeout_s=TIMEOUT_S
            )
            rows = await collect(unpack_rows_untrusted(response))
        except SvcmeshError as error:
            logger.warning("Failed querying for service in datacenter %s: %s", datacenter, error)
            return None
        return QueryResult(query, datacenter, rows)

    async def _remote_datacenters(self) -> Sequence[str]:
        """Return the names of the other datacenters, nearest first."""
        now = self._loop.time()
        if now - self._others_at > DATACENTER_ORDER_TTL_S:
            self._others = [place.name for place in (await self._all_places())[1:]]
            self._others_at = now
        return self._others
