"""The settings of autopilot: how the group of servers is looked after."""

from collections.abc import Mapping
from typing import Any, Final

from svcmesh.store.state.commands import CommandKind, Decoded
from svcmesh.store.state.component import Apply, Head, SharedState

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
"""Three are of Consul Enterprise: kept and shown as Consul does, for tools that set them all."""
AUTOPILOT_UNSET: Final = 1
"""The index of settings that nobody has written yet."""


class AutopilotComponent:
    """All settings, and when they were written."""

    def __init__(self, _: SharedState) -> None:
        self.settings = dict(AUTOPILOT_DEFAULTS)
        self.index = AUTOPILOT_UNSET

    @property
    def commands(self) -> Mapping[CommandKind, Apply]:
        """They are written together."""
        return {CommandKind.AUTOPILOT_SET: self._set_autopilot}

    def head(self) -> dict[str, Any]:
        """All settings."""
        return {"autopilot": dict(self.settings), "autopilot_index": self.index}

    @staticmethod
    def check_untrusted(head: Head) -> None:
        """Only settings that we know, of the right types."""
        if type(head["autopilot_index"]) is not int:
            raise ValueError("autopilot_index is no number")
        _check_settings(dict(head["autopilot"]))

    def take(self, head: Head) -> None:
        """Take them over; those that an earlier release did not have are as they always are."""
        self.settings = {**AUTOPILOT_DEFAULTS, **head["autopilot"]}
        self.index = head["autopilot_index"]

    def _set_autopilot(self, body: Decoded, index: int, _: int) -> bool:
        settings, expected = body
        _check_settings(settings)
        if expected is not None and expected != self.index:
            return False
        self.settings = {**AUTOPILOT_DEFAULTS, **settings}
        self.index = index
        return True


def _check_settings(settings: Mapping[str, Any]) -> None:
    for name, value in settings.items():
        if type(value) is not type(AUTOPILOT_DEFAULTS.get(name)):
            raise ValueError(f"an unknown setting: {name}")
