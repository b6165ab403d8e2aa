"""The limits that a server applies to cross-datacenter requests, and its cleanup."""

import asyncio
import gc
import weakref
from collections import Counter
from math import inf
from types import SimpleNamespace

import pytest

from svcmesh.cluster.wan.messages import SECONDS_MAX, Cancel, Execute, Forward, Ping, Request, Write
from svcmesh.cluster.wan.serving import RESPONSE_S_MAX, RemoteServing
from svcmesh.net.rpc import RpcError
from tests import virtual
from tests.svcmesh.net.rpc.wire import RawMethods


class Server:
    """A server of dc1. Instead of forwarding a read, it returns the wait and the deadline."""

    datacenter = "dc1"
    sees_majority = True

    def __init__(self, **methods) -> None:
        self.counters: Counter[str] = Counter()
        self.serving = RemoteServing(self, RawMethods(methods), lambda: self.sees_majority)

    async def read(self, request: Request, ends_at: float) -> object:
        self.read_task = weakref.ref(asyncio.current_task())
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


def test_finished_read_is_forgotten_and_canceling_it_has_no_effect():
    async def scenario():
        server = Server()
        await server.handle(read("dc2"))
        await asyncio.sleep(0)
        gc.collect()
        assert server.read_task() is None
        server.serving.methods[Cancel.METHOD].handler(Cancel(b"id"))
        assert not server.counters["cancelled"]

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
        server.sees_majority = False
        request = Execute("dc1", "method", 7, b"id", False, 0.0, prefers_majority=True)
        with pytest.raises(RpcError, match="majority"):
            await server.handle(request)
        assert await server.handle(Execute("dc1", "method", 7, b"id", False, 0.0)) == 7

    virtual.run(scenario())
