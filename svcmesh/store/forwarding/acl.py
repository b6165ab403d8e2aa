"""Access control's records for the endpoints about them, which run where the leader is.

Any other agent passes a request on whole: secrets leave the servers only for who may read them, and
the file that allows a second first token is looked for where Consul's users put it.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from svcmesh.store.forwarding.forwarder import Forwarder
from svcmesh.store.forwarding.leader_wait import LeaderWaitPolicy
from svcmesh.store.forwarding.local_reads import wait_for_news
from svcmesh.store.results import NoLeaderError
from svcmesh.store.state import ACCESS, AclComponent

if TYPE_CHECKING:
    from svcmesh.store.server.server import StoreServer

TIMEOUT_S = 10.0
"""For an answer, besides what the request itself wants to wait."""


class AclStore:
    """What one agent has of it: the records if it leads, else the way to who does."""

    def __init__(self, forwarder: Forwarder, server: "StoreServer | None") -> None:
        self._forwarder, self._server = forwarder, server
        self._patience = LeaderWaitPolicy()

    @property
    def is_here(self) -> bool:
        """Whether we lead."""
        return self._server is not None and self._server.consensus.is_leader

    async def read(self, *, index: int = 0, wait_s: float = 0.0) -> AclComponent:
        """All records as they are now; with `index` not before one changes, or `wait_s` is over.

        Raises:
            NoLeaderError: We do not lead, or cannot be sure of it.
        """
        if self._server is None:
            raise NoLeaderError
        state = self._server.state
        # An index above ours is of another store, or of another time: it says nothing.
        return await self.wait(
            lambda part: not max(1, part.index) <= index <= state.index, wait_s=wait_s
        )

    async def wait(self, is_news: Callable[[AclComponent], bool], *, wait_s: float) -> AclComponent:
        """All records as they are when `is_news` says so, or when `wait_s` is over.

        Raises:
            NoLeaderError: We are no server, or cannot be sure of what we have.
        """
        if self._server is None:
            raise NoLeaderError
        part = self._server.state.part(AclComponent)
        await wait_for_news(self._server, ACCESS, lambda: is_news(part), wait_s)
        return part

    async def pass_on(
        self, method: str, request: object, *, hops: int, is_write: bool, waits_s: float = 0.0
    ) -> object:
        """Have the leader answer what has come `hops` agents far.

        Raises:
            NoLeaderError, StoreError: Nothing was done.
            OutcomeUnknownError: Of a write: it may have happened or not.
        """
        ask = partial(
            self._forwarder.call,
            method,
            request,
            hops=hops,
            timeout_s=TIMEOUT_S + waits_s,
            is_write=is_write,
        )
        return await self._patience.ask(ask)
