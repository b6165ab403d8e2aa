"""Converts the autopilot configuration."""

from typing import Final

from svcmesh.lib.golang.formats import duration_string
from svcmesh.migration.snapshot.builder import StateBuilder
from svcmesh.migration.snapshot.stream import RawRecord, decode_strings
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


class AutopilotReader:
    """Converts the snapshot's single autopilot record."""

    def __init__(self, builder: StateBuilder) -> None:
        self._builder = builder

    def add(self, record: RawRecord) -> None:
        """Convert the settings that are present, which vary with the Consul version."""
        fields = decode_strings(record.value)
        self._builder.autopilot = {
            name: fields[key] for name, key in PLAIN.items() if key in fields
        } | {
            name: duration_string(fields[key] / 1e9)
            for name, key in DURATIONS.items()
            if key in fields
        }
        self._builder.autopilot_index = max(AUTOPILOT_UNSET, fields["ModifyIndex"])

    def finish(self) -> None:
        """Do nothing, because `add` completes the conversion."""
