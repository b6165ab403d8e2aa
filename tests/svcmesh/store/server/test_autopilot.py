"""The first leader writes its autopilot settings once, and later leaders keep them."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, cast

import pytest

from svcmesh.store.results import NoLeaderError
from svcmesh.store.server import autopilot
from svcmesh.store.server.autopilot import (
    InitialAutopilot,
    pack_settings,
    unpack_settings,
)
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.membership_rules import AutopilotSettings
from svcmesh.store.state import encode_command
from svcmesh.store.state.autopilot_component import (
    AUTOPILOT_DEFAULTS,
    AUTOPILOT_UNSET,
    AutopilotComponent,
)
from svcmesh.store.state.commands import AnyCommand, AutopilotSet
from svcmesh.store.state.machine import StoreState

OWN = AutopilotSettings(
    cleanup_dead_servers=False,
    max_trailing_logs=7,
    min_quorum=3,
    server_stabilization_s=0.25,
    last_contact_threshold_s=90.0,
)
LATER = AutopilotSettings(max_trailing_logs=9)


class Leader:
    """A fake leader that applies proposals directly to its state store."""

    def __init__(self) -> None:
        self.is_established_leader, self.refusals = False, 0
        self.store = StoreState()

    async def propose(self, command: AnyCommand) -> object:
        if self.refusals:
            self.refusals -= 1
            raise NoLeaderError
        index = self.store.index + 1 if self.store.index else 10
        return self.store.apply(index, encode_command(command, wall_ms=0))

    def initial(self, settings: AutopilotSettings) -> InitialAutopilot:
        return InitialAutopilot(cast("Consensus", self), self.store, self.propose, settings)


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(autopilot, "POLL_INTERVAL_S", 0.001)


def run(scenario: Callable[[Leader], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        async with asyncio.timeout(20):
            await scenario(Leader())

    asyncio.run(main())


@pytest.mark.parametrize("settings", [OWN, AutopilotSettings()])
def test_settings_survive_pack_and_unpack(settings: AutopilotSettings) -> None:
    assert unpack_settings({**AUTOPILOT_DEFAULTS, **pack_settings(settings)}) == settings


@pytest.mark.parametrize("refusals", [0, 2])
def test_server_writes_configured_settings_once_it_is_leader(refusals: int) -> None:
    async def scenario(leader: Leader) -> None:
        leader.refusals = refusals
        running = asyncio.create_task(leader.initial(OWN).run())
        await asyncio.sleep(0.01)
        assert leader.store.part(AutopilotComponent).index == AUTOPILOT_UNSET
        leader.is_established_leader = True
        await running
        assert unpack_settings(leader.store.part(AutopilotComponent).settings) == OWN
        assert leader.store.part(AutopilotComponent).index == 10

    run(scenario)


def test_later_leader_keeps_existing_settings() -> None:
    async def scenario(leader: Leader) -> None:
        leader.is_established_leader = True
        await leader.initial(OWN).run()
        await leader.initial(LATER).run()
        assert unpack_settings(leader.store.part(AutopilotComponent).settings) == OWN

    run(scenario)


def test_concurrent_operator_write_takes_precedence() -> None:
    async def scenario(leader: Leader) -> None:
        propose, leader.is_established_leader = leader.propose, True

        async def propose_late(command: AnyCommand) -> object:
            await propose(AutopilotSet(pack_settings(LATER), None))
            return await propose(command)

        initial = InitialAutopilot(cast("Consensus", leader), leader.store, propose_late, OWN)
        await initial.run()
        assert unpack_settings(leader.store.part(AutopilotComponent).settings) == LATER

    run(scenario)


def test_default_settings_are_not_written() -> None:
    async def scenario(leader: Leader) -> None:
        await leader.initial(AutopilotSettings()).run()
        assert leader.store.index == 0

    run(scenario)
