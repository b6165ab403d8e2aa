"""Sends Raft messages and snapshots to other servers over agent RPC."""

import logging
from collections.abc import Callable
from typing import Any

from svcmesh.net.rpc import Address, Notification, Rpc, RpcPool
from svcmesh.raft.cluster_meta import ClusterHeader
from svcmesh.raft.codec import pack_message
from svcmesh.raft.effects import SendSnapshot
from svcmesh.raft.messages import Message
from svcmesh.raft.types import ServerId, Term
from svcmesh.store.server.consensus import SNAPSHOT_CHUNK_TIMEOUT_S
from svcmesh.store.server.status import RPC_FAILURES

logger = logging.getLogger("raft")


class RaftMessage(Notification, frozen=True):
    """Carries one Raft message. `server.py` has the handler."""

    METHOD = "raft"

    sender: ServerId
    packed: list[Any]
    """The result of `pack_message`."""
    header: ClusterHeader | None = None


class SnapshotChunk(Rpc[bool], frozen=True):
    """Carries a part of the leader's snapshot. The response is whether it was accepted."""

    METHOD = "raft.snapshot"

    sender: ServerId
    term: Term
    offset: int
    chunk: bytes
    is_last: bool
    header: ClusterHeader | None = None


class PeerTransport:
    """Raft transport that uses the agent's RPC connection pool."""

    def __init__(
        self, own_id: ServerId, pool: RpcPool, address_of: Callable[[ServerId], Address | None]
    ) -> None:
        self._id, self._pool, self._address_of = own_id, pool, address_of

    def send(self, to: ServerId, message: Message, header: ClusterHeader | None) -> None:
        """Send a Raft message with its cluster header. Delivery is not guaranteed."""
        address = self._address_of(to)
        if address is not None:
            sent = RaftMessage(self._id, pack_message(message), header)
            # Flush immediately, because Raft messages are on the critical path of writes.
            self._pool.notify(address, sent, flush=True)

    async def send_snapshot_part(
        self, request: SendSnapshot, offset: int, part: bytes, *, is_last: bool
    ) -> bool:
        """Send one snapshot chunk to a follower. Return True if it was accepted."""
        to = request.to
        address = self._address_of(to)
        if address is None:
            return False
        chunk = SnapshotChunk(self._id, request.term, offset, part, is_last, request.header)
        try:
            return await self._pool.call(address, chunk, timeout_s=SNAPSHOT_CHUNK_TIMEOUT_S)
        except RPC_FAILURES as error:
            logger.warning("failed to send snapshot to %s: %s", to, error)
            return False
