"""ACL enforcement on the RPC port: every method is authorized, and responses are filtered."""

import asyncio
from contextlib import suppress
from contextvars import copy_context
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import msgpack
import pytest

from svcmesh.acl.agent_tokens import AgentTokenStore
from svcmesh.acl.authorizer import Authorizer
from svcmesh.acl.deferred_authorizer import UndecidedError
from svcmesh.acl.reports import DenialReport
from svcmesh.acl.resolver import AclUnavailableError, ResolvedToken
from svcmesh.acl.token_cache import ResolveToken
from svcmesh.acl.token_sync import PollTokens
from svcmesh.acl.usage_reports import UsageReport
from svcmesh.agent.rpc.rpc_authorization import authorized_methods
from svcmesh.cluster.wan.pool import wan_client
from svcmesh.cluster.wan.summaries.listing import ListGlobalServices
from svcmesh.config import load_config
from svcmesh.lib.disk.data_dir import DataDir
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.net.rpc import ErrorCode, Reply, RpcError
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.net.rpc.watchdog import Ping
from svcmesh.store.forwarding.endpoint import StoreEndpoint
from svcmesh.store.forwarding.messages import ApplyWrites
from svcmesh.store.forwarding.operator_messages import RaftOperation
from svcmesh.store.results import ReadResult
from svcmesh.store.server.transport import RaftMessage
from svcmesh.store.state import encode_command
from svcmesh.store.state.commands import KvSet
from svcmesh.store.state.machine import StoreState
from tests.support.builders import new_acl_resolver
from tests.svcmesh.acl.resolvers import resolver_for
from tests.svcmesh.api.acl_fakes import Tokens
from tests.svcmesh.net.rpc.simulated_pool import outcome_of
from tests.svcmesh.net.rpc.wire import received
from tests.svcmesh.store.state.logs import run_query


class Server:
    """A fake server whose RPC methods are wrapped with the real authorization."""

    def __init__(self, permissions: dict[str, str], *, is_lenient: bool = False) -> None:
        self.state, self.written = StoreState(), list[Any]()
        for command in (KvSet("a/1", b"x", 0), KvSet("b/1", b"y", 0)):
            index = self.state.index + 1
            entry = encode_command(command, wall_ms=1, accessor="")
            assert self.state.apply(index, entry)[0] == "ok"
        self.tokens = Tokens(permissions)
        config = load_config({"dev": True}, [])
        own = AgentTokenStore(config.acl, GroupCommitter(DataDir(None)))
        self.resolver = new_acl_resolver(
            own, self.tokens, node_name="n1", is_lenient=lambda: is_lenient
        )
        leader = SimpleNamespace(state=self.state, consensus=SimpleNamespace(is_leader=True))
        self.endpoint = StoreEndpoint(self, leader)
        self.methods = authorized_methods(
            {
                **self.endpoint.methods,
                **RaftOperation.handled_by(self.answer),
                **DenialReport.handled_by(self.answer),
                **UsageReport.handled_by(self.answer),
                **PollTokens.handled_by(self.answer),
            },
            self.resolver,
        )

    async def answer(self, body: Any, _: float) -> Any:
        self.written.append(body)
        return []

    async def serve_query(self, query: Any, **_: object) -> ReadResult:
        found = run_query(self.state, query)
        return ReadResult(found.index, found.value)

    async def serve_writes(self, commands: list[Any], *, hops: int) -> Any:
        self.written += commands
        return [["ok", True]] * len(commands)

    def call(self, token: str | None, method: str, body: Any) -> Any:
        async def work() -> Any:
            TOKEN.set(token)
            return received(await self.methods.calls[method](body, 1.0))

        return asyncio.run(work())


def query(name: str, *arguments: object) -> list[object]:
    return [name, list(arguments), "default", 0, 0.0, 1]


def writes(*commands: tuple[str, list[object]]) -> list[object]:
    return [[msgpack.packb(list(command)) for command in commands], 1]


async def test_remote_services_are_filtered_by_read_permission() -> None:
    class Wan:
        knows_datacenters = True

        async def services(self) -> object:
            return [["web", []], ["db", []]]

    server = Server({"a": "service:r:web"})
    TOKEN.set("a")
    methods = authorized_methods(wan_client.offered(Wan()), server.resolver)
    assert await methods.calls[ListGlobalServices.METHOD](None, 1.0) == [["web", []]]


def test_reads_are_filtered_and_writes_are_authorized_individually() -> None:
    server = Server({"a": "key:w:a/*"})
    _, rows, *_ = server.call("a", "store.query", query("kv.list", ""))
    assert [row[0] for row in rows] == ["a/1"]
    one, other = ("kv.set", ["a/2", b"", 0]), ("kv.set", ["b/2", b"", 0])
    verdicts = server.call("a", "store.writes", writes(one, other, one))
    assert [verdict for verdict, _ in verdicts] == ["ok", "error", "ok"]
    assert server.written == [KvSet("a/2", b"", 0)] * 2
    with pytest.raises(RpcError, match="ACL not found"):
        server.call("unknown", "store.writes", writes(one))


