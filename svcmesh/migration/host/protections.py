"""Compares the security settings of a Consul agent with those of the agent that replaces it.

Consul enforces many of them only on its servers, so client configurations often omit them. They go
missing when a client becomes a svcmesh server, and when svcmesh agents start to enforce ACLs
themselves at the store cutover. This module does no I/O.
"""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import Final, NamedTuple

from svcmesh.config import AgentConfig


class Protection(StrEnum):
    """A security setting in its strict form. The value is the configuration that enables it."""

    VERIFY_INCOMING_RPC = "verify_incoming_rpc = true"
    VERIFY_INCOMING_HTTPS = "verify_incoming_https = true"
    VERIFY_OUTGOING = "verify_outgoing = true"
    VERIFY_SERVER_HOSTNAME = "verify_server_hostname = true"
    TLS_13 = 'tls_min_version = "tls13"'
    HTTPS_TLS_13 = 'tls { https { tls_min_version = "tls13" } }'
    VERIFY_INCOMING_GRPC = "tls { grpc { verify_incoming = true } }"
    GRPC_TLS_13 = 'tls { grpc { tls_min_version = "tls13" } }'
    GOSSIP_INCOMING = "encrypt_verify_incoming = true"
    GOSSIP_OUTGOING = "encrypt_verify_outgoing = true"
    ACL_ENABLED = "acl { enabled = true }"
    ACL_ENFORCED = "acl { enforce = true }"
    ACL_DENY = 'acl { default_policy = "deny" }'
    ACL_KEY_LIST = "acl { enable_key_list_policy = true }"
    INTENTIONS_DENY = 'default_intention_policy = "deny"'
    INTENTIONS_FOLLOW_ACL = 'default_intention_policy = ""'
    """Connections are denied by default because ACLs are."""


ON_ALL_AGENTS: Final = frozenset(
    {
        Protection.ACL_ENABLED, Protection.ACL_ENFORCED, Protection.ACL_DENY,
        Protection.ACL_KEY_LIST, Protection.INTENTIONS_DENY, Protection.INTENTIONS_FOLLOW_ACL,
    }
)  # fmt: skip
"""What Consul servers enforce for the whole cluster, but each svcmesh agent enforces itself."""
ON_SERVERS: Final = frozenset(Protection) - {
    Protection.VERIFY_INCOMING_HTTPS, Protection.HTTPS_TLS_13,
    Protection.VERIFY_INCOMING_GRPC, Protection.GRPC_TLS_13,
}  # fmt: skip
"""What svcmesh servers inherit from Consul servers. HTTPS and gRPC belong to the host instead."""
INTENTION_POLICY_SINCE: Final = (1, 19)
"""From this version on, Consul is expected to report `DefaultIntentionPolicy`."""

Settings = Mapping[str, object]
Tristate = bool | None
"""Whether a setting is on, or None if Consul does not report it."""


class ConsulProtections(NamedTuple):
    """The security settings of a Consul agent. A setting is off unless `enabled` or `unknown`."""

    enabled: frozenset[Protection]
    unknown: frozenset[Protection]
    """Settings that the agent does not report under any known name, and which may be on."""


def consul_protections(debug: Settings) -> ConsulProtections:
    """Return the security settings in effect on a Consul agent, given its `DebugConfig`."""
    # Later versions moved the gossip settings, like the ACL and TLS settings, into a group.
    gossip = {**debug, **_group(debug, "StaticRuntimeConfig")}
    states = {
        **_tls_states(debug),
        **_acl_states(debug),
        Protection.GOSSIP_INCOMING: _is_on(gossip.get("EncryptVerifyIncoming")),
        Protection.GOSSIP_OUTGOING: _is_on(gossip.get("EncryptVerifyOutgoing")),
    }
    unknown = frozenset(protection for protection, state in states.items() if state is None)
    return ConsulProtections(_enabled(states), unknown)


def _tls_states(debug: Settings) -> dict[Protection, Tristate]:
    """Read the TLS settings, which Consul 1.12 split into one group for each protocol."""
    tls = _group(debug, "TLS")
    rpc, https, grpc = (_group(tls, name) for name in ("InternalRPC", "HTTPS", "GRPC"))
    verifies_all, min_version = debug.get("VerifyIncoming"), debug.get("TLSMinVersion")
    verifies_names = _is_on(debug.get("VerifyServerHostname"), rpc.get("VerifyServerHostname"))
    serves_https = _is_on(debug.get("HTTPSAddrs"))
    # Before Consul 1.14, gRPC had no port of its own for TLS.
    serves_grpc = bool(debug.get("GRPCTLSAddrs"))
    return {
        Protection.VERIFY_INCOMING_RPC: _all(
            _is_on(debug.get("ServerMode")),
            _is_on(verifies_all, debug.get("VerifyIncomingRPC"), rpc.get("VerifyIncoming")),
        ),
        Protection.VERIFY_OUTGOING:
            verifies_names or _is_on(debug.get("VerifyOutgoing"), rpc.get("VerifyOutgoing")),
        Protection.VERIFY_SERVER_HOSTNAME: verifies_names,
        Protection.TLS_13: _is_tls_13(rpc.get("TLSMinVersion", min_version)),
        Protection.VERIFY_INCOMING_HTTPS: _all(
            serves_https,
            _is_on(verifies_all, debug.get("VerifyIncomingHTTPS"), https.get("VerifyIncoming")),
        ),
        Protection.HTTPS_TLS_13:
            _all(serves_https, _is_tls_13(https.get("TLSMinVersion", min_version))),
        Protection.VERIFY_INCOMING_GRPC:
            _is_on(grpc.get("VerifyIncoming", None if serves_grpc else False)),
        Protection.GRPC_TLS_13: _is_tls_13(grpc.get("TLSMinVersion", None if serves_grpc else "")),
    }  # fmt: skip


