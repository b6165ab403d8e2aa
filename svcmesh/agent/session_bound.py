"""Deletes session-bound prepared queries when their session is invalidated."""

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import Kind, QueryRecord
from svcmesh.catalog.view.topics import QUERIES
from svcmesh.catalog.view.view import CatalogView
from svcmesh.errors import SvcmeshError
from svcmesh.store.forwarding.client import StoreClient
from svcmesh.store.state import SESSIONS
from svcmesh.store.state.reads import SessionGet

if TYPE_CHECKING:
    from svcmesh.store.server.server import StoreServer

logger = logging.getLogger("agent.queries")

SCAN_INTERVAL_S: Final = 1.0
"""Interval between scans for queries whose session was invalidated under another leader."""


class BoundQueries:
    """Deletes prepared queries whose session is gone. Runs on servers; only the leader acts."""

    def __init__(
        self, view: CatalogView, records: Catalog, service: StoreClient, server: StoreServer
    ) -> None:
        self._view, self._records, self._service = view, records, service
        self._store, self._consensus = server.state, server.consensus
        self._seen: set[str] = set()
        """IDs of bound sessions seen in the local store.

        If one goes missing, it was invalidated.
        """

    async def run(self) -> None:
        """Delete the queries of invalidated sessions until canceled."""
        self._watch_sessions()
        self._watch_queries()
        while True:
            if self._consensus.is_leader:
                try:
                    await self._scan()
                except SvcmeshError as error:
                    # Leadership was lost. The next leader repeats the scan.
                    logger.debug(
                        "cannot clean up prepared queries of invalidated sessions: %s", error
                    )
            await asyncio.sleep(SCAN_INTERVAL_S)

    def _watch_sessions(self) -> None:
        self._store.watch((SESSIONS,), self._on_session_change)

    def _watch_queries(self) -> None:
        self._view.watch((QUERIES,), self._on_query_change)

    def _on_session_change(self) -> None:
        self._watch_sessions()
        if self._consensus.is_leader:
            for query in self._bound():
                if query.session in self._seen and self._is_missing(query.session):
                    self._remove(query)

    def _on_query_change(self) -> None:
        self._watch_queries()
        self._seen |= {q.session for q in self._bound() if not self._is_missing(q.session)}

    async def _scan(self) -> None:
        bound = self._bound()
        self._seen &= {query.session for query in bound}
        for query in bound:
            if not self._is_missing(query.session):
                self._seen.add(query.session)
            elif query.session in self._seen or await self._is_invalidated(query.session):
                self._remove(query)

    async def _is_invalidated(self, session_id: str) -> bool:
        """Return whether the session is gone, using a store query because local state may lag."""
        return (await self._service.query(SessionGet(session_id))).value is None

    def _bound(self) -> list[QueryRecord]:
        return [row.record for row in self._view.queries.bound()]

    def _is_missing(self, session_id: str) -> bool:
        return self._store.sessions.get(session_id) is None

    def _remove(self, query: QueryRecord) -> None:
        logger.info("deleting prepared query %s: session %s is gone", query.id, query.session)
        self._records.delete_external("", Kind.QUERY, query.id)
