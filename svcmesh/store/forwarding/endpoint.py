"""The server's side of the store RPCs that other agents forward: writes, queries and renewals.

Each command or query is decoded once. The same object is checked against the caller's token, is
executed, and filters its own result.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from svcmesh.acl.authorizer import Authorizer, RequiredAccess
from svcmesh.acl.rpc_methods import Caller, RpcMethod, RpcMethods, SelfAuthorizing
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.rpc import Body, RpcError, seconds_untrusted
from svcmesh.net.rpc.bodies import read_call_untrusted, read_untrusted
from svcmesh.net.rpc.errors import NO_LEADER
from svcmesh.net.rpc.serving import Reply
from svcmesh.store.forwarding.batches import verdict_of
from svcmesh.store.forwarding.client import StoreClient
from svcmesh.store.forwarding.forwarder import QUERY, REFUSED, RENEW, WRITES, for_rpc, wait_limit_s
from svcmesh.store.results import UNKNOWN_QUERY, ConsistencyMode, NoLeaderError
from svcmesh.store.server.server import StoreServer
from svcmesh.store.state import CommandAnswer, CommandError
from svcmesh.store.state.commands import AnyCommand, SessionCreate, session_write_needs
from svcmesh.store.state.entries import decode_forwarded_untrusted
from svcmesh.store.state.reads import QUERIES, AnyQuery

QUERY_WAIT_S_MAX: Final = 3300.0
"""Limit for forwarded queries: the largest `max_query_time` plus its jitter of one sixteenth."""

_Query: Final = tuple[str, list[Any], ConsistencyMode, int, float, int]


class StoreEndpoint:
    """Handles the store RPCs. A handler's `caller` is None if the call needs no authorization."""

    def __init__(self, client: StoreClient, server: StoreServer) -> None:
        self._client, self._server, self._sessions = client, server, server.state.sessions

    @property
    def methods(self) -> RpcMethods:
        return {
            WRITES: RpcMethod(
                partial(self._write, None), SelfAuthorizing(self._write), self._begin_writes
            ),
            QUERY: RpcMethod(partial(self._query, None), SelfAuthorizing(self._query)),
            RENEW: RpcMethod(partial(self._renew, None), SelfAuthorizing(self._renew)),
        }

    def _begin_writes(self, body: Body, reply: Reply) -> bool:
        """Start handling a batch of writes without a task. `reply` receives the results.

        Return False, having done nothing, if `_write` must handle the batch instead, for example
        because this server is not the leader.
        """
        server = self._server
        if not server.consensus.is_leader or not server.session_invalidator.is_settled:
            return False
        match body:
            case [[_, *_] as packed, int()]:
                try:
                    commands = list(map(decode_forwarded_untrusted, packed))
                except CommandError:
                    return False
            case _:
                return False
        if SessionCreate in map(type, commands):
            return False
        verdicts: list[CommandAnswer] = [[]] * len(commands)
        left = len(commands)

        def on_result(position: int, outcome: CommandAnswer | SvcmeshError) -> None:
            nonlocal left
            verdicts[position] = outcome if isinstance(outcome, list) else verdict_of(outcome)
            left -= 1
            if not left:
                reply(verdicts)

        for position, command in enumerate(commands):
            server.commands.begin(command, partial(on_result, position))
        return True

    async def _write(self, caller: Caller | None, body: Body, _: float) -> list[CommandAnswer]:
        """Apply a batch of writes, and return one result for each.

        The writes come from different clients, so a malformed or denied one does not fail the rest.
        """
        writes, hops = read_call_untrusted(body, tuple[list[bytes], int], WRITES)
        commands, verdicts = dict[int, AnyCommand](), dict[int, CommandAnswer]()
        for position, packed in enumerate(writes):
            try:
                commands[position] = decode_forwarded_untrusted(packed)
            except CommandError as error:
                verdicts[position] = ["error", str(error)]
        authorizer = None
        if caller is not None:
            authorizer = await caller.authorizer()
            if self._denied(authorizer, commands):
                authorizer = await caller.current_authorizer()
                for position, need in self._denied(authorizer, commands).items():
                    verdicts[position] = ["error", caller.record_denial(need)]
                    del commands[position]
        applied = await self._apply(list(commands.values()), hops) if commands else []
        for (position, command), verdict in zip(commands.items(), applied, strict=False):
            match verdict:
                case ["ok", result] if authorizer is not None:
                    verdict = ["ok", await run_sliced(command.filter_result(result, authorizer))]
            verdicts[position] = verdict
        return [verdicts[position] for position in range(len(writes))]

    def _denied(
        self, authorizer: Authorizer, commands: dict[int, AnyCommand]
    ) -> dict[int, RequiredAccess]:
        """Return a missing permission for each command that the token may not run."""
        return {
            position: need
            for position, command in commands.items()
            if (need := authorizer.first_missing(command.needs(self._sessions))) is not None
        }

    async def _apply(self, commands: list[AnyCommand], hops: int) -> list[CommandAnswer]:
        consensus = self._server.consensus
        if not consensus.is_leader and consensus.is_resuming:
            # The sender may have reported an unknown outcome long ago, and written newer values
            # since. If it is still waiting, it retries.
            raise RpcError(NO_LEADER, str(NoLeaderError()))
        return await for_rpc(self._client.serve_writes(commands, hops=hops))

    async def _query(self, caller: Caller | None, body: Body, timeout_s: float) -> Body:
        kind, arguments, mode, index, wait_s, hops = read_call_untrusted(body, _Query, QUERY)
        query = _query_untrusted(kind, arguments)
        if caller is not None:
            await _require(caller, partial(query.needs, self._sessions))
        wait_s = min(seconds_untrusted(wait_s, max_s=QUERY_WAIT_S_MAX), wait_limit_s(timeout_s))
        answer = await for_rpc(
            self._client.serve_query(query, mode=mode, index=index, wait_s=wait_s, hops=hops)
        )
        value = answer.value
        if caller is not None:
            # Authorize again, because the query may have blocked for a long time.
            authorizer = await caller.authorizer()
            caller.check(authorizer.first_missing(query.needs(self._sessions)))
            value = await run_sliced(query.filter_result(value, authorizer))
        return [answer.index, value, answer.has_leader, answer.last_contact_ms]

    async def _renew(self, caller: Caller | None, body: Body, _: float) -> Body:
        session_id, hops = read_call_untrusted(body, tuple[str, int], RENEW)
        if caller is not None:
            await _require(caller, partial(session_write_needs, self._sessions, session_id))
        return await for_rpc(self._client.serve_renew(session_id, hops=hops))


def _query_untrusted(kind: str, arguments: list[Any]) -> AnyQuery:
    if kind not in QUERIES:
        raise RpcError(REFUSED, f"{UNKNOWN_QUERY} {kind!r:.50}")
    try:
        query: AnyQuery = read_untrusted(arguments, QUERIES[kind], kind)
    except DecodeError as error:
        raise RpcError(REFUSED, f"{kind}: invalid arguments") from error
    return query


async def _require(caller: Caller, needs: Callable[[], Iterable[RequiredAccess]]) -> None:
    """Deny the RPC unless the caller's token has the permissions that `needs` returns.

    Before denying, the token is resolved again from current ACL data, which may grant more.
    """
    if (await caller.authorizer()).first_missing(needs()) is not None:
        caller.check((await caller.current_authorizer()).first_missing(needs()))