def test_without_enforcement_anonymous_agents_can_report_but_not_replicate_tokens() -> None:
    server = Server({"anonymous": ""}, is_lenient=True)
    server.call("anonymous", "acl.report", ["n7", True, []])
    with pytest.raises(RpcError, match="Permission denied"):
        server.call("anonymous", "acl.book", ["n7", 0, 0])
    assert not server.resolver.denials.by_token()


@pytest.mark.parametrize(
    ("method", "body", "is_logged"),
    [("acl.report", ["n7", False, []], True), ("acl.usage", ["n7", 0, {}, {}, []], False)],
)
def test_unknown_token_is_counted_for_both_reports_but_logged_for_one(
    caplog, method, body, is_logged
):
    server = Server({})
    with pytest.raises(RpcError, match="ACL not found"):
        server.call("unknown", method, body)
    assert not server.written
    assert server.resolver.denial_log.counted == {"refused.unknown-token": 1}
    assert ("denied an RPC" in caplog.text) is is_logged


def test_agent_token_can_read_server_health_but_not_change_raft() -> None:
    server = Server({"agent": "node:w:n1", "person": "node:r:*"})
    server.call("agent", "raft.operate", ["health", [], 1])
    for token, verb, arguments in (
        ("person", "health", []),
        ("agent", "configuration", ["default"]),
        ("agent", "remove", ["id", "s1"]),
    ):
        with pytest.raises(RpcError, match="Permission denied"):
            server.call(token, "raft.operate", [verb, arguments, 1])


def test_token_revoked_during_a_blocking_call_is_denied() -> None:
    server, waiting, replies = Server({"a": "node:w:n1"}), list[Reply](), list[Any]()

    def begin(_: Any, reply: Reply) -> bool:
        waiting.append(reply)
        return True

    offers = {
        **PollTokens.handled_by(server.answer, begin),
        **ApplyWrites.handled_by(server.answer, begin),
    }
    direct = authorized_methods(offers, server.resolver).direct

    def call(method: str, body: list[object]) -> bool:
        TOKEN.set("a")
        return direct[method](body, replies.append)

    assert not copy_context().run(call, "store.writes", [[], 1])
    assert not copy_context().run(call, "acl.book", ["n2", 0, 0])
    for _ in range(2):
        assert copy_context().run(call, "acl.book", ["n1", 0, 0])
    waiting[0]("news")
    del server.tokens.by_secret["a"]
    waiting[1]("news")
    assert replies[0] == "news"
    assert replies[1].code == "refused"


def test_calls_from_servers_skip_authorization() -> None:
    server = Server({})
    _, rows, *_ = server.call(None, "store.query", query("kv.list", ""))
    assert len(rows) == 2


def test_permission_lost_during_a_blocking_query_denies_the_response() -> None:
    server = Server({"a": "key:r:*"})
    find = server.serve_query

    async def wait(query: Any, **_: object) -> Any:
        server.tokens.by_secret["a"] = ResolvedToken("a", Authorizer(()))
        return await find(query)

    server.serve_query = wait
    with pytest.raises(RpcError, match="Permission denied"):
        server.call("a", "store.query", query("kv.get", "a/1"))


def test_follower_catches_up_before_it_denies_a_write() -> None:
    server = Server({"t": ""})
    granted = Tokens({"t": "key:w:k"})

    async def find(secret: str) -> object:
        server.tokens.by_secret = granted.by_secret
        return granted.known(secret)

    server.tokens.find = find
    assert server.call("t", "store.writes", writes(("kv.set", ["k", b"", 0]))) == [["ok", True]]


@pytest.mark.parametrize("token", [None, "a"])
def test_malformed_write_is_rejected_before_the_log_and_the_rest_is_applied(token) -> None:
    server, good = Server({"a": "key:w:*"}), ("kv.set", ["k", b"", 0])
    batch = writes(("kv.set", ["k"]), good, ("kind of a later release", []))
    assert [verdict for verdict, _ in server.call(token, "store.writes", batch)] == [
        "error", "ok", "error",
    ]  # fmt: skip
    assert server.written == [KvSet("k", b"", 0)]


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (query("kv.later"), "unknown query"),
        (query("kv.get", 7), "invalid arguments"),
        (query("kv.get", "k", "appended"), "invalid arguments"),
    ],
)
def test_malformed_query_is_rejected(body, text) -> None:
    with pytest.raises(RpcError, match=text):
        Server({}).call(None, "store.query", body)


POLL = ["n1", 0, 0]


def test_calls_and_notifications_are_kept_apart_and_malformed_notifications_are_dropped() -> None:
    received = []
    offers = {
        **RaftMessage.handled_by(received.append),
        **Ping.handled_by(Mock()),
        **PollTokens.handled_by(Mock()),
    }
    methods = authorized_methods(offers, None)
    assert methods.calls.keys() == {Ping.METHOD, PollTokens.METHOD}
    assert (methods.servers_only, dict(methods.direct)) == ({Ping.METHOD, RaftMessage.METHOD}, {})
    (notify,) = methods.notifications.values()
    for body in (7, ["s1", []]):
        notify(body)
    assert received == [RaftMessage("s1", [])]


