"""ACL middleware: resolves a request's token and authorizes it before the handler runs."""

from collections.abc import Awaitable
from functools import partial
from typing import TypeVar

from svcmesh.acl.deferred_authorizer import decided
from svcmesh.acl.resolver import AclResolver
from svcmesh.api.common.authorization import (
    OF_AGENT,
    AuthRequirement,
    Permission,
    RequestAuth,
    filtered_header,
    given_secret,
    seen,
)
from svcmesh.api.common.permissions import CATALOG, OPEN
from svcmesh.api.components import Call, Handler
from svcmesh.net.http.cache import Question
from svcmesh.net.http.messages import Answer, Pending, Response
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN

T = TypeVar("T")


def admitting(judge: AclResolver, path: str, handler: Handler, permission: Permission) -> Handler:
    """Wrap `handler` so that it runs only for requests that satisfy `permission`."""
    is_agent_path = path.startswith(OF_AGENT)
    # Requests to open endpoints are treated as having no token and no permissions.
    unauthenticated = RequestAuth(judge, OPEN, "", gives_token=False)

    def open_to_all(call: Call) -> Answer | Awaitable[Answer]:
        TOKEN.set(ANONYMOUS)
        call.asker = unauthenticated
        return handler(call)

    def handle(call: Call) -> Answer | Awaitable[Answer]:
        given = given_secret(call)
        # This agent's default token does not apply to requests forwarded by other agents.
        secret = given or ("" if call.origin is not None else judge.tokens.default)
        TOKEN.set(secret or ANONYMOUS)
        auth = call.asker = RequestAuth(judge, permission, secret, gives_token=bool(given))
        token = judge.known(secret, of_agent=is_agent_path)
        if token is None:
            return _resolve_then_handle(call, auth, handler)
        auth.enter(call, token)
        return _with_filtered_header(call, handler(call)) if permission.about else handler(call)

    def handle_authenticated(call: Call) -> Answer | Awaitable[Answer]:
        return decided(partial(handle, call)) if judge.asks_others else handle(call)

    return open_to_all if permission.who is AuthRequirement.ANYBODY else handle_authenticated


async def _resolve_then_handle(call: Call, asker: RequestAuth, handler: Handler) -> Answer:
    await asker.find(call)
    answer = _with_filtered_header(call, handler(call))
    return await answer if isinstance(answer, Awaitable) else answer


def question(judge: AclResolver, target: str, gzip: bool, secret: str = "") -> Question | None:
    """Return the cache key for a catalog read, or None if the request needs full handling."""
    if "token=" in target or "%" in target:
        return None
    token = judge.known(secret or judge.tokens.default)
    return None if token is None else (target, gzip, seen(token, bool(secret), CATALOG))


def _with_filtered_header(
    call: Call, answer: Answer | Awaitable[Answer]
) -> Answer | Awaitable[Answer]:
    """Add the filtered-by-ACLs header to `answer`, once it is ready, if results were hidden."""
    if not call.asker.gives_token:
        return answer
    if isinstance(answer, Pending):
        return answer.then(partial(_add_filtered_header, call))
    if isinstance(answer, Awaitable):
        return _add_filtered_header_later(call, answer)
    return _add_filtered_header(call, answer)


async def _add_filtered_header_later(call: Call, awaited: Awaitable[Answer]) -> Answer:
    return _add_filtered_header(call, await awaited)


def _add_filtered_header(call: Call, answer: T) -> T:
    # Build a new mapping, because responses may share their headers.
    if (header := filtered_header(call)) and isinstance(answer, Response):
        answer.headers = answer.headers | header
    return answer
