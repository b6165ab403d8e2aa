"""The base classes of RPCs that require ACL permissions (see `net/rpc/declarations.py`).

A call carries the token on whose behalf it is made (`net/rpc/token_context.py`). A call without a
token comes from an authenticated server. `agent/rpc/rpc_authorization.py` enforces the permissions.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import ClassVar, Protocol, Self

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.acl.denials import strict
from svcmesh.net.rpc import AllowedCallers, Reply, Rpc, RpcMethod, RpcMethods


class AuthorizedRpc[Result](Rpc[Result], frozen=True):
    """An RPC whose handler runs only if the caller's token has the permissions in `needs`."""

    CALLERS = AllowedCallers.AUTHORIZED
    IS_WRITE: ClassVar[bool] = False
    """Whether the call has an effect, so that it must not be denied after its handler has run."""
    WAITS_WHILE_LAGGING: ClassVar[bool] = False
    """Whether the token is resolved only after `AclResolver.wait_while_lagging`."""
    RECORDS_DENIAL: ClassVar[bool] = True
    """Whether a denial is logged, and listed as a permission that the token should be given."""

    def needs(self) -> Iterable[RequiredAccess]:
        """Return the ACL permissions that the request requires. The default is `acl:write`."""
        return (RequiredAccess(Resource.ACL, AccessLevel.WRITE),)

    def missing(self, authorizer: Authorizer) -> RequiredAccess | None:
        """Return a permission that the token lacks for this request, or None."""
        return authorizer.first_missing(self.needs())


class NodeRpc[Result](AuthorizedRpc[Result], frozen=True):
    """An RPC that an agent makes about its own node, which requires `node:write`."""

    node: str

    def needs(self) -> Iterable[RequiredAccess]:
        return (RequiredAccess(Resource.NODE, AccessLevel.WRITE, self.node),)


class LenientNodeRpc[Result](NodeRpc[Result], frozen=True):
    """A `NodeRpc` that is not recorded as a denial while ACLs are not enforced.

    Many agents have no token at that stage.
    """

    def missing(self, authorizer: Authorizer) -> RequiredAccess | None:
        return super().missing(authorizer) if authorizer is strict(authorizer) else None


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
        """Record that the caller was denied `need`, and return the error message.

        Raises:
            RpcError: This server has not caught up since its start, so another must decide.
        """


class SelfAuthorizingRpc[Result](Rpc[Result], frozen=True):
    """An RPC whose handler authorizes the caller and filters the response itself."""

    CALLERS = AllowedCallers.AUTHORIZED
    IS_WRITE: ClassVar[bool] = False
    """Whether the call has an effect."""

    @classmethod
    def handled_by(  # type: ignore[override]  # so that a handler cannot omit the caller
        cls,
        handler: Callable[[Self, float, Caller | None], Awaitable[Result]],
        direct: Callable[[Self, Reply[Result]], bool] | None = None,
    ) -> RpcMethods:
        """Like `Rpc.handled_by`, but `handler` also receives the caller.

        The caller is None if ACLs are disabled, or if a server calls on its own behalf. `direct` is
        used only for such calls.
        """
        return {cls.METHOD: RpcMethod(cls, handler, direct)}
