"""Settings and flags of Consul 1.8 to 2.1 that svcmesh does not support.

A setting that is safe to ignore causes a warning, so existing configurations keep working. If
ignoring it would mislead the operator, it is an error that suggests an alternative, unless its
value is empty, `false` or `null`.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from svcmesh.lib.golang.json_fields import is_empty

FeatureTest = Callable[[object], bool]
"""Tests whether a value enables the unsupported feature."""


class UnsupportedSetting(Struct, frozen=True):
    """A Consul setting or flag that svcmesh ignores or rejects."""

    path: str
    reason: str
    """Why the setting is not supported."""
    instead: str
    """What the operator should do instead. If empty, the setting is ignored and never rejected."""
    is_requested: FeatureTest
    """Returns True for the values that must be rejected."""
    flag: str
    flag_is_bool: bool

    def error(self, value: object, *, name: str) -> str | None:
        """Return an error message if `value` must be rejected, or None."""
        if not self.instead or not self.is_requested(value):
            return None
        return f"{name}: {self.reason}: {self.instead}"

    def warning(self, *, name: str) -> str:
        """Return the warning to log when the setting is ignored."""
        return f"{name} is ignored: {self.reason}"


def _is_set(value: object) -> bool:
    return not is_empty(value)


def _is_enabled(value: object) -> bool:
    return isinstance(value, dict) and any(
        key.lower() == "enabled" and not is_empty(inner) for key, inner in value.items()
    )


def _is_other_than(*harmless: str) -> FeatureTest:
    return lambda value: not is_empty(value) and value not in harmless


def _ignored(
    reason: str, *paths: str, flags: str = "", bools: str = ""
) -> list[UnsupportedSetting]:
    return _rejected(reason, "", *paths, flags=flags, bools=bools)


def _rejected(
    reason: str,
    instead: str,
    *paths: str,
    is_requested: FeatureTest = _is_set,
    flags: str = "",
    bools: str = "",
) -> list[UnsupportedSetting]:
    """Create one `UnsupportedSetting` per path.

    `flags` lists the matching flags in the same order, separated by spaces, with `.` for a path
    that has none. `bools` lists the flags that take no value.
    """
    names = flags.split() + [""] * (len(paths) - len(flags.split()))
    return [
        UnsupportedSetting(
            path, reason, instead, is_requested, "" if flag == "." else flag, flag in bools.split()
        )
        for path, flag in zip(paths, names, strict=True)
    ]


UNSUPPORTED: Final = (
    # -- ignored with a warning --------------------- ---------------------------------------
    *_ignored("the web UI is built in; ui_config.enabled serves it at /ui/", "ui_dir",
              "ui_content_path", "ui_config.dir", "ui_config.content_path",
              flags="ui-dir ui-content-path"),
    *_ignored("the web UI shows no metrics; link to dashboards with dashboard_url_templates",
              "ui_config.metrics_provider", "ui_config.metrics_provider_files",
              "ui_config.metrics_provider_options_json", "ui_config.metrics_proxy"),
    *_ignored("no metrics are sent, filtered or renamed; collectors pull them from "
              "/v1/agent/metrics, which always supports Prometheus", "telemetry"),
    *_ignored("it is a Consul Enterprise feature", "autopilot.redundancy_zone_tag",
              "autopilot.disable_upgrade_migration", "autopilot.upgrade_version_tag"),
    *_ignored("Raft timing and storage are not configurable", "raft_protocol", "performance",
              "raft_boltdb", "raft_logstore", "raft_snapshot_interval", "raft_snapshot_threshold",
              "raft_trailing_logs", "server_rejoin_age_max",
              flags="raft-protocol"),
    *_ignored("Raft elections always use pre-vote", "raft_prevote_disabled"),
    *_ignored("each agent lists a failed host for its own reconnect_timeout",
              "advertise_reconnect_timeout"),
    *_ignored("all loggers use log_level", "log_sublevels"),
    *_ignored("the web UI has no links to a hosted platform", "ui_config.hcp_enabled"),
    *_ignored("each agent serves xDS to its own proxies", "enable_xds_load_balancing"),
    *_ignored("HTTP timeouts are fixed: 60s for request headers, 60s without progress on a body, "
              "and 120s for an idle connection", "http_config.read_timeout",
              "http_config.read_header_timeout", "http_config.write_timeout",
              "http_config.idle_timeout"),
    *_ignored("nothing is ever reported to the vendor", "disable_update_check",
              "disable_anonymous_signature", "reporting"),
    *_ignored("there is one protocol version", "protocol", flags="protocol"),
    *_ignored("catalog reads are served locally, so there is no cache to tune",
              "use_streaming_backend", "cache", "rpc", "dns_config.use_cache",
              "dns_config.cache_max_age"),
    *_ignored("DNS responses are always compressed", "dns_config.disable_compression"),
    *_ignored("namespaces are not supported", "dns_config.prefer_namespace"),
    *_ignored("service-defaults and proxy-defaults always apply", "enable_central_service_config"),
    *_ignored("this mesh feature is not supported", "ports.expose_min_port",
              "ports.expose_max_port", "ports.proxy_min_port", "ports.proxy_max_port", "xds",
              "peering", "connect.enable_serverless_plugin",
              "connect.test_ca_leaf_root_change_spread"),
    *_ignored("these request limits are not configurable", "limits.request_limits",
              "limits.rpc_client_timeout"),
    *_ignored("changes propagate immediately", "ae_interval", "sync_coordinate_rate_target",
              "sync_coordinate_interval_min", "check_reap_interval",
              "check_deregister_interval_min"),
    *_ignored("there are no debug endpoints", "enable_debug"),
    *_ignored("remote execution is not supported", "disable_remote_exec"),
    *_ignored("gateways are not supported", "primary_gateways_interval"),
    *_ignored("the snapshot agent is a separate program", "snapshot_agent"),
    *_ignored("svcmesh needs no license", "license_path", "license_poll_base_time",
              "license_poll_max_time", "license_update_base_time", "license_update_max_time"),
    *_ignored("it is internal to Consul", "experiments", "version", "version_prerelease",
              "version_metadata", "revision", "build_date", "segment_limit",
              "segment_name_limit"),
    *_ignored("the client selects the cipher suite", "tls_prefer_server_cipher_suites"),
    *_ignored("responses are always cached while they are up to date", "http_config.use_cache"),
    *_ignored("the limit is not configurable", "http_config.max_header_bytes"),
    *_ignored("paths with unprintable characters are always accepted",
              "disable_http_unprintable_char_filter"),
    *_ignored("KV keys may contain any characters", "disable_kv_key_validation"),
    *_ignored("the gated features are not supported", "feature_gates"),
    *_ignored("certificates from auto_encrypt are used only for RPC; HTTPS needs cert_file",
              "auto_encrypt.dns_san", "auto_encrypt.ip_san"),
    *_ignored("xDS uses the certificate in cert_file", "tls.grpc.use_auto_cert"),
    *_ignored("ACL changes reach agents immediately", "acl.policy_ttl", "acl.role_ttl",
              "acl.disabled_ttl", "acl_disabled_ttl"),
    *_ignored("node and agent rules are always enforced", "acl_enforce_version_8"),
    *_ignored("it is a Consul Enterprise feature", "acl.msp_disable_bootstrap",
              "acl.tokens.managed_service_provider"),
    # -- rejected: security -----------------------------------------------------------------
    *_rejected("servers do not distribute configuration", "put the settings in this agent's files",
               "auto_config", is_requested=_is_enabled),
    *_rejected("audit logs are not supported", "remove it, and log in a proxy in front of the API",
               "audit", is_requested=_is_enabled),
    *_rejected("OpenSSL selects the key exchange", "remove it", "tls.defaults.tls_ecdh_curves",
               "tls.https.tls_ecdh_curves", "tls.grpc.tls_ecdh_curves",
               "tls.internal_rpc.tls_ecdh_curves"),
    *_rejected("gossip cannot be restricted by network", "set encrypt, or use a firewall",
               "serf_lan_allowed_cidrs", "serf_wan_allowed_cidrs",
               flags="serf-lan-allowed-cidrs serf-wan-allowed-cidrs"),
    *_rejected("there is no managed control plane", "remove it", "cloud"),
    *_rejected("a global registry is not supported", "remove it", "global_registry",
               is_requested=_is_enabled),
    # -- rejected: different behavior -------------------------------------------------------
    *_rejected("only the built-in CA is supported", "remove it",
               "connect.ca_provider", is_requested=_is_other_than("consul")),
    *_rejected("WAN federation through gateways is not supported", "set retry_join_wan",
               "primary_gateways", "connect.enable_mesh_gateway_wan_federation",
               flags="primary-gateway"),
    *_rejected("network segments are not supported", "remove it; clients need only the servers",
               "segments"),
    *_rejected("network segments are not supported", "remove it; clients need only the servers",
               "segment", is_requested=_is_other_than("<default>"), flags="segment"),
    *_rejected("admin partitions are not supported", "use one datacenter per partition",
               "partition", is_requested=_is_other_than("default"), flags="partition"),
    *_rejected("non-voting servers are not supported", "remove it, or run a client agent",
               "non_voting_server", "read_replica", flags="non-voting-server read-replica",
               bools="non-voting-server read-replica"),
    *_ignored("the node ID is never derived from the host; it is random, unless node_id is set",
              "disable_host_node_id", flags="disable-host-node-id", bools="disable-host-node-id"),
)  # fmt: skip

UNSUPPORTED_BY_PATH: Final = {key.path: key for key in UNSUPPORTED}
UNSUPPORTED_BY_FLAG: Final = {key.flag: key for key in UNSUPPORTED if key.flag}
UNSUPPORTED_GROUPS: Final = frozenset(
    path.rpartition(".")[0] for path in UNSUPPORTED_BY_PATH if "." in path
)
"""Paths of the objects that contain at least one unsupported key."""
