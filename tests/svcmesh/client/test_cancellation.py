"""Cancellation of a task while it leaves one of the client's context managers."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import pytest

from svcmesh.client import AsyncClient, Registration
from tests.svcmesh.client.fakes import agent_and_client

Opener = Callable[[AsyncClient], AbstractAsyncContextManager[object]]
OPENERS: dict[str, Opener] = {
    "lock": lambda client: client.lock("k"),
    "picker": lambda client: client.picker("web"),
    "register": lambda client: client.register(Registration("web")),
}


@pytest.mark.parametrize("name", OPENERS)
async def test_cancellation_at_the_end_of_a_block_is_not_lost(name: str) -> None:
    async with agent_and_client() as (agent, client):

        async def work() -> None:
            async with OPENERS[name](client):
                asyncio.get_running_loop().call_soon(task.cancel)

        task = asyncio.create_task(work())
        await asyncio.wait([task])
        assert task.cancelled()
        assert agent.sessions == {}
