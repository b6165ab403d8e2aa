import asyncio

import pytest

from svcmesh.agent.components import Components


async def test_components_start_in_order_and_close_in_reverse_after_their_tasks() -> None:
    components, events = Components(), []

    async def work() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            events.append("cancel")

    for name, is_late in ("a", True), ("b", False), ("c", False):
        components.add(
            start=lambda name=name: events.append(f"start {name}"),
            close=lambda name=name: events.append(f"close {name}"),
            starts_after_join=is_late,
        )
    components.add(tasks=lambda: [work()])
    await components.start(after_join=False)
    await asyncio.sleep(0)
    await components.start(after_join=True)
    await components.close()
    assert events == ["start b", "start c", "start a", "cancel", "close c", "close b", "close a"]


async def test_component_that_fails_to_close_does_not_keep_the_others_open() -> None:
    components, closed = Components(), []

    async def fail() -> None:
        raise OSError("the disk is full")

    components.add(close=lambda: closed.append("first"))
    components.add(close=fail)
    with pytest.raises(OSError, match="the disk is full"):
        await components.close()
    assert closed == ["first"]
