"""Waiting until the catalog has synced."""

import asyncio

from svcmesh.catalog.readiness import Readiness


async def test_wait_returns_true_when_the_catalog_becomes_ready() -> None:
    readiness = Readiness(is_ready=False)
    waiting = asyncio.create_task(readiness.wait(60.0))
    await asyncio.sleep(0)
    assert not waiting.done()
    readiness.change(is_ready=True, is_isolated=False)
    assert await waiting
    assert await readiness.wait(0.0)


async def test_wait_returns_false_on_timeout() -> None:
    assert not await Readiness(is_ready=False).wait(0.001)


def test_callback_runs_once_unless_canceled() -> None:
    called = []
    readiness = Readiness(is_ready=False)
    readiness.when_ready(lambda: called.append("one"))
    readiness.when_ready(lambda: called.append("other"))()
    for _ in range(2):
        readiness.change(is_ready=True, is_isolated=True)
    assert called == ["one"]
    readiness.when_ready(lambda: called.append("at once"))
    assert called == ["one", "at once"]
