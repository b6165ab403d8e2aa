"""Replaces token secret IDs in stored prepared queries with accessor IDs.

A query contains a secret ID if it was stored before ACLs were enabled, or by an older version.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from svcmesh.acl.resolver import AclResolver, AclUnavailableError, UnknownTokenError
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.view.queries import QueryRow
from svcmesh.queries.prepared import BY_ACCESSOR, with_token_accessor

SCAN_INTERVAL_S: Final = 5.0
PENDING_SCAN_INTERVAL_S: Final = 1.0
"""The scan interval while any query still contains a secret ID."""


class TokenAccessorRewriter:
    """Removes token secret IDs from stored prepared queries.

    Runs on every agent. The leader rewrites the queries, and each agent purges the old versions
    from its disk.
    """

    def __init__(self, catalog: Catalog, acl: AclResolver, is_leader: Callable[[], bool]) -> None:
        self._catalog, self._acl, self._is_leader = catalog, acl, is_leader

    async def run(self) -> None:
        """Periodically scan for queries that contain a secret ID, until canceled."""
        # The previous process may have exited before it purged old versions.
        self._catalog.forget_past()
        while True:
            secrets = {row.record.token for row in self._with_secret()}
            if secrets and self._is_leader() and self._catalog.is_ready:
                await self.rewrite_all()
            await asyncio.sleep(PENDING_SCAN_INTERVAL_S if secrets else SCAN_INTERVAL_S)

    async def rewrite_all(self) -> None:
        """Replace the secret ID with the accessor ID in each query whose token resolves."""
        for row in self._with_secret():
            try:
                rewritten = await with_token_accessor(row.record, self._acl)
            except UnknownTokenError, AclUnavailableError:
                # The token does not exist, or cannot be resolved yet.
                continue
            if rewritten != row.record and self._catalog.view.queries.get(row.record.id) is row:
                self._catalog.amend_external("", rewritten)

    def _with_secret(self) -> list[QueryRow]:
        """Return the queries whose token is stored as a secret ID."""
        return [
            row
            for row in self._catalog.view.queries
            if row.record.token and not row.record.token.startswith(BY_ACCESSOR)
        ]
