"""Authorizes incoming RPCs against the permissions that each method declares.

The declaration types are in `acl/rpc_methods.py`.
"""

from functools import partial

from svcmesh.acl.authorizer import Authorizer, RequiredAccess
from svcmesh.acl.deferred_authorizer import decided
from svcmesh.acl.resolver import (
    NOT_FOUND,
    AclResolver,
    AclUnavailableError,
    ResolvedToken,
    UnknownTokenError,
    denial_message,
)
from svcmesh.acl.rpc_methods import (
    AllowedCallers,
    Handler,
    PermissionCheck,
    RpcMethod,
    RpcMethods,
    RpcNotification,
    SelfAuthorizing,
)
from svcmesh.net.rpc import Body, Methods, RpcError
from svcmesh.net.rpc.errors import NO_LEADER
from svcmesh.net.rpc.serving import Reply
from svcmesh.net.rpc.token_context import CALLER, TOKEN
from svcmesh.store.forwarding.forwarder import REFUSED


def authorized_methods(offers: RpcMethods, resolver: AclResolver | None) -> Methods:
    """Wrap the RPC methods with ACL checks.

    If ACLs are disabled (`resolver` is None), only the restriction of server-only methods applies.
    """
    calls = {name: method for name, method in offers.items() if isinstance(method, RpcMethod)}
    return Methods(
        {name: _guarded(resolver, method) for name, method in calls.items()},
        {
            name: method.handler
            for name, method in offers.items()
            if isinstance(method, RpcNotification)
        },
        frozenset(
            name for name, method in offers.items() if method.requires is AllowedCallers.SERVERS
        ),
        {
            name: method.direct if resolver is None else partial(_handle_directly, resolver, method)
            for name, method in calls.items()
            if method.direct is not None
        },
    )


class _Caller:
    """Implements the `Caller` protocol for an RPC that carries an ACL token."""

    def __init__(self, resolver: AclResolver, token: str) -> None:
        self._resolver, self._token = resolver, token
        self._resolved: ResolvedToken | None = None

    async def authorizer(self) -> Authorizer:
        try:
            self._resolved = await self._resolver.find(self._token)
        except UnknownTokenError as error:
            message = f"denied an RPC from the agent at {CALLER.get()}"
            self._resolver.denial_log.record_unknown_token(CALLER.get(), message, str(error))
            raise RpcError(REFUSED, str(error)) from error
        except AclUnavailableError as error:
            # Another server may be able to resolve the token.
            raise RpcError(NO_LEADER, str(error)) from error
        return self._resolved.authorizer

    async def current_authorizer(self) -> Authorizer:
        await self._resolver.catch_up(self._token)
        return await self.authorizer()

    def check(self, need: RequiredAccess | None) -> None:
        if need is not None:
            raise RpcError(REFUSED, self.record_denial(need))

    def record_denial(self, need: RequiredAccess) -> str:
        assert self._resolved is not None
        return self._resolver.deny(self._resolved, need, f"an RPC from the agent at {CALLER.get()}")


def _guarded(resolver: AclResolver | None, method: RpcMethod) -> Handler:
    handler, requirement = method.handler, method.requires
    if resolver is None or isinstance(requirement, AllowedCallers):
        return handler

    async def guarded(body: Body, timeout_s: float) -> Body:
        token = TOKEN.get()
        if token is None:
            return await handler(body, timeout_s)
        if not resolver.asks_others:
            return await authorize_and_call(token, body, timeout_s)
        try:
            return await decided(lambda: authorize_and_call(token, body, timeout_s))
        except AclUnavailableError as error:
            raise RpcError(NO_LEADER, str(error)) from error

    async def authorize_and_call(token: str, body: Body, timeout_s: float) -> Body:
        caller = _Caller(resolver, token)
        if isinstance(requirement, SelfAuthorizing):
            return await requirement.handler(caller, body, timeout_s)
        if requirement(await caller.authorizer(), body) is not None:
            caller.check(requirement(await caller.current_authorizer(), body))
        return await handler(body, timeout_s)

    return guarded


def _handle_directly(resolver: AclResolver, method: RpcMethod, body: Body, reply: Reply) -> bool:
    """Handle an RPC without creating a task. Return False to fall back to the regular handler.

    This fast path requires a token that can be resolved without waiting.
    """
    token, requirement, begin = TOKEN.get(), method.requires, method.direct
    assert begin is not None
    if token is None or isinstance(requirement, AllowedCallers):
        return begin(body, reply)
    if resolver.asks_others or isinstance(requirement, SelfAuthorizing):
        return False
    if _denial(resolver, token, requirement, body) is not None:
        return False
    # The call may block for a long time, so authorize it again before replying.
    return begin(body, lambda answer: reply(_denial(resolver, token, requirement, body) or answer))


def _denial(
    resolver: AclResolver, token: str, missing: PermissionCheck, body: Body
) -> RpcError | None:
    resolved = resolver.known(token)
    if resolved is None:
        return RpcError(REFUSED, NOT_FOUND)
    need = missing(resolved.authorizer, body)
    # Do not log here: a request that is denied on the fast path is denied again by `_guarded`.
    return None if need is None else RpcError(REFUSED, denial_message(resolved.accessor, need))
