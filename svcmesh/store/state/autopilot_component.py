"""The state machine component that stores the autopilot configuration."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from svcmesh.store.state.commands import AutopilotSet, Handler
from svcmesh.store.state.component import Head, SharedState

AUTOPILOT_DEFAULTS: Final[dict[str, Any]] = {
    "cleanup_dead_servers": True,
    "disable_upgrade_migration": False,
    "last_contact_threshold": "200ms",
    "max_trailing_logs": 250,
    "min_quorum": 0,
    "redundancy_zone_tag": "",
    "server_stabilization_time": "10s",
    "upgrade_version_tag": "",
}
"""The default autopilot settings.

`disable_upgrade_migration` and the two tags are Consul Enterprise settings. They are only stored
and returned, for tools that write the whole configuration.
"""
AUTOPILOT_UNSET: Final = 1
"""The index of the configuration before it is first written."""


class AutopilotComponent:
    """The autopilot configuration and the index of its last change."""

    def __init__(self, _: SharedState) -> None:
        self.settings = dict(AUTOPILOT_DEFAULTS)
        self.index = AUTOPILOT_UNSET

    @property
    def handlers(self) -> Iterable[Handler]:
        return [AutopilotSet.applied_by(self._set_autopilot)]

    def snapshot_header(self) -> dict[str, Any]:
        """Return the autopilot fields for a snapshot header."""
        return {"autopilot": dict(self.settings), "autopilot_index": self.index}

    @staticmethod
    def check_untrusted(head: Head) -> None:
        """Check that a snapshot header has only known autopilot settings of the right types."""
        if type(head["autopilot_index"]) is not int:
            raise ValueError("autopilot_index is not an integer")
        _check_settings(dict(head["autopilot"]))

    def restore(self, head: Head) -> None:
        """Load the settings from a snapshot header, using defaults for those that it lacks."""
        self.settings = {**AUTOPILOT_DEFAULTS, **head["autopilot"]}
        self.index = head["autopilot_index"]

    def _set_autopilot(self, command: AutopilotSet, index: int, _: int) -> bool:
        _check_settings(command.settings)
        if command.expected_index not in (None, self.index):
            return False
        self.settings = {**AUTOPILOT_DEFAULTS, **command.settings}
        self.index = index
        return True


def _check_settings(settings: Mapping[str, Any]) -> None:
    for name, value in settings.items():
        if type(value) is not type(AUTOPILOT_DEFAULTS.get(name)):
            raise ValueError(f"unknown or mistyped autopilot setting: {name}")
