"""Converts the autopilot configuration."""

from typing import Final

from svcmesh.lib.golang.formats import duration_string
from svcmesh.migration.snapshot.builder import StateBuilder
from svcmesh.migration.snapshot.stream import RawRecord, texts
from svcmesh.store.state.autopilot_component import AUTOPILOT_UNSET

PLAIN: Final = {
    "cleanup_dead_servers": "CleanupDeadServers",
    "disable_upgrade_migration": "DisableUpgradeMigration",
    "max_trailing_logs": "MaxTrailingLogs",
    "min_quorum": "MinQuorum",
    "redundancy_zone_tag": "RedundancyZoneTag",
    "upgrade_version_tag": "UpgradeVersionTag",
}
DURATIONS: Final = {
    "last_contact_threshold": "LastContactThreshold",
    "server_stabilization_time": "ServerStabilizationTime",
}


class Reader:
    """Converts the snapshot's single autopilot record."""

    def __init__(self, into: StateBuilder) -> None:
        self._into = into

    def take(self, record: RawRecord) -> None:
        """Convert the settings that are present, which vary with the Consul version."""
        one = texts(record.value)
        self._into.autopilot = {name: one[key] for name, key in PLAIN.items() if key in one} | {
            name: duration_string(one[key] / 1e9) for name, key in DURATIONS.items() if key in one
        }
        self._into.autopilot_index = max(AUTOPILOT_UNSET, one["ModifyIndex"])

    def finish(self) -> None:
        """Do nothing, because `add` completes the conversion."""