@pytest.mark.parametrize(
    ("has_acls", "token", "request_"),
    [
        (False, "unknown", PollTokens(*POLL)),
        (True, None, PollTokens(*POLL)),
        (True, "unknown", ResolveToken("secret", "s")),
    ],
    ids=["ACLs disabled", "call by a server", "open method"],
)
async def test_call_that_needs_no_permission_is_handled_on_both_paths(has_acls, token, request_):
    offers = request_.handled_by(AsyncMock(return_value="handled"), lambda *_: True)
    methods = authorized_methods(offers, resolver_for(Tokens({})) if has_acls else None)
    TOKEN.set(token)
    assert await methods.calls[request_.METHOD](received(request_), 1.0) == "handled"
    assert methods.direct[request_.METHOD](received(request_), Mock())
    assert not methods.direct[request_.METHOD]("malformed", Mock())


async def test_unknown_token_is_denied_and_an_unresolvable_one_is_sent_to_another_server(caplog):
    tokens, handler = Tokens({}), AsyncMock()
    methods = authorized_methods(PollTokens.handled_by(handler), resolver_for(tokens))
    TOKEN.set("t")
    for tokens.is_unavailable, code in ((False, ErrorCode.REFUSED), (True, ErrorCode.NO_LEADER)):
        with pytest.raises(RpcError) as caught:
            await methods.calls[PollTokens.METHOD](POLL, 1.0)
        assert (caught.value.code, len(caplog.records), handler.called) == (code, 1, False)


async def test_permitted_call_does_not_wait_for_the_leader() -> None:
    tokens = Tokens({"t": "node:w:n1"})
    tokens.find = AsyncMock()
    methods = authorized_methods(PollTokens.handled_by(AsyncMock()), resolver_for(tokens))
    TOKEN.set("t")
    await methods.calls[PollTokens.METHOD](POLL, 1.0)
    tokens.find.assert_not_called()


@pytest.mark.parametrize("is_reachable", [True, False])
async def test_permission_that_consul_decides_is_fetched_and_never_takes_the_fast_path(
    is_reachable,
):
    tokens, handler = Tokens({"t": ""}), AsyncMock()
    decide = AsyncMock(side_effect=None if is_reachable else AclUnavailableError)
    tokens.by_secret["t"].authorizer.allows = Mock(side_effect=[UndecidedError(decide), True])
    resolver = resolver_for(tokens, asks_others=lambda: True)
    methods = authorized_methods(PollTokens.handled_by(handler, Mock()), resolver)
    TOKEN.set("t")
    assert not methods.direct[PollTokens.METHOD](POLL, Mock())
    outcome = await outcome_of(methods.calls[PollTokens.METHOD](POLL, 1.0))
    assert handler.called is is_reachable
    assert is_reachable or outcome.code == ErrorCode.NO_LEADER


async def test_provisional_tokens_deny_nothing_finally_and_never_take_the_fast_path() -> None:
    handler = AsyncMock()
    resolver = resolver_for(Tokens({"narrow": "", "agent": "node:w:*"}))
    resolver.is_provisional = lambda: True
    methods = authorized_methods(PollTokens.handled_by(handler, Mock()), resolver)
    TOKEN.set("narrow")
    outcome = await outcome_of(methods.calls[PollTokens.METHOD](POLL, 1.0))
    assert (outcome.code, handler.called) == (ErrorCode.NO_LEADER, False)
    TOKEN.set("agent")
    assert not methods.direct[PollTokens.METHOD](POLL, Mock())


@pytest.mark.parametrize("node", ["n1", "n2"])
def test_with_enforcement_an_agent_reports_only_for_its_own_node(node: str) -> None:
    server = Server({"agent": "node:w:n1"})
    with suppress(RpcError):
        server.call("agent", "acl.report", [node, True, []])
    assert bool(server.written) is (node == "n1")


@pytest.mark.parametrize(
    ("operation", "later_rules", "is_denied"),
    [
        (["configuration", ["default"], 1], "", True),
        (["configuration", ["default"], 1], "operator:r", False),
        (["transfer", [""], 1], "", False),
    ],
)
async def test_only_a_read_is_denied_if_its_token_loses_the_permission_during_the_call(
    operation, later_rules, is_denied
):
    tokens = Tokens({"operator": "operator:w"})
    tokens.find_latest, tokens.has_undecided_entries = tokens.find, False
    own = AgentTokenStore(load_config({"dev": True}, []).acl, GroupCommitter(DataDir(None)))
    resolver = new_acl_resolver(own, tokens, node_name="n1", provisional=tokens)

    async def handle(*_):
        tokens.by_secret = Tokens({"operator": later_rules}).by_secret
        return "response"

    methods = authorized_methods(RaftOperation.handled_by(handle), resolver)
    TOKEN.set("operator")
    outcome = await outcome_of(methods.calls[RaftOperation.METHOD](operation, 1.0))
    assert isinstance(outcome, RpcError) is is_denied
    assert ("Permission denied" if is_denied else "response") in str(outcome)
