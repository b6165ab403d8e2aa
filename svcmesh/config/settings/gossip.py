"""Timing settings for LAN and WAN gossip."""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from svcmesh.config.setting import BOOL, DUR, INT, POSITIVE, matching_fields, setting
from svcmesh.errors import ConfigError

if TYPE_CHECKING:
    from gossip.config import SwimConfig

# Formatted by hand to keep each setting compact.
# fmt: off


@dataclass(frozen=True, kw_only=True, slots=True)
class GossipLanConfig:
    """Timing of LAN gossip. All agents in a datacenter should use the same values."""

    gossip_nodes: int = setting("gossip_lan.gossip_nodes", INT, 3, within=POSITIVE,
        doc="Number of members to gossip to in each round.")
    gossip_interval_s: float = setting("gossip_lan.gossip_interval", DUR, 0.2, within=POSITIVE,
        doc="Time between rounds of gossip.")
    probe_interval_s: float = setting("gossip_lan.probe_interval", DUR, 1.0, within=POSITIVE,
        doc="Time between probes of other members.")
    probe_timeout_s: float = setting("gossip_lan.probe_timeout", DUR, 0.5, within=POSITIVE,
        doc="How long to wait for an ack to a direct probe. If this is not less than "
            "probe_interval, half of probe_interval is used.")
    suspicion_mult: int = setting("gossip_lan.suspicion_mult", INT, 4, within=POSITIVE,
        doc="Multiplier for the time that a suspected member has to refute the suspicion.")
    retransmit_mult: int = setting("gossip_lan.retransmit_mult", INT, 4, within=POSITIVE,
        doc="Multiplier for the number of times that a gossip message is sent.")
    ring_pings: bool = setting("gossip_lan.ring_pings", BOOL, True,
        doc="Also ping one fixed member in every probe interval, and tell all agents at once if "
            "its host is silent. Without this, a dead host receives traffic for several seconds, "
            "until two agents have probed it at random. A longer gossip_lan.probe_interval or "
            "gossip_lan.probe_timeout also delays the report. A client also needs this to notice "
            "that it is on the small side of a partition.")


@dataclass(frozen=True, kw_only=True, slots=True)
class GossipWanConfig:
    """Timing of WAN gossip. All servers should use the same values."""

    gossip_nodes: int = setting("gossip_wan.gossip_nodes", INT, 4, within=POSITIVE,
        doc="Number of servers to gossip to in each WAN round.")
    gossip_interval_s: float = setting("gossip_wan.gossip_interval", DUR, 0.5, within=POSITIVE,
        doc="Time between rounds of WAN gossip.")
    probe_interval_s: float = setting("gossip_wan.probe_interval", DUR, 5.0, within=POSITIVE,
        doc="Time between probes of other servers.")
    probe_timeout_s: float = setting("gossip_wan.probe_timeout", DUR, 3.0, within=POSITIVE,
        doc="How long to wait for an ack to a direct probe. If this is not less than "
            "probe_interval, half of probe_interval is used.")
    suspicion_mult: int = setting("gossip_wan.suspicion_mult", INT, 6, within=POSITIVE,
        doc="Multiplier for the time that a suspected server has to refute the suspicion.")
    retransmit_mult: int = setting("gossip_wan.retransmit_mult", INT, 4, within=POSITIVE,
        doc="Multiplier for the number of times that a gossip message is sent.")


# fmt: on


def tuned(profile: SwimConfig, gossip: GossipLanConfig | GossipWanConfig, key: str) -> SwimConfig:
    """Return `profile` with the settings in `gossip` applied. `key` names the block in errors.

    Raises:
        ConfigError: The settings are inconsistent.
    """
    # Imported lazily, so that the CLI can read service definitions without the library.
    from gossip.errors import ConfigError as GossipConfigError

    try:
        return replace(profile, **matching_fields(type(profile), gossip))
    except GossipConfigError as error:
        raise ConfigError(f"{key}.{error}") from error
