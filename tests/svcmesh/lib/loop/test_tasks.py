import asyncio

import pytest

from svcmesh.lib.loop.tasks import SharedTasks


async def test_shared_task_survives_cancellation_of_its_first_caller() -> None:
    shared, may_end, begun = SharedTasks[str, int](), asyncio.Event(), list[str]()

    async def work() -> int:
        begun.append("a")
        await may_end.wait()
        return len(begun)

    async def want() -> int:
        return await asyncio.shield(shared.get_or_start("a", work))

    first, second = asyncio.create_task(want()), asyncio.create_task(want())
    await asyncio.sleep(0)
    first.cancel()
    with pytest.raises(asyncio.CancelledError):
        await first
    may_end.set()
    assert await second == 1
    # A finished task is not reused.
    assert await want() == 2
