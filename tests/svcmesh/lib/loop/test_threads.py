"""Hung blocking calls neither delay other calls nor prevent shutdown."""

import asyncio
import sys
import threading
from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from svcmesh.lib.loop import threads
from svcmesh.lib.loop.tasks import cancel_and_wait
from svcmesh.lib.loop.threads import WorkerThread, import_in_thread, in_thread, prefetch
from tests.support.task_limit import at_task_limit


async def test_result_and_exception_are_propagated() -> None:
    def fail() -> None:
        raise OSError("no")

    assert await in_thread(lambda: 7) == 7
    with pytest.raises(OSError, match="no"):
        await in_thread(fail)


def test_hung_calls_block_neither_new_calls_nor_loop_shutdown() -> None:
    may_end = threading.Event()

    async def main() -> None:
        hanging = [asyncio.create_task(in_thread(may_end.wait)) for _ in range(50)]
        await asyncio.sleep(0)
        assert await in_thread(lambda: "there") == "there"
        assert not any(task.done() for task in hanging)

    asyncio.run(main())
    may_end.set()


async def test_worker_reuses_one_thread_until_it_is_closed() -> None:
    worker = WorkerThread("test")
    thread = await worker.run(threading.current_thread)
    with pytest.raises(ValueError, match="invalid literal"):
        await worker.run(lambda: int("x"))
    assert await worker.run(threading.current_thread) is thread
    assert thread is not threading.current_thread()
    assert thread.daemon
    worker.close()
    thread.join(60)
    assert not thread.is_alive()


async def test_worker_finishes_a_canceled_call_before_it_starts_the_next() -> None:
    worker, may_end, calls = WorkerThread("test"), threading.Event(), []
    first = asyncio.create_task(worker.run(lambda: (may_end.wait(), calls.append("first"))))
    await asyncio.sleep(0)
    first.cancel()
    second = asyncio.create_task(worker.run(lambda: calls.append("second")))
    await asyncio.sleep(0)
    may_end.set()
    await second
    worker.close()
    assert calls == ["first", "second"]


def test_prefetch_computes_the_next_value_in_the_background() -> None:
    is_made = threading.Event()

    def values() -> Iterator[int]:
        yield 1
        is_made.set()
        yield 2
        raise OSError("no")

    found = prefetch(values())
    assert next(found) == 1
    assert is_made.wait(60)
    assert next(found) == 2
    with pytest.raises(OSError, match="no"):
        next(found)


async def test_import_that_outlives_its_canceled_caller_is_awaited_by_the_next(
    tmp_path, monkeypatch
) -> None:
    gate = SimpleNamespace(has_begun=threading.Event(), may_end=threading.Event())
    source = "import gate\ngate.has_begun.set()\ngate.may_end.wait(60)\nVALUE = 7\n"
    (tmp_path / "slow_to_import.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "gate", gate)

    async def value() -> int:
        return (await import_in_thread("slow_to_import")).VALUE

    first = asyncio.create_task(value())
    await in_thread(gate.has_begun.wait)
    await cancel_and_wait([first])
    second = asyncio.create_task(value())
    asyncio.get_running_loop().call_soon(gate.may_end.set)
    try:
        assert await second == 7
    finally:
        del sys.modules["slow_to_import"]


async def test_callbacks_that_a_fast_call_scheduled_run_before_its_result_is_returned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def start_and_wait(thread: threading.Thread, start=threading.Thread.start) -> None:
        start(thread)
        thread.join()

    monkeypatch.setattr(threading.Thread, "start", start_and_wait)
    loop, called = asyncio.get_running_loop(), list[int]()
    await in_thread(lambda: loop.call_soon_threadsafe(called.append, 1))
    assert called == [1]


def test_computation_pauses_only_after_a_slow_step(monkeypatch):
    now, pauses = 0.0, []
    clock = SimpleNamespace(monotonic=lambda: now, sleep=lambda _: pauses.append(now))
    monkeypatch.setattr(threads, "time", clock)
    pacer = threads.ThreadPacer(is_awaited=lambda: False)
    for step_s in (0.0625, 0.0625, 0.125, 0.0625):
        now += step_s
        pacer.end_step()
    assert pauses == [0.25]


async def test_call_fails_with_an_os_error_until_a_thread_can_start():
    worker, calls = threads.WorkerThread("test"), []
    for run in in_thread, worker.run:
        with at_task_limit(), pytest.raises(OSError, match="cannot start a thread") as raised:
            await run(lambda: calls.append("refused"))
        assert raised.value.strerror == str(raised.value)
        await run(lambda: calls.append("run"))
    worker.close()
    assert calls == ["run", "run"]


async def test_module_is_imported_although_no_thread_can_start(monkeypatch):
    monkeypatch.delitem(sys.modules, "colorsys", raising=False)
    with at_task_limit() as start:
        assert (await threads.import_in_thread("colorsys")).__name__ == "colorsys"
    assert start.called
