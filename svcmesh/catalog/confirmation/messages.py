"""The RPCs of an exchange with a server.

They carry only IDs, versions and hashes. The records travel as gossip messages, which the gossip
key authenticates, so the RPCs need no ACL permission. A forged claim changes no record: at most, it
makes the service's next instance skip a `CreateIndex`.
"""

from typing import Annotated, Final, Protocol

from msgspec import Meta, Struct

from svcmesh.catalog.records import CreateIndex, NodeId, Texts
from svcmesh.catalog.replica.digest import BUCKETS
from svcmesh.catalog.replica.messages import Hash, Summary, Want
from svcmesh.net.rpc import AllowedCallers, Rpc

CONFIRM_S: Final = 1.0
"""How long a request waits for a server that is not known to be unresponsive."""
FETCH_S_MAX: Final = 10.0
"""How long a read may take while the records that it lacks keep arriving."""
BROADCAST_S: Final = 0.05
"""How long either side waits for records before they are sent again."""


class MembersVersion(Struct, frozen=True, array_like=True):
    hash: Hash
    """Equal on agents that list the same live and failed hosts."""
    revision: int
    """Rises with every change. The hash can repeat, as when a host joins and then leaves."""


class Membership(Protocol):
    """The agent's member list. `cluster/lan/member_sync/` implements this."""

    @property
    def version(self) -> MembersVersion | None: ...

    async def sync(self, peer_name: str, wanted: str = "") -> None: ...

    def sync_soon(self) -> None: ...


class Exchange(Struct, frozen=True, array_like=True):
    nodes: tuple[Summary, ...]
    """The versions of node records that the server must have."""
    needs_leader: bool
    reads_all: bool
    """Whether the caller wants all newer records, or only those of the services in `claims`."""
    claims: Texts
    """The IDs of the caller's new instances, whose `CreateIndex` is provisional."""
    buckets: Annotated[tuple[Hash, ...], Meta(min_length=BUCKETS, max_length=BUCKETS)] | None
    """The hashes of the caller's catalog without failed members, if it wants any records."""


class Confirmation(Struct, frozen=True, array_like=True):
    missing: tuple[Want, ...] | None = None
    """None if the server has the caller's records. Only then do the other fields apply."""
    is_leader: bool = False
    newer: tuple[Summary, ...] = ()
    """The server's versions of the records that may differ from the caller's."""
    writers: tuple[NodeId, ...] = ()
    """The nodes in `newer` that the caller must wait for, if gossip has not reported them yet."""
    raised: dict[str, CreateIndex] = {}
    """The final `CreateIndex` of each claim whose provisional one was too low."""
    members: MembersVersion | None = None
    """The version of the server's member list."""


class ConfirmRecords(Rpc[Confirmation], frozen=True):
    """Asks a server whether it has an origin's external records up to sequence number `wanted`.

    The server waits up to `BROADCAST_S` for them.
    """

    METHOD = "catalog.confirm"
    CALLERS = AllowedCallers.ALL

    origin_id: NodeId
    epoch: int
    wanted: int
    exchange: Exchange


class SaveRecords(Rpc[int], frozen=True):
    """Asks a server for the sequence number up to which an origin's records are on its disk.

    The server first writes its pending changes. It responds with 0 if that fails.
    """

    METHOD = "catalog.save"
    CALLERS = AllowedCallers.ALL

    origin_id: NodeId
    epoch: int
