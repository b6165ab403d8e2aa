"""Consul's keys and flags of what svcmesh has not (Consul 1.8 to 2.1).

A key whose absence does no harm is a warning, so that existing configuration goes on working. One
that would make the agent do something else than its operator believes is an error as soon as it
asks for something, and says what to write instead; empty, `false` or `null` it is a warning.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from svcmesh.lib.golang.json_fields import is_empty

Asks = Callable[[object], bool]
"""Whether a value asks for the feature."""


class UnsupportedSetting(Struct, frozen=True):
    """A key or flag of Consul's that this agent cannot honour."""

    path: str
    about: str
    """Why it has no effect."""
    instead: str
    """What to do about one that is refused; empty: none is."""
    asks: Asks
    """What is refused."""
    flag: str
    flag_is_bool: bool

    def error(self, value: object, *, name: str) -> str | None:
        """Why the value must be refused, None when it need not be."""
        if not self.instead or not self.asks(value):
            return None
        return f"{name}: {self.about}: {self.instead}"

    def warning(self, *, name: str) -> str:
        """What to tell the operator about a value that is ignored."""
        return f"{name} is ignored: {self.about}"


def _asks(value: object) -> bool:
    return not is_empty(value)


def _is_enabled(value: object) -> bool:
    return isinstance(value, dict) and any(
        key.lower() == "enabled" and not is_empty(inner) for key, inner in value.items()
    )


def _is_other_than(*harmless: str) -> Asks:
    return lambda value: not is_empty(value) and value not in harmless


def _harmless(about: str, *paths: str, flags: str = "") -> list[UnsupportedSetting]:
    return _refused(about, "", *paths, flags=flags)


def _refused(
    about: str, instead: str, *paths: str, asks: Asks = _asks, flags: str = "", bools: str = ""
) -> list[UnsupportedSetting]:
    """One entry a path: `flags` in the same order (`.`: none), `bools` those without a value."""
    names = flags.split() + [""] * (len(paths) - len(flags.split()))
    return [
        UnsupportedSetting(
            path, about, instead, asks, "" if flag == "." else flag, flag in bools.split()
        )
        for path, flag in zip(paths, names, strict=True)
    ]


