"""The RPCs of the Raft operator commands (`operator.py`), and their responses.

All share one method. A request is [tag, arguments, hops], and a response is a map.
"""

from collections.abc import Iterable
from typing import Self

from msgspec import Struct

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.acl.denials import strict
from svcmesh.acl.rpc_methods import AuthorizedRpc
from svcmesh.net.rpc.bodies import read_untrusted
from svcmesh.store.results import ConsistencyMode


class RaftPeer(Struct, frozen=True):
    id: str
    name: str
    address: str
    is_leader: bool
    is_voter: bool


class RaftConfiguration(Struct, frozen=True):
    servers: list[RaftPeer]
    index: int
    """The log index of the configuration."""


class ServerHealth(Struct, frozen=True):
    id: str
    name: str
    address: str
    presence: str
    """A `ServerLiveness` value, or "none" if gossip does not know the server."""
    version: str
    is_leader: bool
    is_voter: bool
    last_contact_s: float
    last_term: int
    last_index: int
    is_healthy: bool
    stable_since: str
    """A time in the format of RFC 3339."""


class ClusterHealth(Struct, frozen=True):
    is_healthy: bool
    tolerance: int
    """How many more servers can fail without losing quorum."""
    leader: str = ""
    """The leader's ID. Empty if another server reports its own view."""
    servers: list[ServerHealth] = []
    problems: list[str] = []


class Removed(Struct, frozen=True):
    """The server was removed from the Raft configuration."""


class Transferred(Struct, frozen=True):
    is_done: bool
    """Whether the leader has stepped down."""


class RaftOperation[Result](AuthorizedRpc[Result], frozen=True):
    """A command for the leader, which requires `operator:read` or `operator:write`."""

    METHOD = "raft.operate"
    IS_WRITE = True

    @classmethod
    def from_body_untrusted(cls, body: object) -> Self:
        operations = GetConfiguration | GetHealth | RemovePeer | TransferLeadership
        request: Self = read_untrusted(body, operations, cls.METHOD)
        return request

    def needs(self) -> Iterable[RequiredAccess]:
        access = AccessLevel.WRITE if self.IS_WRITE else AccessLevel.READ
        return (RequiredAccess(Resource.OPERATOR, access),)


class GetConfiguration(RaftOperation[RaftConfiguration], frozen=True, tag="configuration"):
    IS_WRITE = False

    arguments: tuple[ConsistencyMode]
    hops: int


class GetHealth(RaftOperation[ClusterHealth], frozen=True, tag="health"):
    """Also allowed for an agent's token, meaning one with `node:write` on some node."""

    IS_WRITE = False

    arguments: tuple[()]
    hops: int

    def missing(self, authorizer: Authorizer) -> RequiredAccess | None:
        # Many agents have no token before ACLs are enforced.
        is_agent = authorizer is not strict(authorizer) or authorizer.allows_some(
            Resource.NODE, AccessLevel.WRITE, ""
        )
        return None if is_agent else super().missing(authorizer)


class RemovePeer(RaftOperation[Removed], frozen=True, tag="remove"):
    arguments: tuple[str, str]
    """Either "id" or "address", and the server's value for it."""
    hops: int


class TransferLeadership(RaftOperation[Transferred], frozen=True, tag="transfer"):
    arguments: tuple[str]
    """The ID of the next leader, or "" for any voter."""
    hops: int
