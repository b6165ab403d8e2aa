"""The limits that a server applies to cross-datacenter requests, and its cleanup."""

import asyncio
from collections import Counter
from math import inf
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from svcmesh.cluster.wan.calls.serving import RESPONSE_S_MAX, RemoteServing
from svcmesh.cluster.wan.errors import NoPathError, NotDoneError, UnreachableError
from svcmesh.cluster.wan.messages import (
    SECONDS_MAX,
    Execute,
    Forward,
    Outcome,
    OutcomeQuery,
    Ping,
    Request,
    Ticket,
    Write,
)
from svcmesh.net.rpc import (
    ErrorCode,
    OutcomeUnknownError,
    RpcError,
)
from tests.support import virtual
from tests.svcmesh.net.rpc.simulated_pool import outcome_of
from tests.svcmesh.net.rpc.wire import RawMethods


class Server:
    """A server of dc1. Instead of forwarding a read, it returns the wait and the deadline."""

    datacenter = "dc1"
    is_current, is_retired = True, False

    def __init__(self, **methods) -> None:
        self.counters: Counter[str] = Counter()
        self.serving = RemoteServing(
            self,
            RawMethods(methods),
            lambda: self.is_current,
            lambda: self.is_retired,
            awaits_clients=lambda known: known == "former",
        )

    async def read_shared(self, request: Request, ends_at: float) -> object:
        return SimpleNamespace(waits_s=request.waits_s, ends_at=ends_at)

    async def handle(self, message, timeout_s: float = 1.0):
        return await self.serving.methods[message.METHOD].handler(message, timeout_s)


def read(datacenter: str, waits_s: float = 0.0) -> Forward:
    return Forward(datacenter, "method", 7, b"id", False, waits_s)


@pytest.mark.parametrize(("timeout_s", "ends_at"), [(0.2, 0.19), (600, 600 - RESPONSE_S_MAX)])
def test_forwarded_read_has_a_bounded_wait_and_leaves_time_for_the_response(timeout_s, ends_at):
    async def scenario():
        sent = await Server().handle(read("dc2", waits_s=inf), timeout_s)
        assert sent.waits_s <= SECONDS_MAX
        assert sent.ends_at == pytest.approx(ends_at)

    virtual.run(scenario())


def test_read_for_the_local_datacenter_is_not_forwarded():
    async def scenario():
        server = Server(method=lambda body, _: asyncio.sleep(0, body))
        assert await server.handle(read("DC1")) == 7

    virtual.run(scenario())


def test_closing_cancels_the_writes_in_progress():
    async def scenario():
        server = Server(method=lambda *_: asyncio.sleep(60))
        write = Write(Request("dc1", "method", 7, b"id", True, 0.0), await server.handle(Ping()))
        running = asyncio.create_task(server.handle(write))
        await asyncio.sleep(1)
        await server.serving.close()
        await asyncio.sleep(1)
        assert running.cancelled()

    virtual.run(scenario())


def test_server_in_a_minority_declines_only_if_a_majority_is_preferred():
    async def scenario():
        server = Server(method=lambda body, _: asyncio.sleep(0, body))
        server.is_current = False
        request = Execute("dc1", "method", 7, b"id", False, 0.0, prefers_majority=True)
        with pytest.raises(RpcError, match="majority"):
            await server.handle(request)
        assert await server.handle(Execute("dc1", "method", 7, b"id", False, 0.0)) == 7

    virtual.run(scenario())


WRITE = Request("dc1", "method", 7, b"id", True, 0.0)


@pytest.mark.parametrize(
    ("message", "code"),
    [
        (Forward("dc2", "method", 7, b"id", True, 0.0), ErrorCode.REFUSED),
        (Forward("dc1", "method", 7, b"id", True, 0.0), ErrorCode.REFUSED),
        (Execute("dc1", "method", 7, b"id", True, 0.0), ErrorCode.REFUSED),
        (Execute("dc2", "method", 7, b"id", False, 0.0), ErrorCode.UNREACHABLE),
        (Execute("dc1", "raft.message", 7, b"id", False, 0.0), ErrorCode.UNKNOWN_METHOD),
    ],
)
async def test_request_needs_this_datacenter_an_offered_method_and_for_a_write_a_ticket(
    message, code
):
    server = Server(method=(method := AsyncMock()))
    assert (await outcome_of(server.handle(message))).code == code
    method.assert_not_called()


@pytest.mark.parametrize("prefers_majority", [False, True])
@pytest.mark.parametrize("is_current", [False, True])
@pytest.mark.parametrize("is_write", [False, True])
async def test_request_that_prefers_a_majority_is_not_started_without_one(
    is_write: bool, is_current: bool, prefers_majority: bool
) -> None:
    server = Server(method=(method := AsyncMock()))
    server.is_current = is_current
    write = Write(WRITE, await server.handle(Ping()), None, prefers_majority)
    request = (
        write if is_write else Execute("dc1", "method", 7, b"id", False, 0.0, prefers_majority)
    )
    await outcome_of(server.handle(request))
    assert method.called is (is_current or not prefers_majority)


async def test_read_is_declined_if_the_majority_is_lost_while_it_blocks() -> None:
    server = Server(method=AsyncMock(side_effect=lambda *_: setattr(server, "is_current", False)))
    request = Execute("dc1", "method", 7, b"id", False, 0.0, prefers_majority=True)
    assert (await outcome_of(server.handle(request))).code == ErrorCode.MINORITY


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (NoPathError(), ErrorCode.NO_PATH),
        (UnreachableError(), ErrorCode.UNREACHABLE),
        (OutcomeUnknownError("lost"), ErrorCode.OUTCOME_UNKNOWN),
        (NotDoneError(), ErrorCode.VOID),
    ],
)
async def test_forwarded_write_and_query_for_its_outcome_report_how_they_failed(
    error, code
) -> None:
    server = Server()
    fail, ticket, to = AsyncMock(side_effect=error), Ticket(b"boot", 0.0), ("s2", 1)
    server.writer = SimpleNamespace(forward=fail, forward_query=fail)
    for message in (Write(WRITE, ticket, to), OutcomeQuery("dc2", b"id", ticket, to)):
        assert (await outcome_of(server.handle(message))).code == code


async def test_error_of_a_write_is_its_outcome_but_a_forgotten_write_has_none() -> None:
    server = Server(method=AsyncMock(side_effect=RpcError(ErrorCode.REFUSED, "denied")))
    ticket = await server.handle(Ping())
    await outcome_of(server.handle(Write(WRITE, ticket)))
    query = OutcomeQuery("dc1", b"id", ticket)
    assert await server.handle(query) == Outcome(None, ErrorCode.REFUSED, "denied")
    assert (await outcome_of(Server().handle(query))).code == ErrorCode.FORGOTTEN


async def test_datacenter_whose_servers_are_all_leaving_is_reported_as_unknown():
    server = Server(method=AsyncMock())
    server.is_retired = True
    request = Execute("dc1", "method", 7, b"id", False, 0.0)
    assert (await outcome_of(server.handle(request))).code == ErrorCode.NO_PATH
