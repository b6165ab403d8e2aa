"""Running calls from worker threads on the event loop."""

import asyncio
import threading

import pytest

from svcmesh.errors import StorageError
from svcmesh.store.log.on_loop import OnLoop


def test_call_runs_on_event_loop_thread() -> None:
    async def main() -> None:
        on_loop = OnLoop()
        ran_on = await asyncio.to_thread(on_loop.call, threading.current_thread)
        assert ran_on is threading.current_thread()

    asyncio.run(main())


def test_parts_are_yielded_in_order() -> None:
    async def main() -> None:
        on_loop = OnLoop()
        parts = await asyncio.to_thread(lambda: list(on_loop.chunks(iter([b"a", b"b"]))))
        assert parts == [b"a", b"b"]

    asyncio.run(main())


def test_exception_is_raised_in_calling_thread() -> None:
    async def main() -> None:
        with pytest.raises(ZeroDivisionError):
            await asyncio.to_thread(OnLoop().call, lambda: 1 // 0)

    asyncio.run(main())


def test_pending_call_fails_after_close() -> None:
    async def main() -> None:
        on_loop = OnLoop()
        waiting = asyncio.create_task(asyncio.to_thread(on_loop.call, lambda: 1))
        on_loop.close()
        with pytest.raises(StorageError):
            await waiting

    asyncio.run(main())


def test_call_fails_after_event_loop_has_closed() -> None:
    async def make() -> OnLoop:
        return OnLoop()

    on_loop = asyncio.run(make())
    with pytest.raises(StorageError):
        on_loop.call(lambda: 1)


async def test_function_is_not_run_after_close() -> None:
    on_loop, calls = OnLoop(), []
    on_loop.close()
    with pytest.raises(StorageError):
        await asyncio.to_thread(on_loop.call, lambda: calls.append(1))
    assert calls == []


async def test_call_fails_if_the_event_loop_does_not_respond(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("svcmesh.store.log.on_loop.LOOP_S_MAX", 0)
    # Calling from the loop's own thread keeps the loop from responding.
    with pytest.raises(StorageError):
        OnLoop().call(lambda: 1)
