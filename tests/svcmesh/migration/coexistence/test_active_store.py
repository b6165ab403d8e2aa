"""Tracking of the authoritative store in coexistence mode."""

import asyncio
import logging

import pytest

from svcmesh.errors import SvcmeshError
from svcmesh.migration.coexistence.active_store import ActiveStore, ActiveStoreTracker
from svcmesh.store.cutover.cutover_state import NOTHING_SAID, CutoverState
from svcmesh.store.state.cutover_component import CutoverPhase
from tests.virtual import run


def test_consul_is_active_by_default():
    assert ActiveStoreTracker().now is ActiveStore.CONSUL


class Harness:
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


def test_startup_does_not_log_a_cutover(caplog: pytest.LogCaptureFixture) -> None:
    async def test() -> None:
        subject = Harness(CutoverState(1, CutoverPhase.CONSUL))
        task = subject.start(NOTHING_SAID)
        assert subject.counting.now is ActiveStore.MOVING
        await asyncio.sleep(1.0)
        assert subject.counting.now is ActiveStore.CONSUL
        task.cancel()

    caplog.set_level(logging.INFO)
    run(test())
    assert caplog.messages == ["authoritative store: Consul"]


@pytest.mark.parametrize(
    "kept", [CutoverState(2, CutoverPhase.SVCMESH), CutoverState(1, CutoverPhase.CONSUL)]
)
def test_restarted_agent_confirms_an_unchanged_state_immediately(kept: CutoverState) -> None:
    async def test() -> None:
        subject = Harness(kept)
        task = subject.start(kept)
        await asyncio.sleep(0.5)
        assert await subject.counting.wait_settled() is subject.counting.now
        assert asyncio.get_running_loop().time() < 1.0
        task.cancel()

    run(test())


def test_rollback_completes_only_once_consul_has_a_leader() -> None:
    async def test() -> None:
        subject = Harness(CutoverState(4, CutoverPhase.RETURNED))
        task = subject.start(CutoverState(2, CutoverPhase.SVCMESH))
        await asyncio.sleep(10.0)
        assert subject.counting.now is ActiveStore.RETURNING
        await asyncio.sleep(30.0)
        assert subject.counting.now is ActiveStore.CUT_OFF
        subject.leads.set()
        await asyncio.sleep(0.1)
        assert subject.counting.now is ActiveStore.CONSUL
        task.cancel()

    run(test())


def test_force_ends_a_pause_and_is_advertised() -> None:
    async def test() -> None:
        subject = Harness(None)
        task = subject.start(CutoverState(1, CutoverPhase.MOVING))
        await asyncio.sleep(10.0)
        assert subject.counting.now is ActiveStore.UNKNOWN
        assert subject.counting.force()
        assert subject.counting.now is ActiveStore.CONSUL
        await asyncio.sleep(2.0)
        assert subject.told[-1] == CutoverState(3, CutoverPhase.FORCED)
        assert not subject.counting.force()
        task.cancel()

    run(test())


def test_force_fails_outside_a_cutover() -> None:
    async def test() -> None:
        active_store = ActiveStoreTracker()
        active_store.begin(NOTHING_SAID)
        assert not active_store.force()
        active_store.close()

    run(test())
