"""What the hosts of Consul's servers are told, and get, on the way back.

There `svcmesh migrate host -back` waits. It asks again and again whether there is something for it,
by way of the agent of ours that its host still has, and says each time what it has put onto the
disk of Consul's server. `StoreRollback` in `rollback.py` offers a state, and waits until all have it.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from msgspec import Struct

from svcmesh.errors import SvcmeshError
from svcmesh.lib.disk.reading import read_at
from svcmesh.lib.loop.events import is_set_within
from svcmesh.migration.cutover.export import ExportedState, Span
from svcmesh.migration.cutover.rollback_records import Voter

PIECE_BYTES: Final = 1024 * 1024
ASKS_S: Final = 0.5
"""At most so long a question waits for news."""
HERE_S: Final = 5.0
"""Who has not asked for so long does not wait any more."""


class RollbackState(Struct, frozen=True):
    """What there is for who waits."""

    edition: int = 0
    """Of the word by which all wait, or a time for keys that come ahead; 0: nothing yet."""
    size_bytes: int = 0
    index: int = 0
    term: int = 0
    voters: tuple[Voter, ...] = ()
    """None for keys that come ahead."""
    after: int = 0
    """The edition of these, to which it belongs ..."""
    gone: list[Span] = []
    """... and what of them does not count any more."""


NOTHING: Final = RollbackState()


class _Host(Struct):
    heard_at: float
    has: int = 0
    """The edition of the state that is on its disk ..."""
    takes: int = 0
    """... and of the one that it was told of. It says nothing while it takes that."""


class RollbackTransfer:
    """On the server that leads ours."""

    def __init__(self) -> None:
        self._hosts: dict[str, _Host] = {}
        self._offer = NOTHING
        self._composed: ExportedState | None = None
        self._offered, self._heard = asyncio.Event(), asyncio.Event()

    def close(self) -> None:
        """Have nothing any more; who waits looks what has come of it."""
        self._offer = NOTHING
        self._wake()
        if self._composed is not None:
            self._composed.file.close()
            self._composed = None

    async def wait_for(self, nodes: Collection[str]) -> None:
        """Return when the command waits on all these hosts, or that takes too long."""
        with suppress(TimeoutError):
            async with asyncio.timeout(HERE_S):
                while not self.waiting.issuperset(nodes):
                    self._heard.clear()
                    await self._heard.wait()

    @property
    def waiting(self) -> set[str]:
        """The nodes of hosts where the command waits."""
        now = self._time()
        return {node for node, one in self._hosts.items() if now < one.heard_at + HERE_S}

    async def ask(self, node: str, has: int) -> RollbackState:
        """Answer a host that has the state of this edition on its disk; soon, if there is none."""
        self._hosts[node] = _Host(self._time(), has)
        self._heard.set()
        if self._offer.edition in (0, has):
            await is_set_within(self._offered, ASKS_S)
        self._hosts[node].takes = self._offer.edition
        return self._offer

    async def read(self, edition: int, offset: int) -> bytes:
        """A piece of the state of this edition; empty: there is no more.

        Raises:
            SvcmeshError: It is not offered any more.
        """
        composed = self._composed
        if composed is None or edition != self._offer.edition:
            raise SvcmeshError("this state is not offered any more: another attempt has begun")
        return await read_at(composed.file, offset, PIECE_BYTES)

    async def bring(
        self, composed: ExportedState, offer: RollbackState, to: Collection[str]
    ) -> None:
        """Return when all these hosts have a state on their disks, which is ours from now on.

        Raises:
            SvcmeshError: One of them does not wait any more.
        """
        self.close()
        self._composed, self._offer = composed, offer
        self._wake()
        while missing := [one for one in to if self._hosts[one].has != offer.edition]:
            # One that has begun anew has no keys.
            lost = (one for one in missing if offer.after not in (0, self._hosts[one].has))
            silent = (one for one in missing if self._hosts[one].takes != offer.edition)
            if gone := sorted({*lost} | {*silent} - self.waiting):
                raise SvcmeshError(
                    f"`svcmesh migrate host -back` does not wait any more on {', '.join(gone)}"
                )
            self._heard.clear()
            await is_set_within(self._heard, ASKS_S)

    def _wake(self) -> None:
        self._offered.set()
        self._offered = asyncio.Event()

    @staticmethod
    def _time() -> float:
        return asyncio.get_running_loop().time()
