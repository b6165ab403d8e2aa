"""Server-side handlers for the prepared query RPCs that `failover.py` sends."""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from msgspec.structs import replace

from svcmesh.catalog.records import QueryRecord
from svcmesh.cluster.wan.errors import UnreachableError
from svcmesh.errors import DecodeError
from svcmesh.lib.loop.time_slicing import collect
from svcmesh.net.rpc import Body, RpcError
from svcmesh.net.rpc.bodies import read_call_untrusted
from svcmesh.queries.codec import pack_query, pack_rows, unpack_query_untrusted
from svcmesh.queries.definition import QueryError
from svcmesh.queries.execution import QueryNotFoundError, QuerySource
from svcmesh.queries.failover import EXECUTE, NAMED, NOT_FOUND, REFUSED, UNAVAILABLE
from svcmesh.queries.prepared import PreparedQueries
from svcmesh.queries.result_cache import QueryUnavailableError

ROWS_MAX: Final = 8192
"""Maximum number of instances in one RPC response."""


class QueryMethods:
    """RPC handlers that execute prepared queries on behalf of other agents."""

    def __init__(
        self,
        queries: PreparedQueries,
        is_ready: Callable[[], bool],
        is_partial: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create the handlers for `queries`.

        Until `is_ready` reports a synced catalog, all RPCs fail, so that callers try another
        server. While `is_partial` reports an incomplete catalog, RPCs that find nothing fail.
        """
        self._queries, self._is_ready, self._is_partial = queries, is_ready, is_partial

    @property
    def methods(self) -> dict[str, Callable[[Body, float], Awaitable[Body]]]:
        """The handlers by RPC method name."""
        return {EXECUTE: self._handle_execute, NAMED: self._handle_named}

    async def _handle_execute(self, body: Body, _: float) -> Body:
        packed, limit = read_call_untrusted(body, tuple[Any, int], EXECUTE)
        # The caller could put any accessor ID in the query, so use only the RPC's token.
        query = replace(_query_untrusted(packed), token="")
        self._check_ready()
        outcome = await self._queries.execute_local(query, QuerySource(), limit=_bounded(limit))
        self._check_ready(is_empty=not outcome.rows)
        return await collect(pack_rows(outcome.rows))

    async def _handle_named(self, body: Body, _: float) -> Body:
        name, client, limit = read_call_untrusted(body, tuple[str, str, int], NAMED)
        self._check_ready()
        try:
            outcome = await self._queries.execute(
                name, QuerySource(address=client), limit=_bounded(limit)
            )
        except QueryNotFoundError as error:
            self._check_ready(is_empty=True)
            raise RpcError(NOT_FOUND, str(error)) from error
        except QueryError as error:
            raise RpcError(REFUSED, str(error)) from error
        except QueryUnavailableError as error:
            raise RpcError(UNAVAILABLE, str(error)) from error
        self._check_ready(is_empty=not outcome.rows)
        rows = await collect(pack_rows(outcome.rows))
        query = replace(outcome.query, token="")
        return [pack_query(query), outcome.datacenter, outcome.failovers, rows]

    def _check_ready(self, *, is_empty: bool = False) -> None:
        if not self._is_ready() or (is_empty and self._is_partial()):
            raise UnreachableError


def _query_untrusted(packed: Body) -> QueryRecord:
    try:
        return unpack_query_untrusted(packed)
    except DecodeError as error:
        raise RpcError(REFUSED, str(error)) from error


def _bounded(limit: int) -> int:
    return limit if 0 < limit <= ROWS_MAX else ROWS_MAX
