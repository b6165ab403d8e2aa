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
POLL_WAIT_S: Final = 0.5
"""How long a host's poll blocks while there is no new state."""
HOST_TIMEOUT_S: Final = 5.0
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
    polled_at: float
    has: int = 0
    """The version of the state that the host has on disk."""
    offered: int = 0
    """The version last offered to the host, which does not poll while it downloads."""


class RollbackTransfer:
    """Serves a rollback's exported state from the leader and tracks which hosts have it."""

    def __init__(self) -> None:
        self._hosts: dict[str, _Host] = {}
        self._offer = NOTHING
        self._exported: ExportedState | None = None
        self._offered, self._polled = asyncio.Event(), asyncio.Event()

    def close(self) -> None:
        """Withdraw the offered state, close its file, and wake the polling hosts."""
        self._offer = NOTHING
        self._wake()
        if self._exported is not None:
            self._exported.file.close()
            self._exported = None

    async def wait_for(self, nodes: Collection[str]) -> None:
        """Wait up to `HOST_TIMEOUT_S` until all of `nodes` are polling."""
        with suppress(TimeoutError):
            async with asyncio.timeout(HOST_TIMEOUT_S):
                while not self.waiting.issuperset(nodes):
                    self._polled.clear()
                    await self._polled.wait()

    @property
    def waiting(self) -> set[str]:
        """The nodes on which `svcmesh migrate host -back` has polled recently."""
        now = self._time()
        return {node for node, host in self._hosts.items() if now < host.polled_at + HOST_TIMEOUT_S}

    async def poll(self, node: str, has: int) -> RollbackState:
        """Record that `node` has version `has` on disk, and return the current offer.

        Blocks briefly if there is nothing new to offer.
        """
        self._hosts[node] = _Host(self._time(), has)
        self._polled.set()
        if self._offer.edition in (0, has):
            await is_set_within(self._offered, POLL_WAIT_S)
        self._hosts[node].offered = self._offer.edition
        return self._offer

    async def read(self, version: int, offset: int) -> bytes:
        """Return a chunk of the offered state at `offset`, or empty bytes at the end.

        Raises:
            SvcmeshError: The version `version` is no longer offered.
        """
        exported = self._exported
        if exported is None or version != self._offer.edition:
            raise SvcmeshError("this rollback state is no longer offered: its attempt has ended")
        return await read_at(exported.file, offset, PIECE_BYTES)

    async def deliver(
        self, exported: ExportedState, offer: RollbackState, nodes: Collection[str]
    ) -> None:
        """Offer an exported state for download, and wait until all `nodes` have it on disk.

        `offer` describes `exported` to the hosts. This object takes over closing the exported file.

        Raises:
            SvcmeshError: `svcmesh migrate host -back` has stopped or restarted on one of the hosts.
        """
        self.close()
        self._exported, self._offer = exported, offer
        self._wake()
        while missing := [node for node in nodes if self._hosts[node].has != offer.edition]:
            # A command that has restarted no longer has the KV pre-export.
            lost = (node for node in missing if offer.after not in (0, self._hosts[node].has))
            silent = (node for node in missing if self._hosts[node].offered != offer.edition)
            if gone := sorted({*lost} | {*silent} - self.waiting):
                raise SvcmeshError(
                    f"`svcmesh migrate host -back` is no longer waiting on {', '.join(gone)}"
                )
            self._polled.clear()
            await is_set_within(self._polled, POLL_WAIT_S)

    def _wake(self) -> None:
        self._offered.set()
        self._offered = asyncio.Event()

    @staticmethod
    def _time() -> float:
        return asyncio.get_running_loop().time()
