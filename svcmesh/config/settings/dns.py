"""DNS server settings."""

from dataclasses import dataclass
from typing import Final

from svcmesh.config.setting import BOOL, DUR, INT, NOT_NEGATIVE, POSITIVE, Range, S, group, setting
from svcmesh.config.values import Kind

TTL_S_MAX: Final = 2**31 - 1
"""The maximum TTL (RFC 2181, section 8)."""
TTL: Final = Range(least=0, most=TTL_S_MAX)

# Formatted by hand to keep each setting compact.
# fmt: off


@dataclass(frozen=True, kw_only=True, slots=True)
class SoaConfig:
    """Timers of the SOA record, in seconds."""

    refresh_s: int = setting("dns_config.soa.refresh", INT, 3600, reloadable=True, within=TTL,
        doc="SOA refresh interval in seconds.")
    retry_s: int = setting("dns_config.soa.retry", INT, 600, reloadable=True, within=TTL,
        doc="SOA retry interval in seconds.")
    expire_s: int = setting("dns_config.soa.expire", INT, 86400, reloadable=True, within=TTL,
        doc="SOA expiry time in seconds.")
    min_ttl_s: int = setting("dns_config.soa.min_ttl", INT, 0, reloadable=True, within=TTL,
        doc="SOA minimum TTL in seconds, which controls caching of negative responses.")


@dataclass(frozen=True, kw_only=True, slots=True)
class DnsConfig:
    """The `dns_config` block."""

    node_ttl_s: int = setting("dns_config.node_ttl", DUR, 0.0, reloadable=True, within=TTL,
        doc="TTL of node records, rounded down to whole seconds.")
    service_ttl_s: dict[str, int] = setting("dns_config.service_ttl", Kind.DURATION_MAP, {},
        reloadable=True,
        doc="TTL of service records by service name, rounded down to whole seconds. `*` and "
            "`prefix*` are wildcards.")
    udp_answer_limit: int = setting("dns_config.udp_answer_limit", INT, 3,
        reloadable=True, within=NOT_NEGATIVE,
        doc="Maximum number of records in a UDP response without EDNS0. Values above 8 mean 8.")
    a_record_limit: int = setting("dns_config.a_record_limit", INT, 0,
        reloadable=True, within=NOT_NEGATIVE,
        doc="Maximum number of A or AAAA records in a response. 0 means unlimited.")
    enable_truncate: bool = setting("dns_config.enable_truncate", BOOL, False, reloadable=True,
        doc="Set the TC flag when records are omitted from a UDP response.")
    only_passing: bool = setting("dns_config.only_passing", BOOL, False, reloadable=True,
        doc="Also exclude instances that have a check in the warning state. The Python client's "
            "picker ignores this for a name without a routing policy.")
    omit_suspected_nodes: bool = setting("dns_config.omit_suspected_nodes", BOOL, True,
        reloadable=True,
        doc="Omit a node's instances from DNS, prepared queries, xDS and routed lists as soon as "
            "two agents suspect that it has failed, instead of when it is declared failed. "
            "Suspected instances stay if a caller could use no others: the last with an IPv4 "
            "address in A responses, the last with an IPv6 address in AAAA responses, and "
            "elsewhere the last with an IP address and a port. In `?routed` without a policy, so "
            "do the last without a warning. gRPC and Envoy may close their idle connections to an "
            "omitted instance. This also lets a client that is cut off from most agents prefer the "
            "instances that it reaches, and any such agent count the silent hosts as failed after "
            "about half a minute. Not available in Consul.")
    enable_additional_node_meta_txt: bool = setting(
        "dns_config.enable_additional_node_meta_txt", BOOL, True, reloadable=True,
        doc="Add TXT records with node metadata to the additional section.")
    recursor_timeout_s: float = setting("dns_config.recursor_timeout", DUR, 2.0,
        reloadable=True, within=POSITIVE, synonyms=((0.0, 2.0),),
        doc="How long to wait for a recursor before trying the next one.")
    recursor_strategy: str = setting("dns_config.recursor_strategy", S, "sequential",
        reloadable=True, choices=("sequential", "random"), synonyms=(("", "sequential"),),
        doc="Order in which recursors are tried: as listed, or random for each query.")
    enable_recursor_cache: bool = setting("dns_config.enable_recursor_cache", BOOL, True,
        reloadable=True,
        doc="Cache the recursors' responses for their TTL: at most an hour, or a minute if "
            "negative. Not available in Consul.")
    response_rate_limit: int = setting("dns_config.response_rate_limit", INT, 0,
        reloadable=True, within=NOT_NEGATIVE,
        doc="Maximum UDP responses per second to one client network (IPv4 /24, IPv6 /56), to limit "
            "DNS amplification attacks. 0 means unlimited. Not available in Consul.")
    response_rate_slip: int = setting("dns_config.response_rate_slip", INT, 2,
        reloadable=True, within=NOT_NEGATIVE,
        doc="Of the responses that exceed response_rate_limit, send one in this many with the TC "
            "flag, so that real clients retry over TCP, and drop the rest. 0 drops all.")
    allow_stale: bool = setting("dns_config.allow_stale", BOOL, True, reloadable=True,
        doc="Serve the last known records of a remote datacenter while it is unreachable. Names in "
            "the local datacenter are always served from memory.")
    max_stale_s: float = setting("dns_config.max_stale", DUR, 600.0,
        reloadable=True, within=NOT_NEGATIVE,
        doc="Maximum age of the records that allow_stale serves. Consul's default is ten years.")
    soa: SoaConfig = group(SoaConfig)
