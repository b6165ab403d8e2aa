"""Prepared queries that hold the secret of a token get its accessor in place of it.

So they were stored before there was access control, and agents of older releases still do.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from svcmesh.acl.resolver import AclResolver, AclUnavailableError, UnknownTokenError
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.view.queries import QueryRow
from svcmesh.queries.prepared import BY_ACCESSOR, with_named_token

LOOK_S: Final = 5.0
SOON_S: Final = 1.0
"""Likewise, while there are some."""


class TokenAccessorRewriter:
    """On each server. The one that leads changes them, and all clear their disks."""

    def __init__(self, catalog: Catalog, judge: AclResolver, is_leader: Callable[[], bool]) -> None:
        self._catalog, self._judge, self._is_leader = catalog, judge, is_leader

    async def run(self) -> None:
        """Look for such queries, until cancelled."""
        # An earlier run may have ended too soon for this.
        self._catalog.forget_past()
        before = set[str]()
        while True:
            secrets = {row.record.token for row in self._with_secret()}
            if before - secrets:
                self._catalog.forget_past()
            before = secrets
            if secrets and self._is_leader() and self._catalog.is_ready:
                await self.look()
            await asyncio.sleep(SOON_S if secrets else LOOK_S)

    async def look(self) -> None:
        """Name the tokens of all queries that do not."""
        for row in self._with_secret():
            try:
                named = await with_named_token(row.record, self._judge)
            except (UnknownTokenError, AclUnavailableError):
                # It lets nobody in, or not yet.
                continue
            if named != row.record and self._catalog.view.queries.get(row.record.id) is row:
                self._catalog.put_external("", named)

    def _with_secret(self) -> list[QueryRow]:
        """Queries that name their token by its secret."""
        return [
            row
            for row in self._catalog.view.queries
            if row.record.token and not row.record.token.startswith(BY_ACCESSOR)
        ]
