"""Waiting until the catalog has synced."""

import asyncio

from svcmesh.catalog.readiness import Readiness


async def test_who_waits_goes_on_when_the_catalog_is_whole() -> None:
    readiness = Readiness(is_ready=False)
    waiting = asyncio.create_task(readiness.wait(60.0))
    await asyncio.sleep(0)
    assert not waiting.done()
    readiness.change(is_ready=True, is_alone=False)
    assert await waiting
    assert await readiness.wait(0.0)


async def test_waiting_has_an_end() -> None:
    assert not await Readiness(is_ready=False).wait(0.001)


def test_a_call_comes_once_unless_it_is_cancelled() -> None:
    called = []
    readiness = Readiness(is_ready=False)
    readiness.when_ready(lambda: called.append("one"))
    readiness.when_ready(lambda: called.append("other"))()
    for _ in range(2):
        readiness.change(is_ready=True, is_alone=True)
    assert called == ["one"]
    readiness.when_ready(lambda: called.append("at once"))
    assert called == ["one", "at once"]
