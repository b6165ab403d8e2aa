"""Catalog writes wait for the live servers, but not repeatedly for an unresponsive one."""

import asyncio
from itertools import count
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from svcmesh.catalog.confirmation import endpoint, link, waiting
from svcmesh.catalog.confirmation.messages import CONFIRM_S, FETCH_S_MAX, ConfirmRecords
from svcmesh.catalog.confirmation.waiting import WriteConfirmation
from svcmesh.catalog.records import NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.messages import Page
from svcmesh.catalog.replica.sending.relay import TreeRelay
from svcmesh.errors import StorageError
from svcmesh.net.rpc import RpcError
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.routing.definition import parse_policy
from tests.support import virtual
from tests.svcmesh.catalog.pair import MEMBERS, Pair
from tests.svcmesh.net.rpc.simulated_pool import IdleWatchdog


def set_timeout(monkeypatch: pytest.MonkeyPatch, timeout_s: float) -> None:
    for module in (link, waiting):
        monkeypatch.setattr(module, "CONFIRM_S", timeout_s)


async def test_write_reaches_the_server_although_the_broadcast_is_lost() -> None:
    pair = Pair()
    pair.is_responsive.set()
    await pair.write("db")
    assert pair.server.view.node("db") is not None
    await pair.close()


async def test_write_reaches_the_server_although_datagrams_are_blocked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    set_timeout(monkeypatch, 10.0)
    pair = Pair()
    pair.blocks_datagrams = True
    pair.is_responsive.set()
    await pair.write("db")
    assert pair.server.view.node("db") is not None
    await pair.close()


