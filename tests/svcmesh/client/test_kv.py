"""How KV requests fail. `tests/interop/test_client_kv.py` tests them against real agents."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from svcmesh.client import (
    AgentUnreachableError,
    AsyncClient,
    ClientError,
    KvOp,
    OutcomeUnknownError,
    RequestRefusedError,
)
from svcmesh.store.results import MAY_HAPPEN, NO_LEADER
from tests.support.patience import until
from tests.svcmesh.client.fakes import EAGER, agent_and_client

DISCONNECT, HANG = (0, "disconnect"), (0, "hang")

WRITES = {
    "put": lambda kv: kv.put("k", "v"),
    "delete": lambda kv: kv.delete("k"),
    "delete_prefix": lambda kv: kv.delete_prefix("k"),
    "transaction": lambda kv: kv.transaction([KvOp.put("k", "v")]),
}


@asynccontextmanager
async def scripted(*responses: tuple[int, str]) -> AsyncIterator[tuple[AsyncClient, list[bytes]]]:
    """Provide a client of a server that sends these responses, and the requests it received."""
    requests: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                length = re.search(rb"Content-Length: (\d+)", head)
                await reader.readexactly(int(length[1]) if length else 0)
                requests.append(head)
                status, text = response = responses[min(len(requests), len(responses)) - 1]
                if response == DISCONNECT:
                    return
                if response != HANG:
                    start = f"HTTP/1.1 {status} X\r\nContent-Length: {len(text)}"
                    writer.write(f"{start}\r\n\r\n{text}".encode())
        except asyncio.IncompleteReadError:
            return
        finally:
            writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        async with AsyncClient(f"127.0.0.1:{port}", config=EAGER) as client:
            yield client, requests


@pytest.mark.parametrize("write", WRITES)
async def test_write_is_not_repeated_when_a_reused_connection_breaks(write: str) -> None:
    async with scripted((200, "true"), DISCONNECT, (200, "true")) as (client, requests):
        await client.kv.put("first", "")
        with pytest.raises(OutcomeUnknownError, match="may or may not have been applied"):
            await WRITES[write](client.kv)
        assert len(requests) == 2


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (HANG, OutcomeUnknownError),
        ((200, "<html>"), OutcomeUnknownError),
        ((200, "{}"), OutcomeUnknownError),
        ((500, "leadership lost while committing log"), OutcomeUnknownError),
        ((500, f"{NO_LEADER}; the write {MAY_HAPPEN}"), OutcomeUnknownError),
        ((504, "Gateway Timeout"), OutcomeUnknownError),
        ((500, NO_LEADER), RequestRefusedError),
        ((403, "Permission denied"), RequestRefusedError),
        ((429, "rate limit"), RequestRefusedError),
    ],
)
async def test_failed_write_says_whether_it_may_have_been_applied(
    response: tuple[int, str], error: type[ClientError]
) -> None:
    async with scripted(response) as (client, _):
        with pytest.raises(error):
            await client.kv.put("k", "v", timeout_s=0.05 if response == HANG else None)


async def test_write_that_could_not_connect_was_not_applied() -> None:
    async with agent_and_client() as (agent, client):
        await agent.stop()
        with pytest.raises(AgentUnreachableError):
            await client.kv.put("k", "v")


async def test_failed_read_transaction_has_no_unknown_outcome() -> None:
    async with scripted((500, "error")) as (client, _):
        with pytest.raises(RequestRefusedError):
            await client.kv.transaction([KvOp.get("k")])


async def test_404_from_another_server_is_not_a_missing_key() -> None:
    async with scripted((404, "Not Found")) as (client, _):
        for read in (client.kv.get, client.kv.list, lambda key: anext(client.kv.watch(key))):
            with pytest.raises(RequestRefusedError, match="not from an agent"):
                await read("k")


async def test_watch_of_a_missing_key_blocks_and_survives_an_agent_restart() -> None:
    async with agent_and_client() as (agent, client):
        watch = client.kv.watch("k")
        assert await anext(watch) is None
        following = asyncio.create_task(anext(watch))
        await until(lambda: len(agent.requests) >= 2)
        assert "index=100" in agent.requests[1]
        await agent.stop()
        await until(lambda: watch.failure is not None)
        agent.forget()
        agent.write("k", b"v")
        await agent.start()
        assert (await following).text == "v"
        assert watch.failure is None
