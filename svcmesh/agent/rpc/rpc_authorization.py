"""Decodes incoming RPCs, and authorizes them against the permissions that each one declares.

The permission check and the handler get the same request object. The declaration types are in
`net/rpc/declarations.py` and `acl/rpc_methods.py`.
"""

import logging
from functools import partial
from typing import Any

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
from svcmesh.acl.rpc_methods import AuthorizedRpc, SelfAuthorizingRpc
from svcmesh.errors import DecodeError
from svcmesh.net.rpc import (
    AllowedCallers,
    ErrorCode,
    Methods,
    Reply,
    Rpc,
    RpcError,
    RpcMethod,
    RpcMethods,
)
from svcmesh.net.rpc.declarations import RpcMessage
from svcmesh.net.rpc.token_context import CALLER, TOKEN

logger = logging.getLogger("rpc")


def authorized_methods(offers: RpcMethods, resolver: AclResolver | None) -> Methods:
    """Wrap the handlers with decoding and ACL checks, for an `RpcServer`.

    If ACLs are disabled (`resolver` is None), only the restriction of server-only methods applies.
    """
    calls = {name: one for name, one in offers.items() if issubclass(one.message, Rpc)}
    return Methods(
        {name: partial(_handle_untrusted, resolver, one) for name, one in calls.items()},
        {
            name: partial(_handle_notification_untrusted, one)
            for name, one in offers.items()
            if name not in calls
        },
        frozenset(
            name for name, one in offers.items() if one.message.CALLERS is AllowedCallers.SERVERS
        ),
        {
            name: partial(_handle_directly_untrusted, resolver, one)
            for name, one in calls.items()
            if one.direct is not None
        },
    )


class _Caller:
    """Implements the `Caller` protocol for an RPC that carries an ACL token."""

    def __init__(self, resolver: AclResolver, token: str, *, records_denial: bool = True) -> None:
        self._resolver, self._token, self._records_denial = resolver, token, records_denial
        self._resolved: ResolvedToken | None = None

    async def authorizer(self) -> Authorizer:
        try:
            self._resolved = await self._resolver.find(self._token)
        except UnknownTokenError as error:
            if self._records_denial:
                message = f"denied an RPC from the agent at {CALLER.get()}"
                self._resolver.denial_log.record_unknown_token(CALLER.get(), message, str(error))
            else:
                self._resolver.denial_log.count_unknown_token()
            raise RpcError(ErrorCode.REFUSED, str(error)) from error
        except AclUnavailableError as error:
            # Another server may be able to resolve the token.
            raise RpcError(ErrorCode.NO_LEADER, str(error)) from error
        return self._resolved.authorizer

    async def current_authorizer(self) -> Authorizer:
        await self._resolver.catch_up(self._token)
        return await self.authorizer()

    async def wait_while_lagging(self) -> None:
        try:
            await self._resolver.wait_while_lagging()
            await self._resolver.confirm(self._token)
        except (AclUnavailableError, UnknownTokenError) as error:
            raise RpcError(ErrorCode.NO_LEADER, str(error)) from error

    async def wait_until_decided(self) -> None:
        try:
            await self._resolver.wait_until_decided(self._token)
        except AclUnavailableError as error:
            raise RpcError(ErrorCode.NO_LEADER, str(error)) from error

    async def is_outdated(self) -> bool:
        """Return whether the token has changed since the last call of `authorizer`."""
        assert self._resolved is not None
        return await self._resolver.is_outdated(self._token, self._resolved)

    def check(self, need: RequiredAccess | None) -> None:
        if need is not None:
            raise RpcError(ErrorCode.REFUSED, self.record_denial(need))

    def record_denial(self, need: RequiredAccess) -> str:
        assert self._resolved is not None
        if self._resolver.is_provisional():
            # The token may have gained the permission. Let the caller try another server.
            raise RpcError(ErrorCode.NO_LEADER, str(AclUnavailableError()))
        if not self._records_denial:
            return denial_message(self._resolved.accessor, need)
        return self._resolver.deny(self._resolved, need, f"an RPC from the agent at {CALLER.get()}")


def _token_to_check(request: RpcMessage) -> str | None:
    """Return the ACL token of the current call, or None if the call needs no permission."""
    return TOKEN.get() if request.CALLERS is AllowedCallers.AUTHORIZED else None


async def _handle_untrusted(
    resolver: AclResolver | None, method: RpcMethod, body: object, timeout_s: float
) -> object:
    request = method.request_untrusted(body)
    token = _token_to_check(request)
    if resolver is None or token is None:
        if isinstance(request, SelfAuthorizingRpc):
            return await method.handler(request, timeout_s, None)
        return await method.handler(request, timeout_s)

    async def authorize_and_call() -> object:
        assert isinstance(request, AuthorizedRpc | SelfAuthorizingRpc)
        if request.IS_WRITE:
            await _Caller(resolver, token).wait_until_decided()
        if isinstance(request, SelfAuthorizingRpc):
            return await method.handler(request, timeout_s, _Caller(resolver, token))
        caller = _Caller(resolver, token, records_denial=request.RECORDS_DENIAL)
        if request.WAITS_WHILE_LAGGING:
            await caller.wait_while_lagging()
        if request.missing(await caller.authorizer()) is not None:
            caller.check(request.missing(await caller.current_authorizer()))
        response = await method.handler(request, timeout_s)
        # While the handler waited, this server may have applied a revocation and later writes.
        if not request.IS_WRITE and await caller.is_outdated():
            caller.check(request.missing(await caller.authorizer()))
        return response

    if not resolver.asks_others:
        return await authorize_and_call()
    try:
        return await decided(authorize_and_call)
    except AclUnavailableError as error:
        raise RpcError(ErrorCode.NO_LEADER, str(error)) from error


def _handle_notification_untrusted(method: RpcMethod, body: object) -> None:
    try:
        message = method.message.from_body_untrusted(body)
    except DecodeError as error:
        # Any peer could flood the log through a method that is open to all.
        is_from_server = method.message.CALLERS is AllowedCallers.SERVERS
        level = logging.WARNING if is_from_server else logging.DEBUG
        logger.log(level, "dropped a malformed RPC notification: %s", error)
    else:
        method.handler(message)


def _handle_directly_untrusted(
    resolver: AclResolver | None, method: RpcMethod, body: object, reply: Reply[object]
) -> bool:
    """Handle an RPC without creating a task. Return False to fall back to the regular handler.

    This fast path requires a token that can be resolved without waiting.
    """
    assert method.direct is not None
    try:
        request = method.message.from_body_untrusted(body)
    except DecodeError:
        return False
    token = _token_to_check(request)
    if resolver is None or token is None:
        return method.direct(request, reply)
    if resolver.asks_others or resolver.is_provisional() or not isinstance(request, AuthorizedRpc):
        return False
    denial = partial(_denial, resolver, token, request)
    if denial(is_use=True) is not None:
        return False
    # The call may block for a long time, so authorize it again before replying.
    return method.direct(request, lambda response: reply(denial(is_use=False) or response))


def _denial(
    resolver: AclResolver, token: str, request: AuthorizedRpc[Any], *, is_use: bool
) -> RpcError | None:
    resolved = resolver.known(token, is_use=is_use)
    if resolved is None:
        return RpcError(ErrorCode.REFUSED, NOT_FOUND)
    need = request.missing(resolved.authorizer)
    # Do not log here: the regular handler denies the request again.
    return (
        None
        if need is None
        else RpcError(ErrorCode.REFUSED, denial_message(resolved.accessor, need))
    )
