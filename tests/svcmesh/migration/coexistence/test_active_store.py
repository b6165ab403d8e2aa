"""Tracking of the authoritative store in coexistence mode."""

import asyncio
import logging

import pytest

from svcmesh.errors import SvcmeshError
from svcmesh.migration.coexistence.active_store import ActiveStore, ActiveStoreTracker
from svcmesh.store.cutover.cutover_state import NOTHING_SAID, CutoverState
from svcmesh.store.state.cutover_component import CutoverPhase
from tests.virtual import run


def test_consul_counts_as_long_as_nobody_says_otherwise():
    assert ActiveStoreTracker().now is ActiveStore.CONSUL


class Following:
    """A tracker whose polls return a fixed state, with no Consul leader until `leads` is set."""

    def __init__(self, said: CutoverState | None) -> None:
        self.said, self.leads = said, asyncio.Event()
        self.told: list[CutoverState] = []
        self.counting = ActiveStoreTracker()

        async def lead() -> None:
            await self.leads.wait()

        self.counting.consul_leads = lead

    async def ask(self, known: CutoverState, _: bool) -> CutoverState:
        await asyncio.sleep(0.1 if known != self.said else 5.0)
        if self.said is None:
            raise SvcmeshError("No cluster leader")
        return self.said

    async def save(self, _: CutoverState) -> bool:
        return True

    def start(self, kept: CutoverState) -> "asyncio.Task[None]":
        self.counting.begin(kept)
        return asyncio.create_task(self.counting.run(self.ask, self.save, self.told.append))


def test_nobody_reads_of_a_move_when_a_guest_only_starts(caplog: pytest.LogCaptureFixture) -> None:
    async def test() -> None:
        guest = Following(CutoverState(1, CutoverPhase.CONSUL))
        task = guest.start(NOTHING_SAID)
        assert guest.counting.now is ActiveStore.MOVING
        await asyncio.sleep(1.0)
        assert guest.counting.now is ActiveStore.CONSUL
        task.cancel()

    caplog.set_level(logging.INFO)
    run(test())
    assert caplog.messages == ["authoritative store: Consul"]


@pytest.mark.parametrize(
    "kept", [CutoverState(2, CutoverPhase.SVCMESH), CutoverState(1, CutoverPhase.CONSUL)]
)
def test_who_is_started_again_is_told_at_once_that_nothing_has_changed(kept: CutoverState) -> None:
    async def test() -> None:
        guest = Following(kept)
        task = guest.start(kept)
        await asyncio.sleep(0.5)
        assert await guest.counting.wait_settled() is guest.counting.now
        assert asyncio.get_running_loop().time() < 1.0
        task.cancel()

    run(test())


def test_a_guest_knows_what_runs_where_until_consuls_servers_have_a_leader() -> None:
    async def test() -> None:
        guest = Following(CutoverState(4, CutoverPhase.RETURNED))
        task = guest.start(CutoverState(2, CutoverPhase.SVCMESH))
        await asyncio.sleep(10.0)
        assert guest.counting.now is ActiveStore.RETURNING
        await asyncio.sleep(30.0)
        assert guest.counting.now is ActiveStore.CUT_OFF
        guest.leads.set()
        await asyncio.sleep(0.1)
        assert guest.counting.now is ActiveStore.CONSUL
        task.cancel()

    run(test())


def test_a_person_can_end_a_hold_and_others_hear_of_it() -> None:
    async def test() -> None:
        guest = Following(None)
        task = guest.start(CutoverState(1, CutoverPhase.MOVING))
        await asyncio.sleep(10.0)
        assert guest.counting.now is ActiveStore.UNKNOWN
        assert guest.counting.force()
        assert guest.counting.now is ActiveStore.CONSUL
        await asyncio.sleep(2.0)
        assert guest.told[-1] == CutoverState(3, CutoverPhase.FORCED)
        assert not guest.counting.force()
        task.cancel()

    run(test())


def test_nobody_can_force_what_does_not_wait() -> None:
    async def test() -> None:
        counting = ActiveStoreTracker()
        counting.begin(NOTHING_SAID)
        assert not counting.force()
        counting.close()

    run(test())
