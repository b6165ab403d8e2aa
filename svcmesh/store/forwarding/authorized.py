"""Wrappers that authorize store RPCs against the caller's token and filter their results."""

from collections.abc import Callable
from functools import partial

from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.acl.rpc_methods import Caller, Handler, SelfAuthorizing
from svcmesh.errors import DecodeError
from svcmesh.net.rpc import Body, RpcError
from svcmesh.store.forwarding.batches import unpack_write_untrusted
from svcmesh.store.forwarding.forwarder import REFUSED, WRITES
from svcmesh.store.forwarding.permissions import (
    TRANSACTION,
    filter_result,
    missing_for_query,
    missing_for_write,
)
from svcmesh.store.state import CommandKind
from svcmesh.store.state.machine import StoreState


def authorize_queries(handler: Handler) -> SelfAuthorizing:
    """Wrap the `store.query` handler to authorize each query and filter its result."""
    return SelfAuthorizing(partial(_query, handler))


def authorize_writes(handler: Handler, state: StoreState) -> SelfAuthorizing:
    """Wrap the `store.writes` handler to authorize each write in a batch separately."""
    return SelfAuthorizing(partial(_write, handler, state))


def authorize_renewals(handler: Handler, state: StoreState) -> SelfAuthorizing:
    """Wrap the `session.renew` handler to require `session:write` on the session's node."""
    return SelfAuthorizing(partial(_renew, handler, state))


async def _check(caller: Caller, missing: Callable[[Authorizer], RequiredAccess | None]) -> None:
    """Deny an RPC if the caller's token lacks the permission that `missing` returns.

    Before denying, the token is resolved again from current ACL data, which may grant more.
    """
    if missing(await caller.authorizer()) is not None:
        caller.check(missing(await caller.current_authorizer()))


async def _query(handler: Handler, caller: Caller, body: Body, timeout_s: float) -> Body:
    match body:
        case [str() as name, list() as arguments, *_]:
            await _check(caller, lambda authorizer: _first_missing(authorizer, name, arguments))
        case _:
            return await handler(body, timeout_s)
    index, value, *more = await handler(body, timeout_s)
    # Authorize again, because the query may have blocked for a long time.
    authorizer = await caller.authorizer()
    caller.check(_first_missing(authorizer, name, arguments))
    return [index, await filter_result(authorizer, name, value), *more]


def _first_missing(
    authorizer: Authorizer, name: str, arguments: list[Body]
) -> RequiredAccess | None:
    try:
        return missing_for_query(authorizer, name, arguments)
    except (LookupError, TypeError, ValueError) as error:
        raise RpcError(REFUSED, f"{name}: invalid arguments") from error


async def _write(
    handler: Handler, state: StoreState, caller: Caller, body: Body, timeout_s: float
) -> Body:
    authorizer = await caller.authorizer()
    match body:
        case [[_, *_] as writes, int() as hops]:
            denied, allowed, kinds = dict[int, Body](), list[Body](), list[CommandKind]()
        case _:
            return await handler(body, timeout_s)
    checked = [_authorize_untrusted(authorizer, packed, state) for packed in writes]
    if any(need is not None for _, need in checked):
        authorizer = await caller.current_authorizer()
        checked = [_authorize_untrusted(authorizer, packed, state) for packed in writes]
    for number, (packed, (kind, need)) in enumerate(zip(writes, checked, strict=True)):
        if need is not None:
            denied[number] = ["error", caller.record_denial(need)]
        else:
            allowed.append(packed)
            kinds.append(kind)
    verdicts = await handler([allowed, hops], timeout_s) if allowed else ()
    filtered = [
        await _filter_verdict(authorizer, *each) for each in zip(kinds, verdicts, strict=False)
    ]
    rest = iter(filtered)
    return [denied.get(number) or next(rest) for number in range(len(writes))]


def _authorize_untrusted(
    authorizer: Authorizer, packed: Body, state: StoreState
) -> tuple[CommandKind, RequiredAccess | None]:
    """Return the kind of a write, and the permission that it lacks, if any."""
    try:
        kind, command = unpack_write_untrusted(packed)
        return kind, missing_for_write(authorizer, kind, command, state.sessions)
    except (DecodeError, LookupError, TypeError, ValueError) as error:
        raise RpcError(REFUSED, f"{WRITES}: {error!r:.100}") from error


async def _filter_verdict(authorizer: Authorizer, kind: CommandKind, verdict: Body) -> Body:
    match verdict:
        case ["ok", value] if kind is CommandKind.TRANSACTION:
            return ["ok", await filter_result(authorizer, TRANSACTION, value)]
        case _:
            return verdict


async def _renew(
    handler: Handler, state: StoreState, caller: Caller, body: Body, timeout_s: float
) -> Body:
    await caller.authorizer()  # Rejects an unknown token, even for an unknown session.
    session = None
    if isinstance(body, list) and body and isinstance(body[0], str):
        session = state.sessions.get(body[0])
    if session is not None:
        need = RequiredAccess(Resource.SESSION, AccessLevel.WRITE, session.node)
        await _check(caller, lambda authorizer: authorizer.missing(need))
    return await handler(body, timeout_s)
