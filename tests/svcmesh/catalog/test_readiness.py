"""Waiting until the catalog has synced."""

import asyncio

from svcmesh.catalog.readiness import Doubt, Readiness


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


def test_first_doubt_that_applies_is_reported_and_listeners_hear_only_of_changes() -> None:
    readiness, seen = Readiness(is_ready=False), []
    assert readiness.doubt is Doubt.SYNCING
    readiness.listen(lambda: seen.append(readiness.doubt))
    for _ in range(2):
        readiness.note_peers(are_lost=True, is_leader=False, heard_at=0.0)
    readiness.change(is_ready=True, is_partial=True)
    readiness.change(is_ready=True, heard_at=3.0)
    assert (readiness.is_isolated, readiness.silent_s(10.0)) == (True, 7.0)
    readiness.note_peers(are_lost=False, is_leader=False, heard_at=0.0)
    assert seen == [Doubt.SYNCING, Doubt.PARTIAL, Doubt.ALONE, None]


def test_responses_may_be_cached_unless_the_agent_is_isolated() -> None:
    readiness = Readiness(is_ready=False)
    for is_isolated in (False, True):
        readiness.change(is_ready=True, is_isolated=is_isolated)
        assert (readiness.doubt, readiness.is_whole) == (None, not is_isolated)
