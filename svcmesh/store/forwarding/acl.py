"""Gives the ACL endpoints access to the ACL records. The endpoints run on the leader.

Other agents forward the whole request. Secrets therefore leave the servers only for authorized
callers, and the bootstrap reset file is read on the leader, as in Consul.
"""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from svcmesh.cluster.lan.servers import KnownServer
from svcmesh.net.rpc import Rpc
from svcmesh.store.forwarding.forwarder import Forwarder
from svcmesh.store.forwarding.leader_wait import LeaderWaitPolicy
from svcmesh.store.forwarding.local_waits import wait_for_change
from svcmesh.store.results import NoLeaderError
from svcmesh.store.state import ACCESS

if TYPE_CHECKING:
    from svcmesh.store.server.server import StoreServer
    from svcmesh.store.state.acl_component import AclComponent

TIMEOUT_S = 10.0
"""Timeout for a forwarded request, in addition to its blocking wait time."""


class AclStore:
    """Reads ACL records on a server, and forwards ACL requests to the leader."""

    def __init__(self, forwarder: Forwarder, server: StoreServer | None) -> None:
        self._forwarder, self._server = forwarder, server
        self._leader_wait = LeaderWaitPolicy()

    @property
    def is_leader(self) -> bool:
        """Whether this agent is the leader."""
        return self._server is not None and self._server.consensus.is_leader

    @property
    def is_server(self) -> bool:
        """Whether this agent is a server, and so can read ACL records itself."""
        return self._server is not None

    async def read(self, *, index: int = 0, wait_s: float = 0.0) -> AclComponent:
        """Return the current ACL state. With `index`, block up to `wait_s` for a later change.

        Raises:
            NoLeaderError: This agent is not a server, or cannot confirm that its state is current.
        """
        if self._server is None:
            raise NoLeaderError
        state = self._server.state
        return await self.wait(
            lambda part: not state.is_unchanged(part.index, index), wait_s=wait_s
        )

    async def wait(
        self, has_changed: Callable[[AclComponent], bool], *, wait_s: float
    ) -> AclComponent:
        """Return the ACL state once `has_changed` returns True for it, or after `wait_s`.

        Raises:
            NoLeaderError: This agent is not a server, or cannot confirm that its state is current.
        """
        if self._server is None:
            raise NoLeaderError
        # Imported lazily: only servers need it.
        from svcmesh.store.state.acl_component import AclComponent

        part = self._server.state.part(AclComponent)
        await wait_for_change(self._server, ACCESS, lambda: has_changed(part), wait_s)
        return part

    async def forward[Result](
        self, request: Rpc[Result], *, is_write: bool, waits_s: float = 0.0
    ) -> Result:
        """Forward an ACL request to the leader, and return the response.

        `waits_s` is how long the request may block on the leader, over all attempts, and extends
        the timeout.

        Raises:
            NoLeaderError, StoreError: The request was rejected or got no result, or this agent has
                become the leader itself. Nothing was changed.
            OutcomeUnknownError: The write may or may not have been applied.
        """
        loop = asyncio.get_running_loop()
        wait_ends_at = loop.time() + waits_s

        async def attempt() -> tuple[KnownServer, Result] | None:
            if self.is_leader:
                return None
            left_s = max(0.0, wait_ends_at - loop.time())
            return await self._forwarder.send(
                request, timeout_s=TIMEOUT_S + left_s, is_write=is_write, is_blocking=left_s > 0
            )

        sent = await self._leader_wait.retry(attempt)
        if sent is None:
            raise NoLeaderError
        return sent[1]
