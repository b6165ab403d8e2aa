"""Initial autopilot settings for a new Raft cluster."""

from dataclasses import dataclass

from svcmesh.config.setting import BOOL, DUR, INT, NOT_NEGATIVE, setting

# Formatted by hand to keep each setting compact.
# fmt: off


@dataclass(frozen=True, kw_only=True, slots=True)
class AutopilotConfig:
    """The `autopilot` block: initial rules for promoting servers and removing dead ones."""

    cleanup_dead_servers: bool = setting("autopilot.cleanup_dead_servers", BOOL, True,
        doc="Remove dead servers from the Raft cluster, provided that fewer than half are dead. "
            "All autopilot settings are initial values: the first leader that has any configured "
            "stores them, and after that only `svcmesh operator autopilot set-config` changes "
            "them.")
    last_contact_threshold_s: float = setting("autopilot.last_contact_threshold", DUR, 0.2,
        within=NOT_NEGATIVE,
        doc="A server is unhealthy after this long without contact with the leader.")
    max_trailing_logs: int = setting("autopilot.max_trailing_logs", INT, 250, within=NOT_NEGATIVE,
        doc="Maximum number of log entries by which a server may lag the leader. A server that "
            "lags further is unhealthy and is not promoted to voter.")
    min_quorum: int = setting("autopilot.min_quorum", INT, 0, within=NOT_NEGATIVE,
        doc="Do not remove dead servers if fewer than this many voters would remain.")
    server_stabilization_time_s: float = setting("autopilot.server_stabilization_time", DUR, 10.0,
        within=NOT_NEGATIVE,
        doc="How long a new server must be healthy before it is promoted to voter.")
