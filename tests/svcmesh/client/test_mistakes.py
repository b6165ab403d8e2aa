"""Common mistakes in using the client are reported, and not silently ignored."""

import asyncio
from collections.abc import Iterator

import pytest

from svcmesh.client import (
    AsyncClient,
    Client,
    ClientClosedError,
    Registration,
    WrongEventLoopError,
)
from tests.svcmesh.client.fakes import EAGER, AgentThread, agent_and_client

CALLS = {"register": (Registration("web"),), "lock": ("k",), "semaphore": ("s", 2)}


@pytest.fixture
def agent() -> Iterator[AgentThread]:
    subject = AgentThread()
    subject.put("web-1")
    yield subject
    subject.stop()
    subject.end()


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize(("kind", "keyword"), [(Client, "with"), (AsyncClient, "async with")])
def test_context_that_is_never_entered_warns(
    agent: AgentThread, kind: type, keyword: str, call: str
) -> None:
    with pytest.warns(RuntimeWarning, match=f"use `{keyword} client.{call}") as caught:
        getattr(kind(agent.fake.address), call)(*CALLS[call])
    assert [warning.filename for warning in caught] == [__file__]


def test_context_used_as_its_value_explains_the_mistake(agent: AgentThread) -> None:
    with Client(agent.fake.address) as client:
        context = client.register(Registration("api"))
        with pytest.raises(AttributeError, match=r"use `with client\.register"):
            context.set_status("critical")
        with context as registered, pytest.raises(RuntimeError, match="already entered"), context:
            pass
        assert not registered.is_registered
    with pytest.raises(AttributeError, match=r"use `async with client\.picker"):
        AsyncClient(agent.fake.address).picker("web").use()


def test_lock_works_as_a_decorator(agent: AgentThread) -> None:
    with Client(agent.fake.address) as client:
        count_sessions = client.lock("k")(lambda: len(agent.fake.sessions))
        assert (count_sessions(), count_sessions(), agent.fake.sessions) == (1, 1, {})


async def coroutine():
    pass


def generator():
    yield


async def async_generator():
    yield


@pytest.mark.parametrize("function", [coroutine, generator, async_generator])
def test_decorator_warns_if_it_cannot_cover_the_body(function) -> None:
    with pytest.warns(RuntimeWarning, match=r"@lock\(\) ends before the body") as caught:
        Client().lock("k")(function)
    assert [warning.filename for warning in caught] == [__file__]


def test_wrong_arguments_of_register_name_the_registration_class(agent: AgentThread) -> None:
    message = r"^register\(\): .* 'port'; pass a Registration"
    with Client(agent.fake.address) as client, pytest.raises(TypeError, match=message):
        client.register("web", port=1).__enter__()
    with pytest.raises(TypeError, match=message):
        AsyncClient(agent.fake.address).register("web", port=1)


def test_second_event_loop_gets_an_error_that_names_the_cause(agent: AgentThread) -> None:
    client = AsyncClient(agent.fake.address, config=EAGER)

    async def misuse() -> None:
        for call in (
            lambda: client.kv.put("k", "v"),
            lambda: anext(client.watch("web")),
            lambda: client.picker("web", wait=False).__aenter__(),
            lambda: client.lock("k", wait_s=60).__aenter__(),
            lambda: client.register(Registration("api"), wait=False).__aenter__(),
        ):
            with pytest.raises(WrongEventLoopError, match="another event loop"):
                await call()

    with asyncio.Runner() as first:
        first.run(client.services())
        with asyncio.Runner() as second:
            second.run(misuse())
        assert first.run(client.services()) == {"web": ()}
        first.run(client.close())


def test_picker_is_stale_while_its_event_loop_does_not_run(agent: AgentThread) -> None:
    client = AsyncClient(agent.fake.address, config=EAGER)
    with asyncio.Runner() as runner:
        picker = runner.run(client.picker("web").__aenter__())
        assert (picker.freshness.is_stale, picker.pick().id) == (True, "web-1")
        runner.run(client.close())
    with pytest.raises(ClientClosedError):
        picker.pick()


async def test_async_picker_is_stale_after_its_block() -> None:
    async with agent_and_client() as (agent, client):
        agent.put("web-1")
        async with client.picker("web") as picker:
            assert not picker.freshness.is_stale
        assert (picker.freshness.is_stale, len(picker.stats())) == (True, 1)
        with pytest.raises(ClientClosedError, match="block has ended"):
            picker.pick()


async def test_ended_registration_does_not_claim_to_be_registered(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with agent_and_client() as (_, client):
        async with client.register(Registration("api")) as ended:
            await ended.set_status("warning")
        assert (ended.is_registered, caplog.messages) == (False, [])
        await ended.set_status("passing")
        assert "its registration has ended" in caplog.text
        async with client.register(Registration("api")) as interrupted:
            await client.close()
            assert not interrupted.is_registered
