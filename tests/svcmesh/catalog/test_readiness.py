"""Waiting until the catalog has synced."""

import asyncio

import pytest

from svcmesh.catalog.readiness import Contact, Doubt, Readiness, State
from svcmesh.catalog.replica.repair.sync_stages import Sync
from tests.support import virtual
from tests.support.memory import retained_bytes
from tests.svcmesh.catalog.helpers import readiness_in


async def test_wait_returns_true_when_the_catalog_becomes_ready() -> None:
    readiness = Readiness(Sync.SYNCING)
    waiting = asyncio.create_task(readiness.wait(60.0))
    await asyncio.sleep(0)
    assert not waiting.done()
    readiness.change(Sync.COMPLETE)
    assert await waiting
    assert await readiness.wait(0.0)


async def test_wait_returns_false_on_timeout() -> None:
    assert not await Readiness(Sync.SYNCING).wait(0.001)


def test_callback_runs_once_unless_canceled() -> None:
    called = []
    readiness = Readiness(Sync.SYNCING)
    readiness.when_ready(lambda: called.append("one"))
    readiness.when_ready(lambda: called.append("other"))()
    for _ in range(2):
        readiness.change(Sync.COMPLETE, is_isolated=True)
    assert called == ["one"]
    readiness.when_ready(lambda: called.append("at once"))
    assert called == ["one", "at once"]


def test_first_doubt_that_applies_is_reported_and_listeners_hear_only_of_changes() -> None:
    readiness, seen = Readiness(Sync.SYNCING), []
    assert readiness.doubt is Doubt.SYNCING
    readiness.listen(lambda: seen.append(readiness.doubt))
    for _ in range(2):
        readiness.note_peers(are_lost=True, is_leader=False, heard_at=0.0)
    readiness.change(Sync.PARTIAL)
    readiness.change(Sync.COMPLETE, heard_at=3.0)
    assert (readiness.is_isolated, readiness.silent_s(10.0)) == (True, 7.0)
    readiness.note_peers(are_lost=False, is_leader=False, heard_at=0.0)
    assert seen == [Doubt.SYNCING, Doubt.PARTIAL, Doubt.ALONE, None]


def test_responses_may_be_cached_unless_the_agent_is_isolated() -> None:
    readiness = Readiness(Sync.SYNCING)
    for is_isolated in (False, True):
        readiness.change(Sync.COMPLETE, is_isolated=is_isolated)
        assert (readiness.doubt, readiness.is_whole) == (None, not is_isolated)


STATES = [
    (Sync.SYNCING, Contact.CONNECTED, Doubt.SYNCING, ""),
    (Sync.SYNCING, Contact.SILENT, Doubt.SYNCING, "is_isolated"),
    (Sync.SYNCING, Contact.ALONE, Doubt.SYNCING, "is_isolated is_alone"),
    (Sync.PARTIAL, Contact.CONNECTED, Doubt.PARTIAL, "is_ready has_synced"),
    (Sync.PARTIAL, Contact.SILENT, Doubt.PARTIAL, "is_ready is_isolated"),
    (Sync.PARTIAL, Contact.ALONE, Doubt.PARTIAL, "is_ready is_isolated is_alone"),
    (Sync.COMPLETE, Contact.CONNECTED, None, "is_ready has_synced is_whole"),
    (Sync.COMPLETE, Contact.SILENT, None, "is_ready has_synced is_isolated"),
    (Sync.COMPLETE, Contact.ALONE, Doubt.ALONE, "is_ready has_synced is_isolated is_alone"),
]


@pytest.mark.parametrize(("sync", "contact", "doubt", "flags"), STATES)
def test_attributes_of_each_state(sync, contact, doubt, flags) -> None:
    readiness = readiness_in(sync, contact)
    assert (readiness.state, readiness.doubt) == (State(sync, contact), doubt)
    names = ["is_ready", "has_synced", "is_whole", "is_isolated", "is_alone"]
    assert [name for name in names if getattr(readiness, name)] == flags.split()


@pytest.mark.parametrize("contact", Contact)
@pytest.mark.parametrize("sync", Sync)
def test_leader_waits_for_the_sync_but_has_no_other_doubt(sync, contact) -> None:
    readiness = readiness_in(sync, contact, is_leader=True)
    assert readiness.doubt is (Doubt.SYNCING if sync is Sync.SYNCING else None)
    assert not readiness.is_isolated


def test_has_synced_stays_true_during_a_later_sync() -> None:
    readiness = Readiness(Sync.COMPLETE)
    readiness.change(Sync.SYNCING)
    assert readiness.has_synced


def test_agent_that_has_relayed_a_servers_answer_catches_up_once_before_it_is_ready() -> None:
    readiness, events = Readiness(Sync.SYNCING), []
    readiness.start_catch_up = lambda: events.append("catch up")
    readiness.when_ready(lambda: events.append("ready"))
    readiness.note_server_answer()
    readiness.change(Sync.SYNCING)
    readiness.change(Sync.COMPLETE)
    assert (events, readiness.doubt) == (["catch up"], Doubt.SYNCING)
    readiness.note_caught_up()
    assert readiness.is_ready
    readiness.note_server_answer()
    readiness.change(Sync.COMPLETE)
    assert (events, readiness.doubt) == (["catch up", "ready"], None)


def test_silence_counts_from_the_last_contact_and_only_while_isolated() -> None:
    readiness = Readiness(Sync.COMPLETE)
    assert readiness.silent_s(10.0) == 0.0
    readiness.note_peers(are_lost=True, is_leader=False, heard_at=4.0)
    assert readiness.silent_s(10.0) == 6.0


def test_waits_that_time_out_retain_no_memory() -> None:
    readiness = Readiness(Sync.SYNCING)
    assert retained_bytes(lambda _: virtual.run(readiness.wait(1)), warm_up=5, count=50) < 500
