"""Autopilot settings: their stored form, and writing the initial values to a new cluster."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import format_duration, parse_duration
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.membership_rules import AutopilotSettings
from svcmesh.store.state.autopilot_component import AUTOPILOT_UNSET, AutopilotComponent
from svcmesh.store.state.commands import AutopilotSet
from svcmesh.store.state.machine import StoreState

logger = logging.getLogger("raft")

POLL_INTERVAL_S: Final = 1.0
"""Interval between leadership checks while the store has no autopilot settings."""

Packed = dict[str, Any]


def pack_settings(settings: AutopilotSettings) -> Packed:
    """Convert autopilot settings to the form kept in the state store."""
    return {
        "cleanup_dead_servers": settings.cleanup_dead_servers,
        "last_contact_threshold": format_duration(settings.last_contact_threshold_s),
        "max_trailing_logs": settings.max_trailing_logs,
        "min_quorum": settings.min_quorum,
        "server_stabilization_time": format_duration(settings.server_stabilization_s),
    }


def unpack_settings(packed: Mapping[str, Any]) -> AutopilotSettings:
    """Convert autopilot settings from the form kept in the state store."""
    return AutopilotSettings(
        cleanup_dead_servers=packed["cleanup_dead_servers"],
        max_trailing_logs=packed["max_trailing_logs"],
        min_quorum=packed["min_quorum"],
        server_stabilization_s=parse_duration(packed["server_stabilization_time"]),
        last_contact_threshold_s=parse_duration(packed["last_contact_threshold"]),
    )


class InitialAutopilot:
    """Leader task that writes the configured autopilot settings if the store has none."""

    def __init__(
        self,
        consensus: Consensus,
        store: StoreState,
        propose: Callable[[AutopilotSet], Awaitable[object]],
        settings: AutopilotSettings,
    ) -> None:
        self._consensus, self._store, self._propose = consensus, store, propose
        self._settings = settings

    async def run(self) -> None:
        """Wait until the store has autopilot settings, writing them if this server is leader.

        Return immediately if the configured settings are the defaults.
        """
        if self._settings == AutopilotSettings():
            # A store without settings already uses the defaults.
            return
        while self._store.part(AutopilotComponent).index == AUTOPILOT_UNSET:
            if self._consensus.is_established_leader:
                await self._write()
            else:
                await asyncio.sleep(POLL_INTERVAL_S)

    async def _write(self) -> None:
        try:
            await self._propose(AutopilotSet(pack_settings(self._settings), AUTOPILOT_UNSET))
        except SvcmeshError as error:
            logger.warning("failed to write the initial autopilot settings: %s", error)
            await asyncio.sleep(POLL_INTERVAL_S)
