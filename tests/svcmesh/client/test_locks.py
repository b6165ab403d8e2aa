"""Acquiring, renewing, losing and releasing locks, against a fake agent."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from itertools import cycle
from random import Random
from unittest.mock import AsyncMock, Mock

import pytest

from svcmesh.client import (
    AsyncClient,
    ClientConfig,
    DeadlineExceededError,
    Lock,
    LockBusyError,
    LockConfig,
    LockConflictError,
    LockLostError,
    RequestRefusedError,
    WatchConfig,
)
from svcmesh.client.lockkeys import MUTEX_FLAGS, Attempt, Kv, MutexKey
from svcmesh.client.transport import Transport
from svcmesh.net.api_connection import resolve_api_connection
from tests.support.patience import DEADLINE_S, until
from tests.support.virtual import run
from tests.svcmesh.client.fakes import EAGER, FakeAgent, agent_and_client


class Clock:
    """A clock that tests advance manually."""

    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


@contextlib.asynccontextmanager
async def clocked(agent: FakeAgent, clock: Clock) -> AsyncIterator[Lock]:
    """Yield a lock on `agent` that reads time from `clock`."""
    transport = Transport(resolve_api_connection(agent.address))
    keys = MutexKey(Kv(transport, timeout_s=1.0), "k")
    try:
        yield Lock(transport, keys, LockConfig(), WatchConfig(), wait_s=5.0, timeout_s=1.0,
                   rng=Random(1), clock=clock)  # fmt: skip
    finally:
        await transport.close()


def holder(agent: FakeAgent, key: str = "k") -> str | None:
    session: str | None = agent.keys[key]["Session"]
    return session


async def test_lock_uses_a_session_without_checks_and_destroys_it() -> None:
    async with agent_and_client() as (agent, client):
        async with client.lock("k", value=b"me") as lock:
            ((session, about),) = agent.sessions.items()
            assert (about["NodeChecks"], about["TTL"]) == ([], "15s")
            assert (holder(agent), agent.keys["k"]["Flags"]) == (session, MUTEX_FLAGS)
            assert lock.is_held
            assert 13.0 < lock.remaining_s() <= 15.0
        assert not lock.is_held
        assert agent.sessions == {}
        assert holder(agent) is None
        async with client.lock("k", config=LockConfig(removes_key=True)):
            pass
        assert agent.keys == {}


async def test_second_contender_waits_and_gets_a_larger_token() -> None:
    async with (
        agent_and_client() as (agent, client),
        AsyncClient(agent.address, config=EAGER) as other,
    ):
        got: list[int] = []

        async def second() -> None:
            async with other.lock("k") as lock:
                got.append(lock.token)

        async with client.lock("k", config=LockConfig(removes_key=True)) as lock:
            first = lock.token
            waiting = asyncio.create_task(second())
            await until(lambda: any("index=" in each for each in agent.requests))
            assert got == []
        await waiting
        assert got[0] > first


async def test_wait_timeout_leaves_no_session() -> None:
    async with agent_and_client() as (agent, client), client.lock("k"):
        with pytest.raises(DeadlineExceededError):
            async with client.lock("k", wait_s=0.05):
                pass
        assert len(agent.sessions) == 1


async def test_wait_timeout_reports_the_last_agent_error() -> None:
    async with agent_and_client() as (agent, client):
        agent.refusals["/session/create"] = 500
        with pytest.raises(DeadlineExceededError, match=r"not acquired within .* refused"):
            await client.lock("k", wait_s=0.05).__aenter__()


async def test_a_cancelled_wait_leaves_no_session() -> None:
    async with agent_and_client() as (agent, client), client.lock("k"):
        waiting = asyncio.create_task(client.lock("k").__aenter__())
        await until(lambda: len(agent.sessions) == 2)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        assert len(agent.sessions) == 1


async def test_cancel_during_session_creation_leaves_no_session() -> None:
    async with agent_and_client() as (agent, client):
        agent.answers.clear()
        waiting = asyncio.create_task(client.lock("k").__aenter__())
        await until(lambda: agent.sessions)
        waiting.cancel()
        await asyncio.sleep(0)
        agent.answers.set()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        assert agent.sessions == {}


async def test_a_lock_delay_is_waited_out() -> None:
    async with agent_and_client() as (agent, client):
        agent.delayed.add("k")
        with pytest.raises(DeadlineExceededError):
            await client.lock("k", wait_s=0.05).__aenter__()
        asyncio.get_running_loop().call_later(0.1, agent.delayed.clear)
        async with client.lock("k", wait_s=5.0) as lock:
            assert lock.is_held


@pytest.mark.parametrize("how", ["session", "key"])
async def test_loss_of_session_or_key_is_detected(how: str) -> None:
    async with agent_and_client() as (agent, client):
        with pytest.raises(LockLostError):  # noqa: PT012  # raised on leaving
            async with client.lock("k") as lock:
                if how == "session":
                    agent.end_session(*agent.sessions)
                else:
                    agent.keys.clear()
                    agent.touch()
                await lock.lost.wait()
                with pytest.raises(LockLostError):
                    lock.check()
                with pytest.raises(LockLostError):
                    _ = lock.token
                assert lock.remaining_s() == 0


async def test_lock_expires_by_local_clock_while_agent_is_down() -> None:
    agent, clock = FakeAgent(), Clock()
    await agent.start()
    async with clocked(agent, clock) as lock:
        with pytest.raises(LockLostError):  # noqa: PT012  # raised on leaving
            async with lock:
                await agent.stop()
                clock.now += 14.0
                assert 0 < lock.remaining_s() < 1
                clock.now += 0.9
                # Detected without a loop iteration, and before the servers' 15 s TTL expires.
                assert not lock.is_held
                await lock.lost.wait()


async def test_lock_acquired_after_lease_expiry_is_reacquired_with_new_session() -> None:
    agent, clock = FakeAgent(), Clock()
    await agent.start()
    async with clocked(agent, clock) as lock:
        attempt = lock._keys.attempt

        async def slow(session: str) -> Attempt:
            made = await attempt(session)
            if len(agent.requests) < 6:
                # Simulate a response that took as long as the session's TTL.
                clock.now += 15.0
            return made

        lock._keys.attempt = slow
        async with lock:
            assert lock.is_held
            assert sum("session/create" in each for each in agent.requests) == 2
            # The first session was destroyed, so it cannot block the second.
            assert list(agent.sessions) == [holder(agent)]
    await agent.stop()


async def test_failed_release_is_retried() -> None:
    async with agent_and_client() as (agent, client):
        async with client.lock("k"):
            # Simulate a leader election.
            agent.refusals["/kv/"] = 500
            asyncio.get_running_loop().call_later(0.1, agent.refusals.clear)
        assert agent.sessions == {}
        assert holder(agent) is None


async def test_renewals_hold_the_lock_beyond_its_ttl() -> None:
    agent, clock = FakeAgent(), Clock()
    await agent.start()
    async with clocked(agent, clock) as lock, lock:
        for count in range(1, 6):
            clock.now += 6.0
            await until(lambda: sum("renew" in r for r in agent.requests) == count)  # noqa: B023 -- at once
            await until(lambda: lock.remaining_s() > 14)
        assert lock.is_held
    await agent.stop()


async def test_exception_in_body_takes_precedence_over_lock_loss() -> None:
    async with agent_and_client() as (agent, client):
        with pytest.raises(ZeroDivisionError):  # noqa: PT012  # raised on leaving
            async with client.lock("k") as lock:
                agent.end_session(*agent.sessions)
                await lock.lost.wait()
                raise ZeroDivisionError


async def test_lock_is_lost_after_monitor_retries_are_exhausted() -> None:
    async with agent_and_client() as (agent, client):
        with pytest.raises(LockLostError, match="monitoring failed"):  # noqa: PT012  # raised on leaving
            async with client.lock("k", config=LockConfig(monitor_retries=0)) as lock:
                agent.refusals["/kv/"] = 500
                agent.touch()
                await lock.lost.wait()
                agent.refusals.clear()


async def test_non_lock_key_is_a_conflict_and_lock_is_single_use() -> None:
    async with agent_and_client() as (agent, client):
        agent.write("k", b"data")
        with pytest.raises(LockConflictError):
            await client.lock("k").__aenter__()
        assert agent.keys["k"]["Flags"] == 0
        assert agent.sessions == {}
        lock = client.lock("other")
        async with lock:
            pass
        with pytest.raises(LockLostError):
            await lock.__aenter__()


async def test_semaphore_enforces_its_limit_and_cleans_up() -> None:
    async with agent_and_client() as (agent, client):
        config = LockConfig(removes_key=True)
        async with (
            client.semaphore("s", 2, config=config) as first,
            client.semaphore("s", 2, config=config) as second,
        ):
            assert first.is_held
            assert second.is_held
            with pytest.raises(DeadlineExceededError):
                await client.semaphore("s", 2, wait_s=0.05).__aenter__()
            with pytest.raises(LockConflictError):
                await client.semaphore("s", 3).__aenter__()
        assert agent.keys == {}
        assert agent.sessions == {}


async def test_slot_of_dead_holder_is_free() -> None:
    async with agent_and_client() as (agent, client):
        agent.write("s/.lock", json.dumps({"Limit": 1, "Holders": {"dead": True}}).encode(),
                    flags=0xE0F69A2BAA414DE0)  # fmt: skip
        async with client.semaphore("s", 1, wait_s=5.0) as place:
            assert place.is_held


@pytest.mark.parametrize("wait_s", [0, 0.001])
async def test_free_lock_is_acquired_without_waiting_and_a_taken_one_is_busy(wait_s: float) -> None:
    async with agent_and_client() as (agent, client):
        async with client.lock("k", wait_s=wait_s):
            with pytest.raises(LockBusyError) as caught:
                await client.lock("k", wait_s=wait_s).__aenter__()
        assert isinstance(caught.value, DeadlineExceededError)
        assert agent.sessions == {}


async def test_simultaneous_tries_fill_every_slot_of_a_semaphore() -> None:
    async with agent_and_client() as (_, client), contextlib.AsyncExitStack() as stack:
        tries = [stack.enter_async_context(client.semaphore("s", 3, wait_s=0)) for _ in range(5)]
        results = await asyncio.gather(*tries, return_exceptions=True)
        assert sorted(type(one).__name__ for one in results) == ["Lock"] * 3 + ["LockBusyError"] * 2


@pytest.mark.parametrize("path", ["/session/create", "/kv/"])
async def test_failing_agent_is_not_reported_as_a_busy_lock(path: str) -> None:
    async with agent_and_client() as (agent, client):
        agent.refusals[path] = 500
        trying = asyncio.create_task(client.lock("k", wait_s=0).__aenter__())
        await until(lambda: sum(path in request for request in agent.requests) or trying.done())
        await asyncio.wait([trying], timeout=0.05)
        agent.refusals.clear()  # lets the session be cleaned up
        with pytest.raises(DeadlineExceededError, match="refused") as caught:
            await trying
        assert not isinstance(caught.value, LockBusyError)


async def test_agent_that_fails_during_the_wait_is_not_reported_as_a_busy_lock() -> None:
    async with agent_and_client() as (agent, client):
        agent.write("k", flags=MUTEX_FLAGS, session="other")
        hold = agent._hold

        async def fail_after_blocking(request) -> None:
            if "index" in request.query:
                agent.refusals["/kv/"] = 403
            await hold(request)

        agent._hold = fail_after_blocking
        with pytest.raises(RequestRefusedError):
            await client.lock("k", wait_s=1.0).__aenter__()


async def test_lock_is_not_held_while_it_waits() -> None:
    async with agent_and_client() as (agent, client), client.lock("k"):
        second = client.lock("k")
        waiting = asyncio.create_task(second.__aenter__())
        await until(lambda: sum("index=" in request for request in agent.requests) == 2)
        assert not second.is_held
        waiting.cancel()
        await asyncio.wait([waiting])


async def test_leading_slash_is_kept_and_causes_one_warning(caplog):
    async with agent_and_client() as (_, client):
        for key, warnings in ("a", 0), ("/a", 1), ("/b", 1):
            async with client.lock(key) as lock:
                assert (lock.key, caplog.text.count("leading slash")) == (key, warnings)


@pytest.mark.parametrize("delays_s", [[99, 0], [99, 99, 0], [8]])
def test_unanswered_or_slow_renewals_do_not_lose_the_lock(delays_s):
    next_delay_s = cycle(delays_s).__next__

    async def put(path, *, timeout_s):
        delay_s = next_delay_s() if "renew" in path else 0
        await asyncio.sleep(min(delay_s, timeout_s))
        if delay_s > timeout_s:
            raise DeadlineExceededError("no response")

    async def scenario():
        transport = Mock(is_closed=False, put=put, send=AsyncMock(return_value={"ID": "s"}))
        keys = AsyncMock(path="k", behavior="release", holds=lambda *_, **__: asyncio.Future())
        keys.attempt.return_value = Attempt(token=1, index=1)
        options = {"wait_s": 0, "timeout_s": 10, "clock": asyncio.get_running_loop().time}
        async with Lock(
            transport, keys, LockConfig(), WatchConfig(), rng=Random(1), **options
        ) as lock:
            for _ in range(60):
                await asyncio.sleep(1)
                assert (lock.is_held, lock.failure) == (True, None)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    run(scenario())


@pytest.mark.parametrize("is_semaphore", [False, True])
async def test_lock_of_a_closed_client_is_released_when_its_block_ends(is_semaphore):
    async with agent_and_client() as (agent, client):
        lock = await (client.semaphore("k", 1) if is_semaphore else client.lock("k")).__aenter__()
        await client.close()
        assert (lock.is_held, len(agent.sessions)) == (False, 1)
        with pytest.raises(LockLostError, match="closed"):
            await lock.__aexit__(None, None)
        assert agent.sessions == {}


async def test_release_after_close_gives_up_before_the_timeout_of_a_call(monkeypatch, caplog):
    monkeypatch.setattr("svcmesh.client.locks.LATE_RELEASE_S", 0.05)
    async with agent_and_client(ClientConfig(timeout_s=3600)) as (agent, client):
        lock = await client.lock("k").__aenter__()
        await client.close()
        agent.refusals["/v1/kv/"] = 500
        async with asyncio.timeout(DEADLINE_S):
            await lock.__aexit__(None, ValueError())
    assert "cannot release lock k" in caplog.text
