import asyncio
import gc
import weakref
from contextlib import suppress

import pytest

from svcmesh.errors import StorageError
from svcmesh.lib.loop.tasks import SharedTasks, uninterrupted
from svcmesh.services.probes.errors import ProbeError
from tests.support.garbage import track_new_objects


async def test_shared_task_survives_cancellation_of_its_first_caller() -> None:
    shared, may_end, begun = SharedTasks[str, int](), asyncio.Event(), list[str]()

    async def work() -> int:
        begun.append("a")
        await may_end.wait()
        return len(begun)

    async def want() -> int:
        return await shared.run("a", work)

    first, second = asyncio.create_task(want()), asyncio.create_task(want())
    await asyncio.sleep(0)
    first.cancel()
    with pytest.raises(asyncio.CancelledError):
        await first
    may_end.set()
    assert await second == 1
    # A finished task is not reused.
    assert await want() == 2


async def test_task_whose_key_was_removed_does_not_remove_its_successor():
    shared, first_may_end, second_may_end = SharedTasks(), asyncio.Event(), asyncio.Event()
    first = shared.get_or_start("a", first_may_end.wait)
    shared.clear()
    second = shared.get_or_start("a", second_may_end.wait)
    first_may_end.set()
    await first
    assert shared == {"a": second}
    second_may_end.set()
    await second
    assert not shared


@pytest.mark.parametrize(
    "wait", [lambda work: uninterrupted(work()), lambda work: SharedTasks().run("a", work)]
)
@pytest.mark.parametrize("turns_before_cancel", [None, 0, 1, 2])
@pytest.mark.parametrize(
    ("error", "is_logged"),
    [(StorageError, False), (TimeoutError, False), (ProbeError, False), (KeyError, True)],
)
async def test_error_without_a_waiter_is_logged_only_if_it_shows_a_bug(
    wait, turns_before_cancel, error, is_logged, caplog
):
    may_fail = asyncio.Event()

    async def work():
        await may_fail.wait()
        raise error

    caller = asyncio.create_task(wait(work))
    await pass_turns(2)
    if turns_before_cancel is not None:
        # The caller is canceled while the error is on its way.
        may_fail.set()
        await pass_turns(turns_before_cancel)
    assert caller.cancel()
    await pass_turns(5)
    may_fail.set()
    await pass_turns(5)
    del caller
    gc.collect(1)
    assert [record.exc_info[0] for record in caplog.records] == [error] * is_logged


async def test_error_that_reaches_the_waiter_is_freed_without_the_garbage_collector():
    async def work():
        raise StorageError

    gc.disable()
    try:
        try:
            await uninterrupted(work())
        except StorageError as error:
            reference = weakref.ref(error)
        await pass_turns(1)
        assert reference() is None
    finally:
        gc.enable()


async def pass_turns(count):
    for _ in range(count):
        await asyncio.sleep(0)


@pytest.mark.parametrize(("error", "is_logged"), [(None, False), (KeyError, True)])
async def test_shared_task_that_never_had_a_waiter_logs_only_a_bug(error, is_logged, caplog):
    async def work():
        if error:
            raise error

    task = SharedTasks().get_or_start("a", work)
    await asyncio.wait([task])
    assert len(caplog.records) == is_logged


async def test_shared_task_that_times_out_gives_its_waiter_the_error_and_leaves_no_cycle():
    async def work():
        async with asyncio.timeout(0) as _limit:
            await asyncio.Event().wait()

    with track_new_objects(asyncio.Timeout) as left:
        with suppress(TimeoutError):
            await SharedTasks().run("a", work)
            pytest.fail("the waiter got no error")
        await pass_turns(2)
        assert not left()
