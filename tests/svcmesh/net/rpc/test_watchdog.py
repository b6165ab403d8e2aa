"""The watchdog tells hung servers from slow calls, and is quiet while nothing is waiting."""

import asyncio

import pytest

from svcmesh.net.rpc import RpcTimeoutError
from svcmesh.net.rpc.watchdog import Ping
from tests.support import virtual
from tests.svcmesh.net.rpc.simulated_pool import SimulatedPool
from tests.svcmesh.net.rpc.wire import raw

A, B, C = ("a", 1), ("b", 1), ("c", 1)


async def respond_after(host: str, _: str, delay_s: float) -> str:
    await asyncio.sleep(delay_s)
    return host


async def read(pool: SimulatedPool, *, takes_s: float = 0.0) -> object:
    return await pool.watchdog.wait_if_responsive(
        A, pool.call(A, raw("m", takes_s), timeout_s=10.0)
    )


def test_prompt_responses_cause_no_pings() -> None:
    async def main() -> None:
        pool = SimulatedPool(respond_after)
        for _ in range(20):
            await read(pool)
            await asyncio.sleep(0.13)
        await asyncio.sleep(60)
        assert pool.hosts_called(Ping.METHOD) == []

    virtual.run(main())


def test_slow_call_to_a_live_server_is_not_canceled() -> None:
    async def main() -> None:
        assert await read(SimulatedPool(respond_after), takes_s=8.0) == "a"

    virtual.run(main())


def test_server_that_is_sending_a_large_response_is_responsive() -> None:
    async def main() -> None:
        pool = SimulatedPool(respond_after)
        pool.hung.add("a")  # No call or ping completes in the meantime.
        reading = asyncio.create_task(read(pool))
        for _ in range(30):
            await asyncio.sleep(0.1)
            pool.received["a"] += 1000
        pool.hung.clear()
        assert await reading == "a"

    virtual.run(main())


def test_stall_of_the_caller_is_not_blamed_on_the_server() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, virtual.VirtualLoop)
        loop.call_later(0.1, loop.skip, 3.0)
        assert await read(SimulatedPool(respond_after), takes_s=5.0) == "a"

    virtual.run(main())


def test_hung_server_is_a_last_resort_until_it_responds_again() -> None:
    async def main() -> None:
        pool = SimulatedPool(respond_after)
        pool.hung.add("a")
        with pytest.raises(RpcTimeoutError, match="a:1 is not responding"):
            await read(pool)
        assert asyncio.get_running_loop().time() < 0.5
        await asyncio.sleep(60)
        assert pool.hosts_called(Ping.METHOD) == ["a"]
        assert list(pool.watchdog.attempts([A, B, C])) == [(B, False), (C, False), (A, True)]
        pool.hung.clear()
        await asyncio.sleep(0.1)
        assert list(pool.watchdog.attempts([A, B])) == [(A, False), (B, False)]

    virtual.run(main())
