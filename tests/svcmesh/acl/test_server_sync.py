"""An agent's calls to its servers: the token, the choice of server, and the request rate."""

import asyncio
from collections.abc import Sequence
from itertools import pairwise
from random import Random
from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.reports import DenialReport
from svcmesh.acl.server_sync import DENIED_RETRY_S, JITTER_S, RETRY_S, ServerSync
from svcmesh.acl.token_sync import PollTokens
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import Address, ErrorCode, RpcError, RpcTimeoutError
from svcmesh.net.rpc.token_context import ANONYMOUS, TOKEN
from tests.support import virtual
from tests.svcmesh.acl.resolvers import configured

SERVERS = [(f"s{number}", 1) for number in range(3)]
INTERVAL_S = 0.5


class Servers:
    """Fake servers that record their calls and fail with `error`, and an agent's client of them."""

    def __init__(self, error=None, alive: Sequence[Address] = SERVERS, token: str = "") -> None:
        self.error, self.called, self.times, self.tokens = error, [], [], set()
        self.replica = Mock(revision=(1, 1), apply_untrusted=AsyncMock())
        own = AgentTokenStore(configured(token), GroupCommitter(DataDir(None)))
        self.sync = ServerSync(self, lambda: alive, own, node_name="n1", rng=Random(1))

    async def call(self, server: Address, _: object, *, timeout_s: float) -> bytes:
        self.called.append(server)
        self.times.append(asyncio.get_running_loop().time())
        self.tokens.add(TOKEN.get())
        if self.error is not None:
            raise self.error
        return b""

    async def follow(self, *, is_awaited: bool = False) -> None:
        following = self.sync.follow(
            PollTokens,
            self.replica,
            wait_s=60,
            interval_s=INTERVAL_S,
            is_awaited=lambda: is_awaited,
        )
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(following, 3 * DENIED_RETRY_S)


DENIED = RpcError(ErrorCode.REFUSED, "Permission denied")


@pytest.mark.parametrize(
    ("error", "is_awaited", "pause_s"),
    [
        (None, False, INTERVAL_S),
        (RpcTimeoutError("slow"), False, RETRY_S),
        (RpcTimeoutError("slow"), True, 0.0),
        (RpcError(ErrorCode.NO_LEADER, "no leader"), False, RETRY_S),
        (DENIED, True, DENIED_RETRY_S),
    ],
)
def test_queries_are_paced_and_move_to_another_server_only_after_an_error(
    error, is_awaited, pause_s
):
    servers = Servers(error)
    virtual.run(servers.follow(is_awaited=is_awaited))
    pauses_s = [later - earlier for earlier, later in pairwise(servers.times)]
    assert pause_s <= min(pauses_s) <= max(pauses_s) <= pause_s + JITTER_S
    assert (len(set(servers.called)) > 1) is (error is not None)
    if error is not None:
        servers.replica.handle_error.assert_called_with(error, is_refused=error is DENIED)


def test_having_no_server_is_not_a_denial() -> None:
    servers = Servers(alive=[])
    virtual.run(servers.follow())
    assert not servers.called
    assert servers.replica.handle_error.call_args.kwargs == {"is_refused": False}


@pytest.mark.parametrize(("token", "sent"), [("agent", "agent"), ("", ANONYMOUS)])
def test_query_carries_the_agent_token_or_else_the_anonymous_token(token: str, sent: str) -> None:
    servers = Servers(token=token)
    virtual.run(servers.follow())
    assert servers.tokens == {sent}


@pytest.mark.parametrize("error", [None, DENIED])
def test_report_reaches_every_server_with_the_agent_token(error: RpcError | None) -> None:
    servers = Servers(error, token="agent")
    virtual.run(servers.sync.send_to_all(DenialReport("n1", False, [])))
    assert (servers.called, servers.tokens) == (SERVERS, {"agent"})


@pytest.mark.parametrize("code", [ErrorCode.UNKNOWN_METHOD, ErrorCode.REFUSED])
def test_older_server_that_lacks_a_report_causes_no_warning(code, caplog) -> None:
    async def main() -> None:
        servers = Servers(RpcError(code, "no"))
        for _ in range(2):
            await servers.sync.send_to_all(DenialReport("n1", False, []))
            await asyncio.sleep(3600)

    virtual.run(main())
    assert ("has not accepted" in caplog.text) is (code == ErrorCode.REFUSED)
