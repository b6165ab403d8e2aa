"""Which other data centers a prepared query is executed in when it selects nobody here.

| call | body | answer (`remote_methods.py`) |
| --- | --- | --- |
| `query.execute` | [query, limit] | instances (`codec.py`) |
| `query.named` | [name, client, limit] | [query, data center, failovers, instances] |

Data centers are asked in the order of preference. One that is silent does not hold the others up:
after a moment the next one is asked as well, and who names instances first is taken. An answer is
good for a moment: as many clients may ask as there are, the link carries a call a second.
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
from svcmesh.lib.loop.tasks import end_all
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
"""For one data center to answer."""
PATIENCE_S: Final = 0.3
"""After which the next one is asked as well."""
KEEP_S: Final = 1.0
"""How long an answer is given again."""
KEPT_MAX: Final = 256
"""Answers that are kept or under way."""
KEPT_ROWS_MAX: Final = 1000
"""An answer with more instances is not given again."""
PLACES_S: Final = 5.0
"""How long the order of data centers is taken for granted."""

NOT_FOUND: Final = "query-not-found"
REFUSED: Final = "refused"


class QueryResult(Struct, frozen=True):
    """What executing a query has found."""

    query: QueryRecord
    """As it was executed: a template is rendered."""
    datacenter: str
    """Where the instances are."""
    rows: Sequence[ServiceRow]
    """Instances, in the order of the answer."""
    failovers: int = 0
    """How many other data centers were asked."""

    @property
    def service(self) -> str:
        """The service whose instances they are, or are called in place of."""
        return self.query.service.removeprefix(CONNECT)


def has_failover(query: QueryRecord) -> bool:
    """Whether other data centers may be asked."""
    return query.nearest_n > 0 or bool(query.datacenters)


def candidates(query: QueryRecord, others: Sequence[str]) -> list[str]:
    """The data centers to ask, in order. `others` are those that are known, the nearest first."""
    chosen = list(others[: query.nearest_n])
    known = {name.lower(): name for name in others}
    for wanted in query.datacenters or ():
        name = known.get(wanted.lower())
        if name is not None and name not in chosen:
            chosen.append(name)
    return chosen


def local_part(query: QueryRecord) -> QueryRecord:
    """What another data center is to execute: it asks nobody else, and the call has the token."""
    return replace(query, nearest_n=0, datacenters=None, near="", token="")


_Question = tuple[QueryRecord, int, str | None]
"""A rendered query, how many instances are wanted, and for whose token."""
_Asking = asyncio.Task[QueryResult | None]


class QueryFailover:
    """The way to the queries and instances of other data centers."""

    def __init__(
        self,
        remote: Calls,
        places: Callable[[], Awaitable[Sequence[DcPlace]]],
    ) -> None:
        """`places` gives the data centers that are known, our own first, then by distance."""
        self._remote, self._all_places = remote, places
        self._loop = asyncio.get_running_loop()
        self._others: Sequence[str] = ()
        self._others_at = -PLACES_S
        self._kept: BoundedDict[_Question, tuple[float, _Asking]] = BoundedDict(KEPT_MAX)
        """Answers and those under way, with when they were asked for; the oldest first."""

    async def execute(
        self, query: QueryRecord, *, limit: int, token: str | None = None
    ) -> QueryResult | None:
        """Ask as the query's failover says; None: there is nobody to ask, or nobody answers.

        The answer has what `token` may see there, or else that of whoever asks.
        """
        token = token or TOKEN.get()
        key = (query, limit, token)
        asked_at, task = self._kept.get(key, (0.0, None))
        if task is None or (task.done() and not self._is_good(task, asked_at)):
            task = self._loop.create_task(self._ask_all(query, limit, token))
            self._kept[key] = self._loop.time(), task
            task.add_done_callback(lambda task: self._note_answer(key, task))
        # The others still want it when this client hangs up.
        return await asyncio.shield(task)

    def _is_good(self, task: _Asking, asked_at: float) -> bool:
        """Whether what was answered may be given again: instances, for a moment."""
        if task.cancelled() or self._loop.time() - asked_at > KEEP_S:
            return False
        outcome = task.result()
        return outcome is not None and 0 < len(outcome.rows) <= KEPT_ROWS_MAX

    def _note_answer(self, key: _Question, task: _Asking) -> None:
        if not task.cancelled() and self._is_good(task, self._loop.time()):
            self._loop.call_later(KEEP_S, self._forget, key, task)
        else:
            self._forget(key, task)

    def _forget(self, key: _Question, task: _Asking) -> None:
        if self._kept.get(key, (0.0, None))[1] is task:
            del self._kept[key]

    async def close(self) -> None:
        """Give up what is under way."""
        await end_all(task for _, task in self._kept.values())

    async def execute_named(self, datacenter: str, name: str, *, client: str) -> QueryResult:
        """Execute a query of another data center, for a client at this address.

        Raises:
            QueryNotFoundError: It has none of this name.
            QueryError: It cannot be executed under this name.
            NoPathError, UnreachableError, RpcError, DecodeError: It cannot be asked.
        """
        try:
            answer = await self._remote.call(
                datacenter, NAMED, [name, client, 0], timeout_s=TIMEOUT_S
            )
        except RpcError as error:
            if error.code == NOT_FOUND:
                raise QueryNotFoundError from error
            if error.code == REFUSED:
                raise QueryError(error.text) from error
            raise
        form = tuple[Any, str, int, Any]
        packed, where, failovers, rows = read_untrusted(answer, form, "query-malformed")
        query = unpack_query_untrusted(packed)
        return QueryResult(query, where, await collect(unpack_rows_untrusted(rows)), failovers)

    async def _ask_all(
        self, query: QueryRecord, limit: int, token: str | None
    ) -> QueryResult | None:
        """Ask one after the other; the first that has instances, or else the last that answers."""
        TOKEN.set(token)
        waiting = candidates(query, await self._places())
        asked: dict[asyncio.Task[QueryResult | None], int] = {}
        nobody: QueryResult | None = None
        count = 0
        try:
            while waiting or asked:
                if waiting:
                    count += 1
                    work = self._ask(waiting.pop(0), query, limit)
                    asked[self._loop.create_task(work)] = count
                done, _ = await asyncio.wait(
                    asked,
                    timeout=PATIENCE_S if waiting else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                for task in sorted(done, key=asked.__getitem__):
                    number, outcome = asked.pop(task), task.result()
                    if outcome is None:
                        continue
                    outcome = QueryResult(query, outcome.datacenter, outcome.rows, number)
                    if outcome.rows:
                        return outcome
                    nobody = outcome
        finally:
            for task in asked:
                task.cancel()
        return None if nobody is None else QueryResult(query, nobody.datacenter, (), count)

    async def _ask(self, datacenter: str, query: QueryRecord, limit: int) -> QueryResult | None:
        try:
            answer = await self._remote.call(
                datacenter, EXECUTE, [pack_query(local_part(query)), limit], timeout_s=TIMEOUT_S
            )
            rows = await collect(unpack_rows_untrusted(answer))
        except SvcmeshError as error:
            logger.warning("Failed querying for service in datacenter %s: %s", datacenter, error)
            return None
        return QueryResult(query, datacenter, rows)

    async def _places(self) -> Sequence[str]:
        """The other data centers, by distance."""
        now = self._loop.time()
        if now - self._others_at > PLACES_S:
            self._others = [place.name for place in (await self._all_places())[1:]]
            self._others_at = now
        return self._others
