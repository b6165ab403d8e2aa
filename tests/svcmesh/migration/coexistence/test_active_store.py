"""Tracking of the authoritative store in coexistence mode."""

import asyncio
import logging

import pytest

from svcmesh.errors import SvcmeshError
from svcmesh.migration.coexistence.active_store import ActiveStore
from svcmesh.store.cutover.cutover_state import INITIAL_STATE, CutoverState
from svcmesh.store.state.cutover_component import CutoverPhase
from tests.support.builders import new_active_store_tracker
from tests.support.virtual import run


def test_consul_is_active_by_default():
    assert new_active_store_tracker().current is ActiveStore.CONSUL


class Harness:
    """A tracker whose polls return a fixed state, with no Consul leader until `leads` is set."""

    def __init__(self, reported: CutoverState | None) -> None:
        self.reported, self.leads = reported, asyncio.Event()
        self.advertised: list[CutoverState] = []
        self.active_store = new_active_store_tracker()

        async def lead() -> None:
            await self.leads.wait()

        self.active_store.wait_for_consul_leader = lead

    async def poll(self, known: CutoverState, _: bool) -> CutoverState:
        await asyncio.sleep(0.1 if known != self.reported else 5.0)
        if self.reported is None:
            raise SvcmeshError("No cluster leader")
        return self.reported

    async def save(self, _: CutoverState) -> bool:
        return True

    def start(self, saved: CutoverState) -> asyncio.Task[None]:
        self.active_store.begin(saved)
        return asyncio.create_task(
            self.active_store.run(self.poll, self.save, self.advertised.append)
        )


def test_startup_does_not_log_a_cutover(caplog: pytest.LogCaptureFixture) -> None:
    async def test() -> None:
        subject = Harness(CutoverState(1, CutoverPhase.CONSUL))
        task = subject.start(INITIAL_STATE)
        assert subject.active_store.current is ActiveStore.MIGRATING
        await asyncio.sleep(1.0)
        assert subject.active_store.current is ActiveStore.CONSUL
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
        assert await subject.active_store.wait_settled() is subject.active_store.current
        assert asyncio.get_running_loop().time() < 1.0
        task.cancel()

    run(test())


def test_rollback_completes_only_once_consul_has_a_leader() -> None:
    async def test() -> None:
        subject = Harness(CutoverState(4, CutoverPhase.ROLLED_BACK))
        task = subject.start(CutoverState(2, CutoverPhase.SVCMESH))
        await asyncio.sleep(10.0)
        assert subject.active_store.current is ActiveStore.ROLLING_BACK
        await asyncio.sleep(30.0)
        assert subject.active_store.current is ActiveStore.CUT_OFF
        subject.leads.set()
        await asyncio.sleep(0.1)
        assert subject.active_store.current is ActiveStore.CONSUL
        task.cancel()

    run(test())


def test_force_ends_a_pause_and_is_advertised() -> None:
    async def test() -> None:
        subject = Harness(None)
        task = subject.start(CutoverState(1, CutoverPhase.MIGRATING))
        await asyncio.sleep(10.0)
        assert subject.active_store.current is ActiveStore.UNKNOWN
        assert subject.active_store.force()
        assert subject.active_store.current is ActiveStore.CONSUL
        await asyncio.sleep(2.0)
        assert subject.advertised[-1] == CutoverState(3, CutoverPhase.FORCED)
        assert not subject.active_store.force()
        task.cancel()

    run(test())


def test_force_fails_outside_a_cutover() -> None:
    async def test() -> None:
        active_store = new_active_store_tracker()
        active_store.begin(INITIAL_STATE)
        assert not active_store.force()
        active_store.close()

    run(test())