async def test_write_in_a_large_pool_does_not_wait_for_the_batched_broadcast(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pair = Pair()
    pair.is_responsive.set()
    for number in range(100):
        pair.writer.member_alive(f"n{number}", f"n{number}", is_peer=True)
    monkeypatch.setattr(TreeRelay, "submit", lambda *_, now: None)
    await pair.write("first")
    monkeypatch.setattr(endpoint, "BROADCAST_S", 3600.0)
    await pair.write("second")
    assert pair.server.view.node("second") is not None
    await pair.close()


async def test_unresponsive_server_delays_only_one_write(monkeypatch: pytest.MonkeyPatch) -> None:
    pair = Pair()
    set_timeout(monkeypatch, 0.01)
    await pair.write("first")
    set_timeout(monkeypatch, 3600.0)
    await asyncio.wait_for(pair.write("second"), 30)
    assert pair.server.view.node("second") is None
    await pair.close()


async def test_server_that_has_caught_up_is_awaited_again(monkeypatch: pytest.MonkeyPatch) -> None:
    pair = Pair()
    set_timeout(monkeypatch, 0.01)
    await pair.write("first")
    set_timeout(monkeypatch, 3600.0)
    pair.is_responsive.set()
    async with asyncio.timeout(30):
        for number in count():
            await pair.write(f"n{number}")
            # A write that is not awaited returns before its broadcast is even sent.
            if pair.server.view.node(f"n{number}") is not None:
                break
            await asyncio.sleep(0.1)
    await pair.close()


async def test_server_that_responds_with_an_error_is_not_awaited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    set_timeout(monkeypatch, 3600.0)
    pair = Pair()
    pair.error = RpcError("unknown-method", ConfirmRecords.METHOD)
    await asyncio.wait_for(pair.write("db"), 30)
    assert pair.writer.view.node("db") is not None
    await pair.close()


def test_policy_is_confirmed_only_if_a_server_has_it() -> None:
    async def scenario() -> None:
        pair = Pair()
        pair.is_responsive.set()
        await pair.write("db")
        pair.is_lossy = True
        pair.writer.put_external("", parse_policy("web", {}))
        assert await pair.waiting.wait()
        assert pair.server.view.routing.get("web") is not None
        pair.is_responsive.clear()
        pair.writer.put_external("", parse_policy("db", {}))
        assert not await pair.waiting.wait()
        await pair.close()

    virtual.run(scenario())


@pytest.mark.parametrize(
    ("has_record", "disk_error", "is_saved"),
    [(True, None, True), (False, None, False), (True, StorageError("full"), False)],
)
def test_write_counts_as_saved_on_a_server_only_once_it_is_on_that_disk(
    has_record, disk_error, is_saved
) -> None:
    async def scenario() -> None:
        pair = Pair()
        pair.is_responsive.set()
        await pair.write("earlier")
        pair.is_lossy, pair.server.flush = not has_record, AsyncMock(side_effect=disk_error)
        pair.writer.put_external("", parse_policy("web", {}))
        await asyncio.sleep(0.2)
        assert await pair.waiting.save_on_server(*pair.writer.replica.written_external) is is_saved
        await pair.close()

    virtual.run(scenario())


def test_empty_write_is_confirmed_only_if_a_server_is_alive() -> None:
    async def scenario() -> None:
        pair = Pair()
        assert await pair.waiting.wait()
        assert not await WriteConfirmation(pair.writer, MEMBERS, pair, list, None).wait()
        await pair.close()

    virtual.run(scenario())


def test_one_server_is_enough_and_none_receives_the_callers_token() -> None:
    async def scenario() -> None:
        pair, tokens = Pair(), set()
        pair.is_responsive.set()

        async def call(address, *args, **options):
            tokens.add(TOKEN.get())
            if address == ("dead", 1):
                raise RpcError("refused", "no")
            return await pair.call(address, *args, **options)

        servers = [("server", ("host", 1)), ("dead", ("dead", 1))]
        waiting = WriteConfirmation(
            pair.writer,
            MEMBERS,
            SimpleNamespace(call=call, watchdog=IdleWatchdog()),
            lambda: servers,
            None,
        )
        TOKEN.set("secret")
        pair.writer.put_external("", parse_policy("web", {}))
        assert await waiting.wait()
        assert tokens == {None}
        await waiting.close()
        await pair.close()

    virtual.run(scenario())


def test_node_write_in_a_large_pool_takes_one_round_trip_and_no_wait(monkeypatch) -> None:
    async def scenario() -> None:
        pair, clock = Pair(), asyncio.get_running_loop().time
        pair.is_responsive.set()
        pair.writer.put_own(NodeRecord("writer", "10.0.0.1", "dc1"))
        assert await pair.waiting.confirm()
        for number in range(100):
            pair.writer.member_alive(f"n{number}", f"n{number}", is_peer=True)
        monkeypatch.setattr(TreeRelay, "submit", lambda *_, now: None)
        pair.answers.clear()
        started_at = clock()
        pair.writer.put_own(ServiceRecord("web", "web", create_index=2))
        assert await pair.waiting.claim(["web"]) == (True, {})
        assert await pair.waiting.confirm()
        assert (len(pair.answers), clock()) == (1, started_at)
        assert len(pair.server.view.service("web")) == 1
        await pair.close()

    virtual.run(scenario())


def test_reads_share_an_exchange_only_if_it_starts_after_they_arrive() -> None:
    async def scenario() -> None:
        pair = Pair()
        first = asyncio.create_task(pair.waiting.sync_with_leader())
        await asyncio.sleep(0.1)
        later = [asyncio.create_task(pair.waiting.sync_with_leader()) for _ in range(5)]
        await asyncio.sleep(0.1)
        pair.is_responsive.set()
        assert all(await asyncio.gather(first, *later))
        assert len(pair.answers) == 2
        await pair.close()

    virtual.run(scenario())


def test_only_a_request_that_insists_waits_for_a_lagging_leader() -> None:
    async def scenario() -> None:
        pair, loop = Pair(), asyncio.get_running_loop()
        assert not await pair.waiting.sync_with_leader()
        await asyncio.sleep(0.1)
        loop.call_later(0.2, pair.is_responsive.set)
        assert not await pair.waiting.sync_with_leader()
        assert not pair.is_responsive.is_set()
        assert await pair.waiting.sync_with_leader(insists=True)
        await pair.close()

    virtual.run(scenario())


def test_request_that_insists_outlasts_the_timeout_of_an_earlier_exchange() -> None:
    async def scenario() -> None:
        pair = Pair()
        asyncio.get_running_loop().call_later(1.2, pair.is_responsive.set)
        earlier = asyncio.create_task(pair.waiting.sync_with_leader())
        await asyncio.sleep(0.5)
        assert await pair.waiting.sync_with_leader(insists=True)
        assert not await earlier
        await pair.close()

    virtual.run(scenario())


@pytest.mark.parametrize("method", ["sync_with_leader", "sync_with_servers"])
def test_sync_fetches_the_external_records_of_a_writer_that_has_left(method: str) -> None:
    async def scenario() -> None:
        pair = Pair()
        pair.is_responsive.set()
        origin, record = Origin("gone", 1), NodeRecord("db", "10.0.0.9", "dc1")
        entry = Entry(body_key(record, node="db"), 1, encode_body(record), record, 1)
        pair.server.replica.external.apply(Page(True, origin, 0, 0, 0, 1, False, (entry,)), now=0)
        await getattr(pair.waiting, method)()
        assert pair.writer.view.node("db") is not None
        assert len(pair.answers) == 1
        await pair.close()

    virtual.run(scenario())


@virtual.in_virtual_time
async def test_records_on_several_pages_are_confirmed_while_their_agent_keeps_writing() -> None:
    pair = Pair()
    for port in (1, 2):
        for number in range(100):
            meta = {"padding": "x" * 2000}
            pair.writer.put_own(ServiceRecord(f"web{number}", "web", port=port, meta=meta))
    confirming = asyncio.create_task(pair.waiting.confirm())
    await asyncio.sleep(0.05)
    pair.writer.put_own(ServiceRecord("later", "later"))
    await asyncio.sleep(0.05)
    pair.server._timer.close()  # Anti-entropy would fetch the records too.
    pair.writer._timer.close()
    pair.is_responsive.set()
    assert await confirming
    assert pair.server.replica.usage("writer").records == 101
    await pair.close()


@pytest.mark.parametrize(("pages", "is_confirmed"), [(50, True), (300, False)])
@virtual.in_virtual_time
async def test_write_behind_a_large_read_waits_a_limited_time(pages, is_confirmed) -> None:
    pair, loop = Pair(), asyncio.get_running_loop()
    pair.is_responsive.set()
    pair.server._timer.close()  # Broadcasts would deliver the records too.
    for number in range(pages):
        pair.server.put_own(ServiceRecord(f"db{number}", "db", meta={"padding": "x" * 25_000}))
    receive = pair.writer.receive
    pair.writer.receive = lambda *message: loop.call_later(0.04, receive, *message)
    reading = asyncio.create_task(pair.waiting.sync_with_leader())
    await asyncio.sleep(0.1)
    pair.writer.put_own(ServiceRecord("web", "web"))
    confirming = asyncio.create_task(pair.waiting.confirm())
    await asyncio.sleep(CONFIRM_S)
    assert pair.server.replica.usage("writer").records == 1
    assert (await reading, await confirming) == (is_confirmed, is_confirmed)
    assert loop.time() <= FETCH_S_MAX
    await pair.close()
