"""The RPCs between `svcmesh init` and a server, on enrollment connections (`net/rpc/security.py`).

A host first sends `Hello` to a server that it has not verified. It sends `Join` on a second
connection, after the server has proved that it belongs to the CA that the join token pins.
"""

from msgspec import Struct

from svcmesh.acl.join_tokens import JoinRole
from svcmesh.net.rpc import AllowedCallers, Rpc


class Greeting(Struct, frozen=True, array_like=True):
    """A server's response to `Hello`. Nothing in it is secret or authenticated."""

    ca_certificate: bytes
    """The certificate of `ca_key_file` in PEM format. Empty if the server has no such key."""
    now_utc: float


class Hello(Rpc[Greeting], frozen=True):
    """Asks for the CA and the time. Any host may call it, because both are public."""

    METHOD = "enrollment.hello"
    CALLERS = AllowedCallers.ALL


class ServerSecrets(Struct, frozen=True, array_like=True):
    """The secrets that only servers receive. They give full control of all datacenters."""

    ca_key: bytes
    wan_key: bytes
    """Empty if WAN gossip is disabled."""
    wan_addresses: tuple[str, ...]
    """The WAN gossip addresses of the servers outside the new server's datacenter."""
    replication_token: str = ""
    """Set for a server that joins a secondary datacenter."""

    def __repr__(self) -> str:
        """Omit the secrets, because the result may be logged."""
        return "ServerSecrets()"


class Grant(Struct, frozen=True, array_like=True):
    """A server's response to `Join`: what the host needs to write its configuration."""

    primary_datacenter: str
    ca_certificates: bytes
    """All certificates in `ca_file`."""
    lan_key: bytes = b""
    """Empty for a new datacenter, which generates its own."""
    lan_addresses: tuple[str, ...] = ()
    """The LAN gossip addresses of the datacenter's other live servers."""
    server: ServerSecrets | None = None
    """None for a client."""
    is_ephemeral: bool = False
    """Whether the node's name and agent token are released once the host is gone."""
    restricts_envoy_config: bool = False
    """The server's `acl.restrict_envoy_config`, which the host adopts."""

    def __repr__(self) -> str:
        """Omit the secrets, because the result may be logged."""
        return "Grant()"


class Join(Rpc[Grant], frozen=True):
    """Exchanges a join token for a `Grant`. Any host may call it; the token authenticates it.

    The call can be repeated, because the host chooses the secret of the ACL token that it creates.
    A host sends a secret from an earlier run only if `HasAclToken` confirms it, because that token
    may have been deleted on purpose.

    The error code is `BUSY` if a live member has the name, but may be about to fail.
    """

    METHOD = "enrollment.join"
    CALLERS = AllowedCallers.ALL

    token_id: str
    token_secret: str
    role: JoinRole
    name: str
    """The node name, or for the role `datacenter` the name of the new datacenter."""
    acl_secret: str
    """The secret ID for the node's agent token, or for the datacenter's replication token."""
    node_id: str = ""
    """The ID of a host that joins again. It is public, so it only decides whether to wait."""

    def __repr__(self) -> str:
        """Omit the secrets, because the result may be logged."""
        return f"Join({self.role})"


class HasAclToken(Rpc[bool], frozen=True):
    """Asks whether the ACL token that an earlier `Join` requested exists, with the same secret.

    Any host may call it; the join token authenticates it.
    """

    METHOD = "enrollment.has-token"
    CALLERS = AllowedCallers.ALL

    request: Join
