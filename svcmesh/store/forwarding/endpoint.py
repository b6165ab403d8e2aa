"""The server's side of the store RPCs that other agents forward: writes, queries and renewals.

Each command or query is decoded once. The same object is checked against the caller's token, is
executed, and filters its own result.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from svcmesh.acl.authorizer import Authorizer, RequiredAccess
from svcmesh.acl.rpc_methods import Caller
from svcmesh.errors import DecodeError, SvcmeshError
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.rpc import ErrorCode, Reply, RpcError, RpcMethods, seconds_untrusted
from svcmesh.net.rpc.bodies import read_untrusted
from svcmesh.store.forwarding.batches import verdict_of
from svcmesh.store.forwarding.client import StoreClient
from svcmesh.store.forwarding.forwarder import for_rpc, wait_limit_s
from svcmesh.store.forwarding.messages import ApplyWrites, QueryResponse, RenewSession, RunQuery
from svcmesh.store.results import NoLeaderError
from svcmesh.store.server.server import StoreServer
from svcmesh.store.state import CommandAnswer, CommandError
from svcmesh.store.state.commands import AnyCommand, SessionCreate, session_write_needs
from svcmesh.store.state.entries import decode_forwarded_untrusted
from svcmesh.store.state.reads import QUERIES, AnyQuery
from svcmesh.store.state.records import PackedSession

QUERY_WAIT_S_MAX: Final = 3300.0
"""Limit for forwarded queries: the largest `max_query_time` plus its jitter of one sixteenth."""


class StoreEndpoint:
    """Handles the store RPCs. A handler's `caller` is None if the call needs no authorization."""

    def __init__(self, client: StoreClient, server: StoreServer) -> None:
        self._client, self._server, self._sessions = client, server, server.state.sessions

    @property
    def methods(self) -> RpcMethods:
        return {
            **ApplyWrites.handled_by(self._write, self._begin_writes),
            **RunQuery.handled_by(self._query),
            **RenewSession.handled_by(self._renew),
        }

    def _begin_writes(self, batch: ApplyWrites, reply: Reply[list[CommandAnswer]]) -> bool:
        """Start handling a batch of writes without a task. `reply` receives the results.

        Return False, having done nothing, if `_write` must handle the batch instead, for example
        because this server is not the leader.
        """
        server = self._server
        if not server.consensus.is_leader or not server.session_invalidator.is_settled:
            return False
        try:
            commands = list(map(decode_forwarded_untrusted, batch.writes))
        except CommandError:
            return False
        if not commands or SessionCreate in map(type, commands):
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

    async def _write(
        self, batch: ApplyWrites, _: float, caller: Caller | None
    ) -> list[CommandAnswer]:
        """Apply a batch of writes, and return one result for each.

        The writes come from different clients, so a malformed or denied one does not fail the rest.
        """
        commands, verdicts = dict[int, AnyCommand](), dict[int, CommandAnswer]()
        for position, packed in enumerate(batch.writes):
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
        applied = await self._apply(list(commands.values()), batch.hops) if commands else []
        for (position, command), verdict in zip(commands.items(), applied, strict=False):
            match verdict:
                case ["ok", result] if authorizer is not None:
                    verdict = ["ok", await run_sliced(command.filter_result(result, authorizer))]
            verdicts[position] = verdict
        return [verdicts[position] for position in range(len(batch.writes))]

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
            raise RpcError(ErrorCode.NO_LEADER, str(NoLeaderError()))
        return await for_rpc(self._client.serve_writes(commands, hops=hops))

    async def _query(
        self, request: RunQuery, timeout_s: float, caller: Caller | None
    ) -> QueryResponse:
        query = _query_untrusted(request)
        if caller is not None:
            await _require(caller, partial(query.needs, self._sessions))
        wait_s = seconds_untrusted(
            request.wait_s, max_s=min(QUERY_WAIT_S_MAX, wait_limit_s(timeout_s))
        )
        answer = await for_rpc(
            self._client.serve_query(
                query, mode=request.mode, index=request.index, wait_s=wait_s, hops=request.hops
            )
        )
        value = answer.value
        if caller is not None:
            # Authorize again, because the query may have blocked for a long time.
            authorizer = await caller.authorizer()
            caller.check(authorizer.first_missing(query.needs(self._sessions)))
            value = await run_sliced(query.filter_result(value, authorizer))
        return QueryResponse(answer.index, value, answer.has_leader, answer.last_contact_ms)

    async def _renew(
        self, request: RenewSession, _: float, caller: Caller | None
    ) -> PackedSession | None:
        session_id = request.session_id
        if caller is not None:
            await _require(caller, partial(session_write_needs, self._sessions, session_id))
        return await for_rpc(self._client.serve_renew(session_id, hops=request.hops))


def _query_untrusted(request: RunQuery) -> AnyQuery:
    kind = request.kind
    if kind not in QUERIES:
        raise RpcError(ErrorCode.REFUSED, f"unknown query {kind!r:.50}")
    try:
        query: AnyQuery = read_untrusted(request.arguments, QUERIES[kind], kind)
    except DecodeError as error:
        raise RpcError(ErrorCode.REFUSED, f"{kind}: invalid arguments") from error
    return query


async def _require(caller: Caller, needs: Callable[[], Iterable[RequiredAccess]]) -> None:
    """Deny the RPC unless the caller's token has the permissions that `needs` returns.

    Before denying, the token is resolved again from current ACL data, which may grant more.
    """
    if (await caller.authorizer()).first_missing(needs()) is not None:
        caller.check((await caller.current_authorizer()).first_missing(needs()))
