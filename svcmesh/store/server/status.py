"""What a server says of its state when it is asked, or why it says nothing."""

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
from svcmesh.raft.cluster_meta import NAMELESS, ClusterMeta

logger = logging.getLogger("raft")

STATUS: Final = "raft.status"
"""What any agent calls of a server."""
ASK_TIMEOUT_S: Final = 1.0

RPC_FAILURES: Final = (RpcRefusedError, RpcClosedError, RpcTimeoutError, RpcError)

LogEnd = tuple[int, int]
"""Term and index of the last entry: the greater, the further (thesis, 3.6.1)."""


class ServerStatus(Struct, frozen=True):
    """Where a server stands."""

    has_state: bool
    charter: ClusterMeta = NAMELESS
    end: LogEnd = (0, 0)
    leader: str = ""
    """The id of whom it takes for the leader; empty: nobody."""
    has_peers_file: bool = False
    """Whether an operator has given up other servers there (`peers_file.py`)."""

    @property
    def state(self) -> ClusterMeta | None:
        """Of which group its state is; None: it has none."""
        return self.charter if self.has_state else None


class StatusUnavailable(Struct, frozen=True):
    """It does not say."""

    why: str
    listens: bool | None = None
    """Whether somebody takes connections there all the same; None: nobody knows."""
    reason: str = ""
    """A word for why the two do not trust each other (`rpc/security.py`)."""


async def ask_standing(pool: RpcPool, address: Address) -> ServerStatus | StatusUnavailable:
    """Where the server at an address stands (`handle_status`), or why it does not say."""
    try:
        status = await pool.call(address, STATUS, None, timeout_s=ASK_TIMEOUT_S)
        return _standing_untrusted(status)
    except (*RPC_FAILURES, DecodeError) as error:
        logger.debug("%s cannot be asked: %s", join_host_port(*address), error)
        listens, reason = getattr(error, "listens", None), getattr(error, "reason", "")
        return StatusUnavailable(str(error), listens, reason)


def _standing_untrusted(status: Any) -> ServerStatus:  # noqa: ANN401 -- not looked at yet
    """Read what `handle_status` of this or another release says."""
    match status:
        case {"has_state": bool() as has_state, **more}:
            packed, leader = more.get("charter"), more.get("leader")
            end = more.get("last_term"), more.get("last_index")
            return ServerStatus(
                has_state,
                ClusterMeta.decode_untrusted(packed) if isinstance(packed, bytes) else NAMELESS,
                end if _is_log_end(end) else (0, 0),
                leader if isinstance(leader, str) else "",
                more.get("has_peers_file") is True,
            )
        case _:
            raise DecodeError("raft-status", "it does not say what state it has")


def _is_log_end(end: tuple[object, object]) -> TypeGuard[LogEnd]:
    """Whether these are a term and an index."""
    return all(type(number) is int for number in end)
