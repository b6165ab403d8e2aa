"""Cancellation of a task while it leaves one of the client's context managers."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import anyio
import pytest

from svcmesh.client import AsyncClient, Registration, tasks
from tests.support.patience import until
from tests.svcmesh.client.fakes import agent_and_client

Opener = Callable[[AsyncClient], AbstractAsyncContextManager[object]]
OPENERS: dict[str, Opener] = {
    "lock": lambda client: client.lock("k"),
    "semaphore": lambda client: client.semaphore("k", 2),
    "picker": lambda client: client.picker("web"),
    "register": lambda client: client.register(Registration("web")),
    "drain": lambda client: client.register(Registration("web", drain_s=60)),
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
        assert agent.services == {}


def client_tasks():
    return [task for task in asyncio.all_tasks() if task.get_name().startswith("svcmesh")]


@pytest.mark.parametrize("name", OPENERS)
async def test_block_has_ended_when_anyio_catches_its_cancellation(name):
    async with agent_and_client() as (agent, client):
        with anyio.CancelScope() as scope:
            async with OPENERS[name](client):
                scope.cancel()
                await anyio.sleep_forever()
        assert scope.cancelled_caught
        assert (agent.sessions, agent.services, client_tasks()) == ({}, {}, [])


async def test_wait_for_a_lock_leaves_no_session_when_anyio_cancels_it():
    async with agent_and_client() as (agent, client), client.lock("k"):

        async def wait_for_the_lock():
            async with client.lock("k"):
                pytest.fail("two holders")

        async with anyio.create_task_group() as group:
            group.start_soon(wait_for_the_lock)
            await until(lambda: len(agent.sessions) == 2)
            group.cancel_scope.cancel()
        assert len(agent.sessions) == 1


async def test_end_of_a_block_that_hangs_is_canceled_too(monkeypatch):
    monkeypatch.setattr(tasks, "CANCELED_EXIT_S", 0.01)
    hanging = asyncio.create_task(asyncio.Event().wait())
    with anyio.CancelScope() as scope:
        scope.cancel()
        await tasks.finish(hanging)
    assert (scope.cancelled_caught, hanging.cancelled()) == (True, True)


@pytest.mark.parametrize("messages", [("anyio", None), (None, "anyio")])
async def test_cancellation_with_a_message_does_not_hide_one_without(messages):
    may_end = asyncio.Event()

    async def leave():
        with pytest.raises(asyncio.CancelledError) as raised:
            await tasks.finish(may_end.wait())
        return raised.value.args

    task = asyncio.create_task(leave())
    for message in messages:
        await asyncio.sleep(0)
        task.cancel(message)
    await asyncio.sleep(0)
    may_end.set()
    assert await task == ()


@pytest.mark.parametrize("is_canceled", [False, True])
async def test_error_at_the_end_of_a_block_is_raised(is_canceled):
    async def fail():
        if is_canceled:
            task.cancel()
        raise LookupError

    task = asyncio.create_task(tasks.finish(fail()))
    with pytest.raises(LookupError):
        await task