FOREIGN: Final = (
    # -- harmless: measured, shown or tuned elsewhere ---------------------------------------
    *_harmless("the web page is a part of the agent, and has its place at /ui/", "ui_dir",
               "ui_content_path", "ui_config.dir", "ui_config.content_path",
               flags="ui-dir ui-content-path"),
    *_harmless("the web page draws no metrics; dashboard_url_templates links to pages that do",
               "ui_config.metrics_provider", "ui_config.metrics_provider_files",
               "ui_config.metrics_provider_options_json", "ui_config.metrics_proxy"),
    *_harmless("metrics are not sent anywhere; /v1/agent/metrics has them, also for Prometheus",
               "telemetry", "reporting"),
    *_harmless("it is of Consul Enterprise", "autopilot.redundancy_zone_tag",
               "autopilot.disable_upgrade_migration", "autopilot.upgrade_version_tag"),
    *_harmless("Raft's timing, log and snapshots have no settings", "raft_protocol", "performance",
               "raft_boltdb", "raft_logstore", "raft_snapshot_interval", "raft_snapshot_threshold",
               "raft_trailing_logs", "server_rejoin_age_max",
               flags="raft-protocol"),
    *_harmless("nothing is ever reported to the vendor", "disable_update_check",
               "disable_anonymous_signature"),
    *_harmless("there is one protocol version", "protocol", flags="protocol"),
    *_harmless("reads are local and never stale by a leader's measure",
               "use_streaming_backend", "cache", "rpc", "dns_config.use_cache",
               "dns_config.cache_max_age"),
    *_harmless("answers are always compressed", "dns_config.disable_compression"),
    *_harmless("there are no namespaces", "dns_config.prefer_namespace"),
    *_harmless("the service mesh has no such part", "enable_central_service_config",
               "ports.expose_min_port",
               "ports.expose_max_port", "ports.proxy_min_port", "ports.proxy_max_port", "xds",
               "peering", "connect.ca_config", "connect.enable_serverless_plugin",
               "connect.test_ca_leaf_root_change_spread"),
    *_harmless("limits of requests are not configurable", "limits.request_limits",
               "limits.rpc_client_timeout"),
    *_harmless("checks have no certificates of their own", "enable_agent_tls_for_checks"),
    *_harmless("changes show at once", "ae_interval", "sync_coordinate_rate_target",
               "sync_coordinate_interval_min", "check_reap_interval",
               "check_deregister_interval_min"),
    *_harmless("there are no debug endpoints", "enable_debug"),
    *_harmless("there is no remote execution", "disable_remote_exec"),
    *_harmless("there are no gateways", "primary_gateways_interval"),
    *_harmless("the snapshot agent has its own program", "snapshot_agent"),
    *_harmless("there is nothing to license", "license_path"),
    *_harmless("there are no localities", "locality"),
    *_harmless("it concerns Consul itself only", "experiments", "version", "version_prerelease",
               "version_metadata", "revision", "segment_limit", "segment_name_limit"),
    *_harmless("certificates are checked for server.DATACENTER.DOMAIN", "server_name"),
    *_harmless("the client chooses among the ciphers", "tls_prefer_server_cipher_suites"),
    *_harmless("answers are always kept as long as they are current", "http_config.use_cache"),
    *_harmless("the bound is not configurable", "http_config.max_header_bytes"),
    *_harmless("paths with unprintable characters are refused",
               "disable_http_unprintable_char_filter"),
    *_harmless("keys may have any characters", "disable_kv_key_validation"),
    *_harmless("what it could turn on is not there", "feature_gates"),
    *_harmless("clients bring certificates of their own ('svcmesh tls cert create -client')",
               "auto_encrypt.allow_tls", "auto_encrypt.dns_san", "auto_encrypt.ip_san"),
    *_harmless("it has the certificate of cert_file", "tls.grpc.use_auto_cert"),
    *_harmless("agents learn of changed tokens at once", "acl.policy_ttl", "acl.role_ttl",
               "acl.disabled_ttl", "acl_disabled_ttl"),
    *_harmless("nodes and agents are always judged", "acl_enforce_version_8"),
    *_harmless("it is of Consul Enterprise", "acl.msp_disable_bootstrap",
               "acl.tokens.managed_service_provider"),
    # -- promises of security ---------------------------------------------------------------
    *_refused("servers hand out no certificates",
              "make one for this client with 'svcmesh tls cert create -client', and name it by "
              "ca_file, cert_file and key_file", "auto_encrypt.tls"),
    *_refused("servers hand out no configuration", "write it into this agent's files",
              "auto_config", asks=_is_enabled),
    *_refused("there are no audit logs", "take it out; a proxy before the API can write them",
              "audit", asks=_is_enabled),
    *_refused("any network may gossip", "set encrypt, or let a firewall choose",
              "serf_lan_allowed_cidrs", "serf_wan_allowed_cidrs",
              flags="serf-lan-allowed-cidrs serf-wan-allowed-cidrs"),
    *_refused("there is no managed control plane", "take it out", "cloud"),
    # -- changes of behaviour ---------------------------------------------------------------
    *_refused("the certificate authority is built in", "take it out",
              "connect.ca_provider", asks=_is_other_than("consul")),
    *_refused("data centers are not joined by gateways", "set retry_join_wan", "primary_gateways",
              "connect.enable_mesh_gateway_wan_federation", flags="primary-gateway"),
    *_refused("there are no network segments", "take it out, every agent reaches every other",
              "segments"),
    *_refused("there are no network segments", "take it out, every agent reaches every other",
              "segment", asks=_is_other_than("<default>"), flags="segment"),
    *_refused("there are no admin partitions", "give each its own data center", "partition",
              asks=_is_other_than("default"), flags="partition"),
    *_refused("every server has a vote", "take it out, or run a client", "non_voting_server",
              "read_replica", flags="non-voting-server read-replica",
              bools="non-voting-server read-replica"),
    *_refused("others reach an agent at one address",
              "set advertise_addr, and the other one in tagged_addresses as lan_ipv4 or lan_ipv6",
              "advertise_addr_ipv4", "advertise_addr_ipv6"),
    *_refused("other data centers reach a server at one address",
              "set advertise_addr_wan, and the other one in tagged_addresses as wan_ipv4 or "
              "wan_ipv6", "advertise_addr_wan_ipv4", "advertise_addr_wan_ipv6"),
    *_refused("departed clients have no limit of their own", "set reconnect_timeout",
              "advertise_reconnect_timeout"),
    # Only `true` can be kept.
    *_refused("the node's id is drawn, and not derived from the host",
              "take it out, and set node_id where it must stay", "disable_host_node_id",
              asks=lambda value: value is False or value == "false",
              flags="disable-host-node-id", bools="disable-host-node-id"),
)  # fmt: skip

FOREIGN_BY_PATH: Final = {key.path: key for key in FOREIGN}
FOREIGN_BY_FLAG: Final = {key.flag: key for key in FOREIGN if key.flag}
FOREIGN_GROUPS: Final = frozenset(
    path.rpartition(".")[0] for path in FOREIGN_BY_PATH if "." in path
)
"""Objects of which some keys are foreign, and perhaps all."""
