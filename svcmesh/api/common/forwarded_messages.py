"""The RPCs that carry an HTTP request to another agent, and its response.

They are open to any agent, because the receiver authorizes the request as it does a client's.
"""

from msgspec import Struct

from svcmesh.net.rpc import AllowedCallers, Rpc


class PackedResponse(Struct, frozen=True, array_like=True):
    """An HTTP response from another agent."""

    status: int
    headers: dict[str, str]
    content: bytes
    run: str
    """Identifies the server process that responded."""


class PackedRequest(Rpc[PackedResponse], frozen=True):
    """An HTTP request for a server in another datacenter."""

    METHOD = "http"
    CALLERS = AllowedCallers.ALL

    method: str
    target: str
    headers: dict[str, str]
    content: bytes
    origin: str
    """The node name of the agent that received the client's request."""
    run: str
    """Identifies the server process that issued the request's index. Empty if unknown."""


class PrimaryRequest(PackedRequest, frozen=True):
    """An ACL or service mesh write for a server in the primary datacenter."""

    METHOD = "acl.primary"


class LeaderRequest(Rpc[PackedResponse], frozen=True):
    """An HTTP request for the local Raft leader, such as an ACL or service mesh request."""

    METHOD = "acl.request"
    CALLERS = AllowedCallers.ALL

    request: PackedRequest
    hops: int

    @property
    def is_read(self) -> bool:
        return self.request.method == "GET"
