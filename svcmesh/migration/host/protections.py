"""Compares the security settings of a Consul agent with those of the agent that replaces it.

Consul enforces many of them only on its servers, so client configurations often omit them. They go
missing when a client becomes a svcmesh server, and when svcmesh agents start to enforce ACLs
themselves at the store cutover. This module does no I/O.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from svcmesh.config import AgentConfig


class Protection(StrEnum):
    """A security setting in its strict form. The value is the configuration that enables it."""

    VERIFY_INCOMING_RPC = "verify_incoming_rpc = true"
    VERIFY_INCOMING_HTTPS = "verify_incoming_https = true"
    VERIFY_OUTGOING = "verify_outgoing = true"
    VERIFY_SERVER_HOSTNAME = "verify_server_hostname = true"
    TLS_13 = 'tls_min_version = "tls13"'
    GOSSIP_INCOMING = "encrypt_verify_incoming = true"
    GOSSIP_OUTGOING = "encrypt_verify_outgoing = true"
    ACL_ENABLED = "acl { enabled = true }"
    ACL_ENFORCED = "acl { enforce = true }"
    ACL_DENY = 'acl { default_policy = "deny" }'
    ACL_KEY_LIST = "acl { enable_key_list_policy = true }"


ON_ALL_AGENTS: Final = frozenset(
    {Protection.ACL_ENABLED, Protection.ACL_ENFORCED, Protection.ACL_DENY, Protection.ACL_KEY_LIST}
)
"""What Consul servers enforce for the whole cluster, but each svcmesh agent enforces itself."""
ON_SERVERS: Final = frozenset(Protection) - {Protection.VERIFY_INCOMING_HTTPS}
"""What svcmesh servers inherit from Consul servers. The HTTPS API belongs to the host instead."""


def consul_protections(debug: Mapping[str, object]) -> frozenset[Protection]:
    """Return the security settings in effect on a Consul agent, given its `DebugConfig`."""
    # Consul 1.12 moved the TLS settings into groups, and 1.11 some of the ACL settings.
    tls = _group(debug, "TLS")
    rpc, https = _group(tls, "InternalRPC"), _group(tls, "HTTPS")
    acl = {**debug, **_group(debug, "ACLResolverSettings")}
    has_acls, verifies_all = acl.get("ACLsEnabled"), debug.get("VerifyIncoming")
    verifies_names = debug.get("VerifyServerHostname") or rpc.get("VerifyServerHostname")
    min_version = debug.get("TLSMinVersion") or rpc.get("TLSMinVersion")
    return _enabled({
        Protection.VERIFY_INCOMING_RPC: debug.get("ServerMode")
            and (verifies_all or debug.get("VerifyIncomingRPC") or rpc.get("VerifyIncoming")),
        Protection.VERIFY_INCOMING_HTTPS: debug.get("HTTPSAddrs")
            and (verifies_all or debug.get("VerifyIncomingHTTPS") or https.get("VerifyIncoming")),
        Protection.VERIFY_OUTGOING:
            verifies_names or debug.get("VerifyOutgoing") or rpc.get("VerifyOutgoing"),
        Protection.VERIFY_SERVER_HOSTNAME: verifies_names,
        Protection.TLS_13: min_version in ("tls13", "TLSv1_3"),
        Protection.GOSSIP_INCOMING: debug.get("EncryptVerifyIncoming"),
        Protection.GOSSIP_OUTGOING: debug.get("EncryptVerifyOutgoing"),
        Protection.ACL_ENABLED: has_acls,
        Protection.ACL_ENFORCED: has_acls,
        Protection.ACL_DENY: has_acls and acl.get("ACLDefaultPolicy") == "deny",
        Protection.ACL_KEY_LIST: has_acls and acl.get("ACLEnableKeyListPolicy"),
    })  # fmt: skip


def protections(config: AgentConfig) -> frozenset[Protection]:
    """Return the security settings of a svcmesh agent. A closed port counts as protected."""
    tls, acl = config.tls, config.acl
    return _enabled({
        Protection.VERIFY_INCOMING_RPC: tls.internal_rpc.verify_incoming or not config.server,
        Protection.VERIFY_INCOMING_HTTPS: tls.https.verify_incoming or config.ports.https <= 0,
        Protection.VERIFY_OUTGOING: tls.verifies_outgoing,
        Protection.VERIFY_SERVER_HOSTNAME: tls.verify_server_hostname,
        Protection.TLS_13: tls.internal_rpc.tls_min_version == "tls13",
        Protection.GOSSIP_INCOMING: config.encrypt_verify_incoming,
        Protection.GOSSIP_OUTGOING: config.encrypt_verify_outgoing,
        Protection.ACL_ENABLED: acl.enabled,
        Protection.ACL_ENFORCED: acl.enforce,
        Protection.ACL_DENY: acl.default_policy == "deny",
        Protection.ACL_KEY_LIST: acl.enable_key_list_policy,
    })  # fmt: skip


def _enabled(settings: Mapping[Protection, object]) -> frozenset[Protection]:
    return frozenset(protection for protection, is_on in settings.items() if is_on)


def _group(settings: Mapping[str, object], name: str) -> Mapping[str, object]:
    group = settings.get(name)
    return group if isinstance(group, dict) else {}
