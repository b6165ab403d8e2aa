"""Hung blocking calls neither delay other calls nor prevent shutdown."""

import asyncio
import threading
from collections.abc import Iterator

import pytest

from svcmesh.lib.loop.threads import in_thread, prefetch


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
