"""Declarations of the RPC methods on port 8300, with the permissions that they require.

A call carries the token on whose behalf it is made (`net/rpc/token_context.py`). A call without a
token comes from an authenticated server. `agent/rpc_authorization.py` enforces the permissions.
"""

from collections.abc import Awaitable, Callable, Mapping
from enum import Enum, auto
from typing import Final, Protocol

from msgspec import Struct

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.net.rpc import Body
from svcmesh.net.rpc.serving import Reply

Handler = Callable[[Body, float], Awaitable[Body]]
PermissionCheck = Callable[[Authorizer, Body], RequiredAccess | None]
"""Returns the permission that a call lacks, or None.

Must accept malformed bodies, which the handler rejects.
"""


class AllowedCallers(Enum):
    """The callers allowed to use an RPC method that requires no ACL permission."""

    ALL = auto()
    """Any caller. The method is public, or its handler authorizes the call."""
    SERVERS = auto()
    """Only servers, because the responses are unfiltered."""


class Caller(Protocol):
    """The identity on whose behalf an RPC is made."""

    async def authorizer(self) -> Authorizer:
        """Return the authorizer for the caller's token.

        Raises:
            RpcError: The token is unknown or cannot be resolved now.
        """

    async def current_authorizer(self) -> Authorizer:
        """Like `authorizer`, but catch up with the leader first. Use it to confirm a denial.

        A follower may not have applied a change that was already acknowledged to the caller.
        """

    def check(self, need: RequiredAccess | None) -> None:
        """Deny the call because it lacks `need`. Do nothing if `need` is None.

        Raises:
            RpcError: The call is denied.
        """

    def record_denial(self, need: RequiredAccess) -> str:
        """Record that the caller was denied `need`, and return the error message."""


class SelfAuthorizing(Struct, frozen=True):
    """Marks an RPC method whose handler authorizes the caller and filters results itself."""

    handler: Callable[[Caller, Body, float], Awaitable[Body]]
    """Called instead of `RpcMethod.handler`."""


class RpcMethod(Struct, frozen=True):
    """An RPC method and its access rule. `handler` receives the body and the seconds left."""

    handler: Handler
    requires: AllowedCallers | PermissionCheck | SelfAuthorizing
    direct: Callable[[Body, Reply], bool] | None = None
    """Fast path that responds without creating a task, if it can (`rpc.Methods`)."""


class RpcNotification(Struct, frozen=True):
    """A one-way RPC method, which sends no response."""

    handler: Callable[[Body], None]
    requires: AllowedCallers


RpcMethods = Mapping[str, RpcMethod | RpcNotification]
"""RPC methods by name."""


def requires(resource: Resource, access: AccessLevel) -> PermissionCheck:
    """Return a permission check that requires `access` on `resource`."""
    need = RequiredAccess(resource, access)
    return lambda authorizer, _: authorizer.missing(need)


def requires_named_write(resource: Resource) -> PermissionCheck:
    """Return a check that requires write access to the name in the body's first element."""

    def missing(authorizer: Authorizer, body: Body) -> RequiredAccess | None:
        name = body[0] if isinstance(body, list) and body and isinstance(body[0], str) else ""
        return authorizer.missing(RequiredAccess(resource, AccessLevel.WRITE, name))

    return missing


requires_node_write: Final = requires_named_write(Resource.NODE)
"""For calls that an agent makes about its own node."""
