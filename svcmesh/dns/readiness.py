"""Whether DNS can answer for the catalog yet, and who waits for that."""

import asyncio
from typing import Final

from svcmesh.acl.resolver import UNKNOWN, AclResolver
from svcmesh.catalog.readiness import Readiness

WAIT_S: Final = 2.0
"""Of one query: less than the 3 to 5 s for which most clients wait. Those that ask again sooner are
answered then."""
PATIENCE_S: Final = 10.0
"""If it has taken so long, as without a server that knows tokens, further queries do not wait."""
WAITING_MAX: Final = 1024
"""Queries that wait; others fail at once."""


class DnsReadiness:
    """Knows when the catalog is whole, and what of it may be shown."""

    def __init__(self, catalog: Readiness, judge: AclResolver | None) -> None:
        """`judge` knows what may be shown; None: there is no access control."""
        self._catalog, self._judge = catalog, judge
        self._waiting = 0
        self._judged = asyncio.Event()
        """Set once the agent's token is judged anew."""
        self._unready_since: float | None = None

    def is_ready(self) -> bool:
        """Whether an answer would be the truth.

        While nobody knows what may be shown, "there is none" would be a lie. So it would be if the
        agent's token has ended: resolvers would remember it.
        """
        judge = self._judge
        is_ready = self._catalog.is_ready and (
            judge is None or judge.by_default not in (None, UNKNOWN.rights)
        )
        if is_ready:
            self._unready_since = None
        return is_ready

    async def wait(self) -> bool:
        """Wait a little until it is ready; whether it is."""
        now = asyncio.get_running_loop().time()
        if self._unready_since is None:
            self._unready_since = now
        if self._waiting >= WAITING_MAX or now - self._unready_since > PATIENCE_S:
            return False
        self._waiting += 1
        try:
            async with asyncio.timeout(WAIT_S):
                while not self.is_ready():
                    if await self._catalog.wait(WAIT_S) and not self.is_ready():
                        await self._judged.wait()
        except TimeoutError:
            pass
        finally:
            self._waiting -= 1
        return self.is_ready()

    def note_judged(self) -> None:
        """Look again: something else may be shown now."""
        self._judged.set()
        self._judged = asyncio.Event()
