"""All that an agent is told: the groups of settings, and the settings that are in none."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

from gossip.config import AWAY_S_MAX
from svcmesh.config.setting import (
    ANY,
    BOOL,
    DUR,
    INT,
    NOT_NEGATIVE,
    POSITIVE,
    STRINGS,
    Range,
    S,
    group,
    of_same_names,
    setting,
    settings_of,
)
from svcmesh.config.settings.acl import AclConfig
from svcmesh.config.settings.autopilot import AutopilotConfig
from svcmesh.config.settings.connect import ConnectConfig
from svcmesh.config.settings.consul import ConsulConfig
from svcmesh.config.settings.dns import DnsConfig
from svcmesh.config.settings.docker import DockerConfig
from svcmesh.config.settings.gossip import GossipLanConfig, GossipWanConfig, tuned
from svcmesh.config.settings.listeners import (
    HttpConfig,
    LimitsConfig,
    Ports,
    UiConfig,
    UnixSocketsConfig,
)
from svcmesh.config.settings.tls import TlsConfig
from svcmesh.config.stamps import Stamps
from svcmesh.config.values import Kind, Value
from svcmesh.errors import ConfigError
from svcmesh.services.definitions.checks import OUTPUT_BYTES_MAX, CheckDefinition
from svcmesh.services.definitions.config_entries import EntryDefinition
from svcmesh.services.definitions.services import ServiceDefinition
from svcmesh.services.definitions.watches import WatchDefinition

if TYPE_CHECKING:
    from dnsserver.config import DnsConfig as DnsServerConfig
    from dnsserver.config import ServerLimits
    from gossip.config import SwimConfig

LOG_LEVELS: Final = ("TRACE", "DEBUG", "INFO", "WARN", "ERR", "ERROR")
SYSLOG_FACILITIES: Final = (
    "KERN", "USER", "MAIL", "DAEMON", "AUTH", "SYSLOG", "LPR", "NEWS", "UUCP", "CRON", "AUTHPRIV",
    "FTP", "LOCAL0", "LOCAL1", "LOCAL2", "LOCAL3", "LOCAL4", "LOCAL5", "LOCAL6", "LOCAL7",
)  # fmt: skip
SESSION_TTL: Final = Range(above=0, most=86400)
QUERY_TIME: Final = Range(above=0, most=3000)
"""With its sixteenth, and the time to answer, less than the hour that a call between agents has."""

# Tables: what belongs to one setting stays together.
# fmt: off


@dataclass(frozen=True, kw_only=True, slots=True)
class AgentConfig:
    """Everything an agent is told."""

    # -- what it is -------------------------------------------------------------------------
    node_name: str = setting("node_name", S, None, flag="node",
        doc="Name of this node, unique in the cluster. Default: host name.")
    node_id: str = setting("node_id", S, "", flag="node-id",
        doc="UUID of this node. Default: drawn at the first start and kept in data_dir.")
    node_meta: dict[str, str] = setting("node_meta", Kind.STRING_MAP, {},
        flag="node-meta", reloadable=True,
        doc="Metadata of this node, as `key:value` in a flag; at most 64 pairs.")
    datacenter: str = setting("datacenter", S, "dc1", flag="datacenter",
        doc="Data center of this agent, in lower case.")
    primary_datacenter: str = setting("primary_datacenter", S, "", aliases=("acl_datacenter",),
        doc="With access control: the data center whose policies, roles and global tokens count "
            "here too. Its servers are asked for them all the time. Default: this one.")
    server: bool = setting("server", BOOL, False, flag="server",
        doc="Run as a server. It carries the consistent store.")
    bootstrap: bool = setting("bootstrap", BOOL, False, flag="bootstrap",
        doc="A server that may elect itself leader.")
    bootstrap_expect: int = setting("bootstrap_expect", INT, 0,
        flag="bootstrap-expect", within=NOT_NEGATIVE,
        doc="Number of servers to wait for before the first election; 1 is bootstrap.")
    dev: bool
    data_dir: Path | None = setting("data_dir", S, "", flag="data-dir",
        doc="Folder for the agent's state: identity, services, keyring, peers. Required without "
            "-dev, which keeps everything in memory.")

    # -- where it is ------------------------------------------------------------------------
    bind_addr: str = setting("bind_addr", S, "0.0.0.0", flag="bind",  # noqa: S104 -- Consul's default
        doc="IP address for gossip and agent-to-agent traffic.")
    advertise_addr: str = setting("advertise_addr", S, None, flag="advertise",
        doc="IP address that others reach this agent at. Default: bind_addr, or the only private "
            "IPv4 address of the host.")
    serf_lan_addr: str = setting("serf_lan", S, None, flag="serf-lan-bind",
        doc="IP address to listen on for LAN gossip. Default: bind_addr.")
    serf_wan_addr: str = setting("serf_wan", S, None, flag="serf-wan-bind",
        doc="IP address to listen on for WAN gossip. Default: bind_addr.")
    advertise_addr_wan: str = setting("advertise_addr_wan", S, None, flag="advertise-wan",
        doc="IP address that servers of other data centers reach this server at. Default: "
            "serf_wan, or advertise_addr.")
    tagged_addresses: dict[str, str] = setting("tagged_addresses", Kind.STRING_MAP, {},
        doc="Further addresses of this node, by names such as `lan`, `wan` and `wan_ipv6`, as the "
            "catalog shows them. Default: those that are advertised.")
    translate_wan_addrs: bool = setting("translate_wan_addrs", BOOL, False,
        doc="Give nodes and services of other data centers the address that is tagged `wan`, over "
            "HTTP and DNS.")
    client_addrs: tuple[str, ...] = setting("client_addr", S, "127.0.0.1", flag="client",
        doc="IP addresses for HTTP and DNS, separated by spaces; `unix://PATH` for HTTP.")
    http_addrs: tuple[str, ...] = setting("addresses.http", S, None,
        doc="IP addresses for HTTP, and `unix://PATH` for Unix sockets. Default: client_addr.")
    https_addrs: tuple[str, ...] = setting("addresses.https", S, None,
        doc="Likewise for HTTPS. Default: client_addr.")
    dns_addrs: tuple[str, ...] = setting("addresses.dns", S, None,
        doc="IP addresses for DNS. Default: client_addr.")
    grpc_addrs: tuple[str, ...] = setting("addresses.grpc", S, None,
        doc="IP addresses for xDS. Default: client_addr.")
    grpc_tls_addrs: tuple[str, ...] = setting("addresses.grpc_tls", S, None,
        doc="IP addresses for xDS with TLS. Default: client_addr.")
    ports: Ports = group(Ports)
    http_config: HttpConfig = group(HttpConfig)
    ui_config: UiConfig = group(UiConfig)
    unix_sockets: UnixSocketsConfig = group(UnixSocketsConfig)
    tls: TlsConfig = group(TlsConfig)
    limits: LimitsConfig = group(LimitsConfig)
    acl: AclConfig = group(AclConfig)
    autopilot: AutopilotConfig = group(AutopilotConfig)
    docker: DockerConfig = group(DockerConfig)
    connect: ConnectConfig = group(ConnectConfig)
    consul: ConsulConfig = group(ConsulConfig)

    # -- whom it joins, and how it leaves ---------------------------------------------------
    start_join: tuple[str, ...] = setting("start_join", STRINGS, (), flag="join",
        doc="Address of an agent to join at the start; the agent ends when none answers. Can be "
            "repeated.")
    retry_join: tuple[str, ...] = setting("retry_join", STRINGS, (),
        flag="retry-join", reloadable=True,
        doc="Address of an agent to join, with retries; again when all others or all servers are "
            "lost. Can be repeated.")
    retry_interval_s: float = setting("retry_interval", DUR, 30.0,
        flag="retry-interval", reloadable=True, within=POSITIVE,
        doc="Time between attempts to join; within the first, more are made.")
    retry_max: int = setting("retry_max", INT, 0,
        flag="retry-max", reloadable=True, within=NOT_NEGATIVE,
        doc="Attempts to join before the agent ends; 0 is no limit.")
    start_join_wan: tuple[str, ...] = setting("start_join_wan", STRINGS, (), flag="join-wan",
        doc="Address of a server of another data center to join at the start; the agent ends when "
            "none answers. Can be repeated.")
    retry_join_wan: tuple[str, ...] = setting("retry_join_wan", STRINGS, (),
        flag="retry-join-wan", reloadable=True,
        doc="Address of a server of another data center to join, with retries; again while a "
            "listed address or all servers of a datacenter are unreachable. Can be repeated.")
    retry_interval_wan_s: float = setting("retry_interval_wan", DUR, 30.0,
        flag="retry-interval-wan", reloadable=True, within=POSITIVE,
        doc="Time between attempts to join over the WAN; within the first, more are made.")
    retry_max_wan: int = setting("retry_max_wan", INT, 0,
        flag="retry-max-wan", reloadable=True, within=NOT_NEGATIVE,
        doc="Attempts to join over the WAN before the agent ends; 0 is no limit.")
    rejoin_after_leave: bool = setting("rejoin_after_leave", BOOL, False, flag="rejoin",
        doc="Join the members of the last run although that run had left.")
    leave_on_terminate: bool = setting("leave_on_terminate", BOOL, None, reloadable=True,
        doc="Leave the cluster on SIGTERM. Default: false on a server, true otherwise.")
    skip_leave_on_interrupt: bool = setting("skip_leave_on_interrupt", BOOL, None, reloadable=True,
        doc="Do not leave the cluster on SIGINT. Default: true on a server, false otherwise.")
    restart_wait_s: float | None = setting("restart_wait", DUR, None, reloadable=True,
        within=Range(least=0, most=AWAY_S_MAX),
        doc="How long the others wait for this agent when it ends without leaving: its services "
            "stay in DNS, and its locks are kept. Default: 30s under systemd, where the host goes "
            "on, 10s otherwise. Consul has no such setting.")
    reconnect_timeout_s: float = setting("reconnect_timeout", DUR, 72 * 3600.0, within=POSITIVE,
        doc="A failed member is forgotten after this long.")
    reconnect_timeout_wan_s: float = setting("reconnect_timeout_wan", DUR, 72 * 3600.0,
        within=POSITIVE,
        doc="A failed server of the WAN pool is forgotten after this long.")

    # -- encryption of gossip ---------------------------------------------------------------
    encrypt: bytes | None = setting("encrypt", S, "", flag="encrypt", is_secret=True,
        doc="Gossip encryption key: 16, 24 or 32 bytes in base64 (`svcmesh keygen`). Starts the "
            "keyring; a kept keyring wins.")
    encrypt_wan: bytes | None = setting("encrypt_wan", S, "", is_secret=True,
        doc="Encryption key of WAN gossip, if it is to be another one than encrypt. The keyring "
            "commands then change that of the LAN, and with -wan this one. Consul has no such "
            "setting.")
    disable_keyring_file: bool = setting("disable_keyring_file", BOOL, False,
        flag="disable-keyring-file",
        doc="Keep keys of gossip in memory only: those of `encrypt` count at every start.")
    encrypt_verify_incoming: bool = setting("encrypt_verify_incoming", BOOL, True,
        doc="Refuse gossip that is not encrypted, when there is a key.")
    encrypt_verify_outgoing: bool = setting("encrypt_verify_outgoing", BOOL, True,
        doc="Send encrypted gossip only, when there is a key.")

    # -- DNS and gossip ---------------------------------------------------------------------
    domain: str = setting("domain", S, "svcmesh.", flag="domain",
        doc="Domain that DNS answers for. Consul's default is `consul.`.")
    alt_domain: str = setting("alt_domain", S, "consul.", flag="alt-domain",
        doc="Second domain that DNS answers for; empty: none. Consul has none by default.")
    recursors: tuple[tuple[str, int], ...] = setting("recursors", STRINGS, (),
        flag="recursor", reloadable=True, aliases=("recursor",),
        doc="DNS server to ask for names outside of the domains, `IP` or `IP:port`; the next one "
            "is asked when it fails. Can be repeated.")
    dns: DnsConfig = group(DnsConfig)
    gossip_lan: GossipLanConfig = group(GossipLanConfig)
    gossip_wan: GossipWanConfig = group(GossipWanConfig)

    # -- health checks ----------------------------------------------------------------------
    enable_script_checks: bool = setting("enable_script_checks", BOOL, False,
        flag="enable-script-checks",
        doc="Let checks run commands, also those that are registered over HTTP: whoever reaches "
            "the API can run anything as the agent's user.")
    enable_local_script_checks: bool = setting("enable_local_script_checks", BOOL, False,
        flag="enable-local-script-checks",
        doc="Let checks of configuration files run commands.")
    check_update_interval_s: float = setting("check_update_interval", DUR, 300.0,
        within=NOT_NEGATIVE,
        doc="How often new output of a check is published while its status stays; 0: at once, as "
            "with -dev. A new status always is.")
    check_output_max_size: int = setting("check_output_max_size", INT, OUTPUT_BYTES_MAX,
        flag="check_output_max_size", within=POSITIVE,
        doc="Bytes of a check's output that are kept; a check can ask for less.")
    discard_check_output: bool = setting("discard_check_output", BOOL, False,
        doc="Keep no output of checks.")
    default_query_time_s: float = setting("default_query_time", DUR, 300.0,
        flag="default-query-time", within=QUERY_TIME, reloadable=True,
        doc="How long a blocking query waits that does not say how long.")
    max_query_time_s: float = setting("max_query_time", DUR, 600.0,
        flag="max-query-time", within=QUERY_TIME, reloadable=True,
        doc="How long a blocking query waits at most, whatever it says.")
    session_ttl_min_s: float = setting("session_ttl_min", DUR, 10.0,
        within=SESSION_TTL, reloadable=True,
        doc="The shortest TTL that a session may have.")
    disable_coordinates: bool = setting("disable_coordinates", BOOL, False,
        doc="Neither say where this node is in the network nor learn it of others: `near` then "
            "sorts nothing.")
    discovery_max_stale_s: float = setting("discovery_max_stale", DUR, 0.0,
        reloadable=True, within=NOT_NEGATIVE,
        doc="How old an answer of HTTP about another data center's catalog may be that is given "
            "while that cannot be reached; 0: none is. Our own catalog is answered from memory.")

    # -- the process ------------------------------------------------------------------------
    log_level: str = setting("log_level", S, "INFO", flag="log-level", reloadable=True,
        doc="TRACE, DEBUG, INFO, WARN or ERR.")
    log_json: bool = setting("log_json", BOOL, False, flag="log-json",
        doc="Log JSON objects, one a line.")
    log_file: str = setting("log_file", S, "", flag="log-file",
        doc="File to log to, besides standard output. The time is put into its name; a path that "
            "ends in `/` is a folder.")
    log_rotate_duration_s: float = setting("log_rotate_duration", DUR, 86400.0,
        flag="log-rotate-duration", within=NOT_NEGATIVE,
        doc="A log file is followed by a new one after this long; 0 is the default.")
    log_rotate_bytes: int = setting("log_rotate_bytes", INT, 0,
        flag="log-rotate-bytes", within=NOT_NEGATIVE,
        doc="Size at which a log file is followed by a new one, bytes; 0 is no limit.")
    log_rotate_max_files: int = setting("log_rotate_max_files", INT, 0,
        flag="log-rotate-max-files", within=ANY,
        doc="Older log files to keep; 0 keeps all, -1 none.")
    enable_syslog: bool = setting("enable_syslog", BOOL, False, flag="syslog",
        doc="Log to syslog, besides standard output.")
    syslog_facility: str = setting("syslog_facility", S, "LOCAL0", choices=SYSLOG_FACILITIES,
        doc="Facility of lines in syslog.")
    auto_reload_config: bool = setting("auto_reload_config", BOOL, False,
        flag="auto-reload-config",
        doc="Read the configuration again by itself, when its files or certificates have changed. "
        "What was defined in files that are only deleted stays for a minute: they may be written "
        "anew. `svcmesh reload` does not wait.")
    pid_file: Path | None = setting("pid_file", S, "", flag="pid-file",
        doc="File to write the process id to.")

    # -- no settings ------------------------------------------------------------------------
    services: tuple[ServiceDefinition, ...] = field(repr=False)
    """With their tokens, like checks."""
    checks: tuple[CheckDefinition, ...] = field(repr=False)
    """Of the node, and of services that are defined elsewhere."""
    watches: tuple[WatchDefinition, ...]
    entries: tuple[EntryDefinition, ...]
    """Config entries that the mesh begins with."""
    warnings: tuple[str, ...]
    """What an operator should know, for the log."""
    origin: "Origin" = field(repr=False)
    """Where all this came from, to read it again."""
    values: Mapping[str, Value] = field(repr=False)
    """Every setting that has a value, by path, as it was written; secrets among them."""

    # fmt: on

    @property
    def followed_datacenter(self) -> str:
        """The primary data center, if ours is another one; else empty."""
        primary = self.primary_datacenter
        return "" if primary.lower() == self.datacenter.lower() else primary

    @property
    def copies_access(self) -> bool:
        """Whether policies, roles and global tokens are those of another data center."""
        return self.acl.enabled and self.primary_datacenter != self.datacenter

    def swim_config(self) -> "SwimConfig":
        """Give the gossip library's settings for the LAN pool.

        Raises:
            ConfigError: `gossip_lan` contradicts itself; never after `load_config`.
        """
        # Imported here: the command line reads service definitions without the gossip library.
        from gossip.config import lan

        return tuned(lan(), self.gossip_lan, "gossip_lan")

    def swim_config_wan(self) -> "SwimConfig":
        """Give the gossip library's settings for the WAN pool.

        Raises:
            ConfigError: `gossip_wan` contradicts itself; never after `load_config`.
        """
        from gossip.config import wan

        return tuned(wan(), self.gossip_wan, "gossip_wan")

    def dns_server_limits(self) -> "ServerLimits":
        """Give the bounds of the DNS library's listening side that can be set."""
        # Imported here, like the gossip library above.
        from dnsserver.config import ServerLimits

        return ServerLimits(
            responses_per_s=self.dns.response_rate_limit, slip=self.dns.response_rate_slip
        )

    def dns_server_config(self) -> "DnsServerConfig":
        """Give the DNS library's settings.

        Raises:
            ConfigError: A domain or `dns_config` is wrong; never after `load_config`.
        """
        # Imported here, like the gossip library above.
        from dnsserver.config import DnsConfig as DnsServerConfig
        from dnsserver.config import RecursorConfig
        from dnsserver.config import SoaConfig as DnsServerSoa
        from dnsserver.errors import DnsConfigError

        dns = self.dns
        try:
            given = of_same_names(DnsServerConfig, dns)
            given["soa"] = DnsServerSoa(**of_same_names(DnsServerSoa, dns.soa))
            given["recursors"] = RecursorConfig(
                addresses=self.recursors,
                timeout_s=dns.recursor_timeout_s,
                is_random=dns.recursor_strategy == "random",
            )
            return DnsServerConfig(domain=self.domain, alt_domain=self.alt_domain, **given)
        except DnsConfigError as error:
            raise ConfigError(f"dns_config: {error}") from error


@dataclass(frozen=True, kw_only=True, slots=True)
class Origin:
    """The sources of a configuration, as they were given."""

    flags: Mapping[str, object] = field(repr=False)
    files: tuple[Path, ...]
    """Files and folders in order."""
    stamps: Stamps = field(default_factory=dict, compare=False, repr=False)
    """The state of `files` and of the TLS files before they were read."""


SETTINGS: Final = tuple(settings_of(AgentConfig))

DEV_VALUES: Final[dict[str, Value]] = {
    "bind_addr": "127.0.0.1",
    "check_update_interval": 0.0,
    "server": True,
    "ui_config.enabled": True,
}
"""What `-dev` changes, besides keeping everything in memory."""

BY_PATH: Final = {one.path: one for one in SETTINGS}
BY_KEY: Final = {key: one for one in SETTINGS for key in (one.path, *one.aliases)}
"""By every key that a file may have for it."""
BY_FLAG: Final = {one.flag: one for one in SETTINGS if one.flag}
GROUPS: Final = frozenset(
    path.rsplit(".", depth)[0] for path in BY_KEY for depth in range(1, path.count(".") + 1)
)
"""Paths of the objects that hold settings."""
