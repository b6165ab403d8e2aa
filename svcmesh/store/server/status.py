"""Client for the `raft.status` RPC, which reports a server's Raft state."""

import logging
from typing import Any, Final, TypeGuard

from msgspec import Struct

from svcmesh.errors import DecodeError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.net.rpc import (
    Address,
    RpcClosedError,
    RpcError,
    RpcPool,
    RpcRefusedError,
    RpcTimeoutError,
)
from svcmesh.raft.cluster_meta import NO_CLUSTER_META, ClusterMeta

logger = logging.getLogger("raft")

STATUS: Final = "raft.status"
"""The RPC method name. Any agent may call it on a server."""
STATUS_TIMEOUT_S: Final = 1.0

RPC_FAILURES: Final = (RpcRefusedError, RpcClosedError, RpcTimeoutError, RpcError)

LogEnd = tuple[int, int]
"""Term and index of the last log entry. Greater means more up to date (Raft thesis, 3.6.1)."""


class ServerStatus(Struct, frozen=True):
    """A server's Raft state, as reported by the `raft.status` RPC."""

    has_state: bool
    cluster_meta: ClusterMeta = NO_CLUSTER_META
    end: LogEnd = (0, 0)
    leader: str = ""
    """The ID of the leader that the server knows, or empty if none."""
    has_peers_file: bool = False
    """Whether the server has an unprocessed `raft/peers.json` file."""

    @property
    def state(self) -> ClusterMeta | None:
        """The server's cluster metadata, or None if it has no Raft state."""
        return self.cluster_meta if self.has_state else None


class StatusUnavailable(Struct, frozen=True):
    """The result of a failed `raft.status` request."""

    detail: str
    listens: bool | None = None
    """Whether the server's RPC port accepts connections, or None if unknown."""
    reason: str = ""
    """The reason code if the connection failed a security check (`net/rpc/security.py`)."""


async def fetch_status(pool: RpcPool, address: Address) -> ServerStatus | StatusUnavailable:
    """Return the Raft status of the server at `address`, or why the request failed."""
    try:
        status = await pool.call(address, STATUS, None, timeout_s=STATUS_TIMEOUT_S)
        return _parse_status_untrusted(status)
    except (*RPC_FAILURES, DecodeError) as error:
        logger.debug("Raft status request to %s failed: %s", join_host_port(*address), error)
        listens, reason = getattr(error, "is_listening", None), getattr(error, "reason", "")
        return StatusUnavailable(str(error), listens, reason)


def _parse_status_untrusted(status: Any) -> ServerStatus:  # noqa: ANN401 -- untrusted input
    """Parse a `raft.status` response from a server of any version."""
    match status:
        case {"has_state": bool() as has_state, **more}:
            packed, leader = more.get("charter"), more.get("leader")
            end = more.get("last_term"), more.get("last_index")
            return ServerStatus(
                has_state,
                ClusterMeta.decode_untrusted(packed)
                if isinstance(packed, bytes)
                else NO_CLUSTER_META,
                end if _is_log_end(end) else (0, 0),
                leader if isinstance(leader, str) else "",
                more.get("has_peers_file") is True,
            )
        case _:
            raise DecodeError("raft-status", "the response has no boolean has_state field")


def _is_log_end(end: tuple[object, object]) -> TypeGuard[LogEnd]:
    return all(type(number) is int for number in end)
