"""Prepared queries on one agent: storing them, and executing them here or elsewhere.

They are records that any agent may write, like those of nodes without an agent, so nothing waits
for a quorum; only for a query that is bound to a session the consistent store is asked for that.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final
from uuid import uuid4

from msgspec.structs import replace

from dnsserver.names import CONNECT
from svcmesh.acl.authorizer import Authorizer, RequiredAccess
from svcmesh.acl.resolver import (
    UNKNOWN,
    AclResolver,
    AclUnavailableError,
    ResolvedToken,
    UnknownTokenError,
)
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import Kind, QueryRecord
from svcmesh.catalog.view.queries import QueryRow
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.time_slicing import collect
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.queries.definition import (
    QueryError,
    check_query,
    check_template,
    parse_query,
    uuid_problem,
)
from svcmesh.queries.execution import QueryEngine, QuerySource
from svcmesh.queries.failover import QueryFailover, QueryResult, has_failover
from svcmesh.queries.selection import Selection, nearest_first
from svcmesh.queries.templates import TemplateError, compiled
from svcmesh.store.forwarding.client import StoreClient

BY_ACCESSOR: Final = "accessor:"

Admit = Callable[[QueryRecord], Awaitable[QueryRecord]]
"""Judges a query that is to be stored, and gives it as it may be; it may raise."""


async def _as_it_is(record: QueryRecord) -> QueryRecord:
    return record


class PreparedQueries:
    """Stores prepared queries and executes them."""

    def __init__(
        self,
        engine: QueryEngine,
        records: Catalog,
        sessions: StoreClient,
        failover: QueryFailover,
        judge: AclResolver | None = None,
    ) -> None:
        """Begin.

        Args:
            engine: Executes on our own catalog.
            records: Where queries are written to.
            sessions: The consistent store, which knows the sessions.
            failover: The way to other data centers.
            judge: Knows what tokens may see; None: there is no access control.
        """
        self.engine = engine
        self._records, self._sessions = records, sessions
        self.failover, self._judge = failover, judge

    # -- storing ----------------------------------------------------------------------------

    async def create(self, body: object, admit: Admit = _as_it_is) -> str:
        """Store a new query; its id.

        Raises:
            FieldError, QueryError: It is refused.
            NameReservedError, NoLeaderError, StorageError: It cannot be stored now.
        """
        record, given_id = parse_query(body)
        if given_id:
            raise QueryError("ID must be empty when creating a new prepared query")
        query_id = str(uuid4())
        await self._store(replace(await admit(record), id=query_id), is_new=True)
        return query_id

    async def update(self, query_id: str, body: object, admit: Admit = _as_it_is) -> None:
        """Replace a query.

        Raises:
            As `create`; QueryError too when there is no such query.
        """
        record, _ = parse_query(body)
        self._check_exists(query_id)
        await self._store(replace(await admit(record), id=query_id.lower()), is_new=False)

    async def delete(self, query_id: str) -> None:
        """Remove a query.

        Raises:
            As `update`.
        """
        self._check_exists(query_id)
        self._records.check_identity()
        self._records.delete_external("", Kind.QUERY, query_id.lower())
        await self._records.saved()

    async def _store(self, record: QueryRecord, *, is_new: bool) -> None:
        check_query(record)
        self._check_name(record)
        if record.session:
            await self._check_session(record.session)
        check_template(record)
        self._records.check_identity()
        # The query may have gone, and the name been taken, while the store was asked.
        if not is_new:
            self._check_exists(record.id)
        self._check_name(record)
        self._records.put_external("", replace(record, claim=self._claim(record)))
        await self._records.saved()

    def _claim(self, record: QueryRecord) -> int:
        """When the query took its name: it keeps the claim as long as it keeps the name."""
        old = self.engine.view.queries.get(record.id)
        if old is not None and old.record.name.lower() == record.name.lower():
            return old.record.claim
        return self._records.read_clock()

    def _check_name(self, record: QueryRecord) -> None:
        queries = self.engine.view.queries
        name = record.name
        if name or record.template_type:
            holder = queries.holder(name)
            if holder is not None and holder.record.id != record.id:
                if not name:
                    raise QueryError("a query template with an empty name already exists")
                raise QueryError(f"name '{name}' aliases an existing query name")
        if queries.get(name) is not None:
            raise QueryError(f"name '{name}' aliases an existing query ID")

    async def _check_session(self, session_id: str) -> None:
        if problem := uuid_problem(session_id):
            raise QueryError(f"invalid session: index error: {problem}")
        answer = await self._sessions.query("session.get", session_id)
        if answer.value is None:
            raise QueryError(f'invalid session "{session_id}"')

    def _check_exists(self, query_id: str) -> None:
        if problem := uuid_problem(query_id):
            problem = f"failed prepared query lookup: index error: {problem}"
            raise QueryError(f"Prepared Query lookup failed: {problem}")
        if self.engine.view.queries.get(query_id) is None:
            raise QueryError(f"Cannot modify non-existent prepared query: '{query_id}'")

    def resolve(self, name: str) -> tuple[QueryRecord, QueryRow]:
        """The query of an id or a name, rendered if it is a template; and what it comes from.

        Raises:
            QueryNotFoundError: There is none.
            QueryError: It is a template that cannot be rendered for this name.
        """
        return self.engine.resolve(name)

    # -- executing --------------------------------------------------------------------------

    async def execute(
        self, name: str, asker: QuerySource, *, limit: int = 0, is_connect: bool = False
    ) -> QueryResult:
        """Execute the query of this name or id; `limit` above 0 is the most instances wanted.

        With `is_connect` it finds what the service mesh calls in place of the instances.

        Raises:
            QueryNotFoundError: There is none.
            QueryError: It cannot be executed under this name.
        """
        query, _ = self.engine.resolve(name)
        if is_connect:
            # Another data center is asked with the query itself: by its name it would not know.
            query, name = replace(query, service=CONNECT + query.service), ""
        return await self._execute(query, asker, limit=limit, name=name)

    async def preview(
        self,
        body: object,
        name: str,
        asker: QuerySource,
        *,
        limit: int = 0,
        admit: Admit = _as_it_is,
    ) -> QueryResult:
        """Execute a definition that is not stored; a template under `name`.

        Raises:
            FieldError, QueryError: It is refused.
        """
        record, _ = parse_query(body)
        query = await admit(record)
        # One that is being written may have no name yet.
        check_query(query if query.name else replace(query, name="preview"))
        check_template(query)
        if query.template_type:
            try:
                query = compiled(query).render(name)
            except TemplateError as error:
                raise QueryError(str(error)) from None
        return await self._execute(query, asker, limit=limit)

    async def _execute(
        self, query: QueryRecord, asker: QuerySource, *, limit: int, name: str = ""
    ) -> QueryResult:
        """Execute a query that is rendered; `name` is what it was asked for by, if it is stored."""
        outcome = await self.execute_here(query, asker, limit=limit)
        if outcome.rows or not has_failover(query):
            return outcome
        secret = secret_inside(query, self._judge)
        if secret is not None or not name:
            return await self.failover.execute(query, limit=limit, token=secret) or outcome
        # Our servers know the token by which others are to be asked.
        with suppress(SvcmeshError):
            client = asker.address
            return await self.failover.execute_named(outcome.datacenter, name, client=client)
        return outcome

    async def execute_here(
        self, query: QueryRecord, asker: QuerySource, *, limit: int = 0
    ) -> QueryResult:
        """Execute a query that is rendered, in our data center only."""
        engine, selection = self.engine, Selection.of(query)
        sight = await self._sight(query, asker)
        sees = None if sight is None else sight.instances
        rows = await collect(
            tuple(engine.view.service_rows(selection.service)),
            lambda row: row.node.is_shown and (sees is None or sees(row)) and selection.takes(row),
        )
        if sight is not None and not rows:
            need = sight.missing_for_all(engine.view.service_rows(selection.service))
            if need is not None:
                await self._note_hidden(query, need)
        rows = engine.drawn(rows, len(rows))
        if near := engine.near_node(query, asker):
            rows = await self._nearest_first(rows, near)
        if limit > 0:
            rows = rows[:limit]
        return QueryResult(query, engine.view.datacenter, rows)

    async def _sight(self, query: QueryRecord, asker: QuerySource) -> ResultFilter | None:
        """Which instances are seen: by the token in the query, else by whoever asks.

        Raises:
            QueryError: It is not known now.
        """
        judge = self._judge
        if judge is None:
            return None
        try:
            if query.token:
                bearer = await bearer_inside(query, judge)
                rights = bearer.rights
            else:
                rights = asker.rights or (await judge.find(TOKEN.get() or "")).rights
        except UnknownTokenError as error:
            what = f"found nothing for the prepared query {query.name or query.id}, by its token"
            judge.refusals.note_unknown(query.id, what, str(error))
            rights = Authorizer(())
        except AclUnavailableError as error:
            raise QueryError(str(error)) from error
        return ResultFilter(rights)

    async def _note_hidden(self, query: QueryRecord, need: RequiredAccess) -> None:
        """Record the missing permission for the token that `_sight` used."""
        judge, what = self._judge, f"the prepared query {query.name or query.service}"
        assert judge is not None
        if query.token:
            with suppress(UnknownTokenError, AclUnavailableError):  # `_sight` has reported these.
                judge.hide(await bearer_inside(query, judge), need, what)
        else:
            await judge.hide_from_token(TOKEN.get() or "", need, what)

    async def _nearest_first(self, rows: list[ServiceRow], near: str) -> list[ServiceRow]:
        distance = self.engine.distance(near)
        distances = await collect(distance(row.node.name) for row in rows)
        return nearest_first(rows, distances, near)


async def with_named_token(query: QueryRecord, judge: AclResolver) -> QueryRecord:
    """A query with its token by accessor, not by its secret, which every agent would know then.

    One that nobody knows stays: while nobody is refused, it may be made later.

    Raises:
        UnknownTokenError, NotKnownNowError: As `AclResolver.find`.
    """
    bearer = await judge.find(query.token)
    if bearer.accessor == UNKNOWN.accessor:
        return query
    return replace(query, token=f"{BY_ACCESSOR}{bearer.accessor}")


def secret_inside(query: QueryRecord, judge: AclResolver | None) -> str | None:
    """The secret of the token that a query names; None: only servers know it."""
    accessor = query.token.removeprefix(BY_ACCESSOR)
    if accessor == query.token or judge is None:
        return query.token
    return judge.secret_of(accessor)


async def bearer_inside(query: QueryRecord, judge: AclResolver) -> ResolvedToken:
    """Who has the token that a query names.

    Raises:
        UnknownTokenError, NotKnownNowError: As `AclResolver.find`.
    """
    if query.token.startswith(BY_ACCESSOR):
        return await judge.find_accessor(query.token.removeprefix(BY_ACCESSOR))
    # Of an older release, or from before there was access control.
    return await judge.find(query.token)