def _acl_states(debug: Settings) -> dict[Protection, Tristate]:
    acl = _acl_settings(debug)
    has_acls = _is_on(acl.get("ACLsEnabled"))
    denies = _all(has_acls, _is_deny(acl.get("ACLDefaultPolicy")))
    intention_policy = debug.get("DefaultIntentionPolicy")
    if intention_policy is None and _is_older(debug, INTENTION_POLICY_SINCE):
        intention_policy = ""
    return {
        Protection.ACL_ENABLED: has_acls,
        Protection.ACL_ENFORCED: has_acls,
        Protection.ACL_DENY: denies,
        Protection.ACL_KEY_LIST: _all(has_acls, _is_on(acl.get("ACLEnableKeyListPolicy"))),
        Protection.INTENTIONS_DENY: _is_deny(intention_policy),
        Protection.INTENTIONS_FOLLOW_ACL: _all(denies, not intention_policy),
    }


def allows_by_default(debug: Settings) -> bool:
    """Return whether a Consul agent reports `acl.default_policy = "allow"`."""
    return _acl_settings(debug).get("ACLDefaultPolicy") == "allow"


def protections(config: AgentConfig) -> frozenset[Protection]:
    """Return the security settings of a svcmesh agent. A closed port counts as protected."""
    tls, acl, intention_policy = config.tls, config.acl, config.connect.default_policy
    return _enabled({
        Protection.VERIFY_INCOMING_RPC: tls.internal_rpc.verify_incoming or not config.server,
        Protection.VERIFY_INCOMING_HTTPS: tls.https.verify_incoming or config.ports.https <= 0,
        Protection.VERIFY_OUTGOING: tls.verifies_outgoing,
        Protection.VERIFY_SERVER_HOSTNAME: tls.verify_server_hostname,
        Protection.TLS_13: tls.internal_rpc.tls_min_version == "tls13",
        Protection.HTTPS_TLS_13: tls.https.tls_min_version == "tls13" or config.ports.https <= 0,
        Protection.VERIFY_INCOMING_GRPC: tls.grpc.verify_incoming or config.ports.grpc_tls <= 0,
        Protection.GRPC_TLS_13: tls.grpc.tls_min_version == "tls13" or config.ports.grpc_tls <= 0,
        Protection.GOSSIP_INCOMING: config.encrypt_verify_incoming,
        Protection.GOSSIP_OUTGOING: config.encrypt_verify_outgoing,
        Protection.ACL_ENABLED: acl.enabled,
        Protection.ACL_ENFORCED: acl.enforce,
        Protection.ACL_DENY: acl.default_policy == "deny",
        Protection.ACL_KEY_LIST: acl.enable_key_list_policy,
        Protection.INTENTIONS_DENY: intention_policy == "deny"
            or (not intention_policy and acl.enabled and acl.default_policy == "deny"),
        Protection.INTENTIONS_FOLLOW_ACL: intention_policy != "allow",
    })  # fmt: skip


def _enabled(settings: Mapping[Protection, object]) -> frozenset[Protection]:
    return frozenset(protection for protection, is_on in settings.items() if is_on)


def _is_on(*values: object) -> Tristate:
    """Combine the values of one setting under its names in different Consul versions."""
    return None if all(value is None for value in values) else any(values)


def _all(*states: Tristate) -> Tristate:
    return False if False in states else None if None in states else True


def _is_deny(policy: object) -> Tristate:
    return None if policy is None else policy == "deny"


def _is_tls_13(version: object) -> Tristate:
    return None if version is None else version in ("tls13", "TLSv1_3")


def _is_older(debug: Settings, version: tuple[int, int]) -> bool:
    found = re.match(r"(\d{1,4})\.(\d{1,4})", str(debug.get("Version")))
    return found is not None and (int(found[1]), int(found[2])) < version


def _acl_settings(debug: Settings) -> Settings:
    return {**debug, **_group(debug, "ACLResolverSettings")}


def _group(settings: Settings, name: str) -> Settings:
    group = settings.get(name)
    return group if isinstance(group, dict) else {}
