"""Service mesh settings."""

from dataclasses import dataclass

from svcmesh.config.setting import BOOL, S, setting

# Formatted by hand to keep each setting compact.
# fmt: off


@dataclass(frozen=True, kw_only=True, slots=True)
class ConnectConfig:
    """Settings for the service mesh CA and the default intention policy."""

    enabled: bool = setting("connect.enabled", BOOL, False,
        doc="Create a certificate authority (CA) on the servers to sign service certificates. A CA "
            "migrated from Consul is active regardless. Intentions and sidecars do not require "
            "this setting.")
    default_policy: str = setting("default_intention_policy", S, "", choices=("", "allow", "deny"),
        doc="Whether to allow or deny a connection between services that no intention matches. "
            "Default: `acl.default_policy` if ACLs are enabled, otherwise `allow`.")
