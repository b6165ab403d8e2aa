"""Hung blocking calls neither delay other calls nor prevent shutdown."""

import asyncio
import threading
from collections.abc import Iterator

import pytest

from svcmesh.lib.loop.threads import ahead, in_thread


async def test_a_result_and_a_failure_come_back() -> None:
    def refuse() -> None:
        raise OSError("no")

    assert await in_thread(lambda: 7) == 7
    with pytest.raises(OSError, match="no"):
        await in_thread(refuse)


def test_however_many_calls_hang_another_is_made_and_the_loop_ends() -> None:
    may_end = threading.Event()

    async def main() -> None:
        hanging = [asyncio.create_task(in_thread(may_end.wait)) for _ in range(50)]
        await asyncio.sleep(0)
        assert await in_thread(lambda: "there") == "there"
        assert not any(task.done() for task in hanging)

    asyncio.run(main())
    may_end.set()


def test_values_are_made_while_the_caller_is_at_those_before() -> None:
    is_made = threading.Event()

    def values() -> Iterator[int]:
        yield 1
        is_made.set()
        yield 2
        raise OSError("no")

    found = ahead(values())
    assert next(found) == 1
    assert is_made.wait(60)
    assert next(found) == 2
    with pytest.raises(OSError, match="no"):
        next(found)
