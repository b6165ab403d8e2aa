"""Delivers the exported state to the Consul servers' hosts during a rollback.

On each of those hosts, `svcmesh migrate host -back` polls the leader through the local svcmesh
agent, and reports which version it has written to the Consul server's disk. `StoreRollback` offers
a state and waits until every host has it.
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
"""How long a host's poll blocks while there is no new state."""
HERE_S: Final = 5.0
"""A host that has not polled for this long is no longer considered to be waiting."""


class RollbackState(Struct, frozen=True):
    """Describes the exported state that the Consul servers' hosts can download."""

    edition: int = 0
    """The cutover state's version, a timestamp for the KV pre-export, or 0 if nothing is offered.
    """
    size_bytes: int = 0
    index: int = 0
    term: int = 0
    voters: tuple[Voter, ...] = ()
    """The Consul Raft configuration. Empty for the KV pre-export."""
    after: int = 0
    """The `edition` of the KV pre-export that this state completes, or 0."""
    gone: list[Span] = []
    """The byte ranges of the KV pre-export that are outdated and must be dropped."""


NOTHING: Final = RollbackState()


class _Host(Struct):
    heard_at: float
    has: int = 0
    """The version of the state that the host has on disk."""
    takes: int = 0
    """The version last offered to the host, which does not poll while it downloads."""


class RollbackTransfer:
    """Serves a rollback's exported state from the leader and tracks which hosts have it."""

    def __init__(self) -> None:
        self._hosts: dict[str, _Host] = {}
        self._offer = NOTHING
        self._composed: ExportedState | None = None
        self._offered, self._heard = asyncio.Event(), asyncio.Event()

    def close(self) -> None:
        """Withdraw the offered state, close its file, and wake the polling hosts."""
        self._offer = NOTHING
        self._wake()
        if self._composed is not None:
            self._composed.file.close()
            self._composed = None

    async def wait_for(self, nodes: Collection[str]) -> None:
        """Wait up to `HOST_TIMEOUT_S` until all of `nodes` are polling."""
        with suppress(TimeoutError):
            async with asyncio.timeout(HERE_S):
                while not self.waiting.issuperset(nodes):
                    self._heard.clear()
                    await self._heard.wait()

    @property
    def waiting(self) -> set[str]:
        """The nodes on which `svcmesh migrate host -back` has polled recently."""
        now = self._time()
        return {node for node, one in self._hosts.items() if now < one.heard_at + HERE_S}

    async def ask(self, node: str, has: int) -> RollbackState:
        """Record that `node` has version `has` on disk, and return the current offer.

        Blocks briefly if there is nothing new to offer.
        """
        self._hosts[node] = _Host(self._time(), has)
        self._heard.set()
        if self._offer.edition in (0, has):
            await is_set_within(self._offered, ASKS_S)
        self._hosts[node].takes = self._offer.edition
        return self._offer

    async def read(self, edition: int, offset: int) -> bytes:
        """Return a chunk of the offered state at `offset`, or empty bytes at the end.

        Raises:
            SvcmeshError: The version `edition` is no longer offered.
        """
        composed = self._composed
        if composed is None or edition != self._offer.edition:
            raise SvcmeshError("this rollback state is no longer offered: its attempt has ended")
        return await read_at(composed.file, offset, PIECE_BYTES)

    async def bring(
        self, composed: ExportedState, offer: RollbackState, to: Collection[str]
    ) -> None:
        """Offer a state and wait until all `nodes` have it on disk. Takes ownership of its file.

        Raises:
            SvcmeshError: The command on one of the hosts has stopped or restarted.
        """
        self.close()
        self._composed, self._offer = composed, offer
        self._wake()
        while missing := [one for one in to if self._hosts[one].has != offer.edition]:
            # A command that has restarted no longer has the KV pre-export.
            lost = (one for one in missing if offer.after not in (0, self._hosts[one].has))
            silent = (one for one in missing if self._hosts[one].takes != offer.edition)
            if gone := sorted({*lost} | {*silent} - self.waiting):
                raise SvcmeshError(
                    f"`svcmesh migrate host -back` is no longer waiting on {', '.join(gone)}"
                )
            self._heard.clear()
            await is_set_within(self._heard, ASKS_S)

    def _wake(self) -> None:
        self._offered.set()
        self._offered = asyncio.Event()

    @staticmethod
    def _time() -> float:
        return asyncio.get_running_loop().time()
