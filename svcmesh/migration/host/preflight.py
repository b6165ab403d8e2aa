"""Derives the steps required before migrating a host from its Consul agent's configuration."""

import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from svcmesh.config import AgentConfig
from svcmesh.config.files import decode_hcl
from svcmesh.config.net_settings import http_listeners
from svcmesh.config.sources import read_leniently
from svcmesh.config.values import Value
from svcmesh.migration.host.command_line import settings_hcl
from svcmesh.migration.host.compatibility import consul_primary
from svcmesh.migration.host.protections import (
    ON_ALL_AGENTS,
    ON_SERVERS,
    Protection,
    Settings,
    consul_protections,
    protections,
)
from svcmesh.net.http.listeners import TcpAddress
from svcmesh.net.tls.certificate import Certificate

OWN_DATA_DIR: Final = "/var/lib/svcmesh"
SAFE_SERVERS: Final = 3
"""The fewest servers that keep quorum when one fails."""
OPEN_HTTP: Final = (
    'Set addresses { http = "0.0.0.0" }, or https with certificates, on all Consul servers, '
    "and restart them one at a time"
)

_HIDDEN_OPTIONS: Final = ' # Replace each "hidden": Consul does not reveal options such as tag_key.'
_FLAG_SETTINGS: Final[Mapping[str, tuple[str, object]]] = {
    "datacenter": ("Datacenter", "dc1"),
    "domain": ("DNSDomain", "consul."),
    "alt_domain": ("DNSAltDomain", ""),
    "server": ("ServerMode", False),
    "bind_addr": ("BindAddr", "0.0.0.0"),  # noqa: S104 -- only compared, never bound
    "client_addr": ("ClientAddrs", ["127.0.0.1"]),
    "retry_join": ("RetryJoinLAN", []),
    "recursors": ("DNSRecursors", []),
    "enable_script_checks": ("EnableRemoteScriptChecks", False),
    "enable_local_script_checks": ("EnableLocalScriptChecks", False),
    "ports.dns": ("DNSPort", 8600),
    "ports.http": ("HTTPPort", 8500),
    "ports.https": ("HTTPSPort", -1),
    "ports.grpc": ("GRPCPort", -1),
    "ports.serf_lan": ("SerfPortLAN", 8301),
}
"""Settings that Consul accepts as flags, each with its `DebugConfig` key and default."""


def from_command_line(
    debug: Mapping[str, object], given: Collection[str], *, host_name: str
) -> Iterator[str]:
    """Yield HCL lines for the Consul agent's settings that probably came from command-line flags.

    These are the node name and the settings in `_FLAG_SETTINGS`, if they are not at their default
    and are in no configuration file. `debug` is the agent's `DebugConfig`, and `given` lists the
    settings in its files.
    """
    settings = {}
    for path, (key, default) in (*_FLAG_SETTINGS.items(), ("node_name", ("NodeName", host_name))):
        value = debug.get(key)
        if path in given or value is None or value == default:
            continue
        if path == "enable_local_script_checks" and debug.get("EnableRemoteScriptChecks"):
            continue  # Implied by enable_script_checks.
        if path == "client_addr" and isinstance(value, list):
            value = " ".join(map(str, value))
        settings[path] = value
    for line in settings_hcl(settings):
        is_hidden = line.startswith("retry_join") and "=hidden" in line
        yield line + _HIDDEN_OPTIONS if is_hidden else line


def advice(config: AgentConfig) -> Iterator[str]:
    """Yield the steps to take before migrating, given the Consul agent's configuration."""
    if lacks_certificate(config):
        yield _certificate_advice(config)
    if not config.server:
        return
    if not _is_reachable_remotely(config):
        yield (
            "addresses.http: this Consul server accepts HTTP only from its own host, but svcmesh "
            f"agents on other hosts need to reach it. {OPEN_HTTP}"
        )
    if not config.acl.enabled:
        yield (
            "acl: ACLs are disabled, so any client that reaches this server's HTTP API can change "
            "anything: use a firewall to allow only the hosts of this cluster"
        )


def lacks_certificate(config: AgentConfig) -> bool:
    """Return whether the agent relies on `auto_encrypt`, which works only after the cutover."""
    return config.tls.requests_certificate and not config.tls.internal_rpc.cert_file


def _certificate_advice(config: AgentConfig) -> str:
    files = f"{config.datacenter}-client-consul-0"
    return (
        "auto_encrypt.tls: it takes effect after the store cutover, and until then this host needs "
        "a certificate from the CA in ca_file. In the directory with that CA and its key, run "
        f"`svcmesh tls cert create -client -dc={config.datacenter}` (with -ca and -key if they "
        "are not named consul-agent-ca.pem and consul-agent-ca-key.pem). Then run "
        f"`scp {files}.pem {files}-key.pem {config.node_name}:/etc/svcmesh.d/`, and set "
        f'cert_file = "/etc/svcmesh.d/{files}.pem" and key_file = "/etc/svcmesh.d/{files}-key.pem"'
    )


def security_advice(config: AgentConfig, leader: Settings | None) -> Iterator[str]:
    """Yield advice on security settings that the migration of this host could lose.

    `config` is the Consul agent's configuration. Consul enforces some settings only on its servers,
    so copying each host's own configuration is not enough. `leader` is the `DebugConfig` of the
    Consul leader, or None if it could not be read.
    """
    has = protections(config)
    if config.server and config.tls.issues_certificates:
        yield "auto_encrypt.allow_tls: this Consul server has it, so set it on svcmesh's servers"
    if config.server and (primary := config.followed_datacenter):
        yield (
            f'primary_datacenter = "{primary}": this Consul server has it, so set it on every '
            f"svcmesh agent, and migrate {primary} first"
        )
    if config.server:
        # These are on by default.
        has -= {Protection.GOSSIP_INCOMING, Protection.GOSSIP_OUTGOING, Protection.ACL_ENFORCED}
        has -= {Protection.INTENTIONS_FOLLOW_ACL}
        if not config.connect.default_policy:
            has -= {Protection.INTENTIONS_DENY}  # implied by the ACL settings
        for protection in sorted(has & ON_SERVERS):
            where = "every svcmesh agent" if protection in ON_ALL_AGENTS else "svcmesh's servers"
            yield f"{protection}: this Consul server has it, so set it on {where}"
        return
    if leader is not None:
        as_client = inherited_settings(config, leader)
        for path, value in inherited_settings(replace(config, server=True), leader).items():
            (line,) = settings_hcl({path: value})
            where = "on this host" if path in as_client else "if this host becomes a server"
            yield f"{line}: the Consul servers have it, so set it {where}"
        return
    if config.tls.verifies_outgoing or config.tls.internal_rpc.cert_file:
        if not config.tls.internal_rpc.verify_incoming:
            yield (
                f"{Protection.VERIFY_INCOMING_RPC}: set it if this host becomes a server, or it "
                "accepts agents without a certificate"
            )
        if Protection.VERIFY_SERVER_HOSTNAME not in has:
            yield f"{Protection.VERIFY_SERVER_HOSTNAME}: set it if the Consul servers have it"
    if config.acl.enabled and Protection.ACL_DENY not in has:
        yield (
            f"{Protection.ACL_DENY}: set it if the Consul servers have it. Each svcmesh agent "
            "applies its own default policy, and this one would allow everything"
        )


def inherited_settings(config: AgentConfig, leader: Settings) -> dict[str, Value]:
    """Return the settings that the Consul servers enforce, and that the svcmesh agent lacks.

    `leader` is the `DebugConfig` of the Consul leader.
    """
    needed = consul_protections(leader).enabled & (ON_SERVERS if config.server else ON_ALL_AGENTS)
    settings: dict[str, Value] = {}
    for protection in sorted(needed - protections(config)):
        source, _ = read_leniently(decode_hcl(protection, name=protection.name).content or {})
        settings |= source.values
    if (primary := consul_primary(leader)) and primary != config.followed_datacenter:
        settings["primary_datacenter"] = primary
    return settings


def expired_certificates(certificates: Iterable[Certificate]) -> list[str]:
    """Return a message for each certificate that has expired."""
    now = datetime.now(UTC)
    return [
        f"certificate {certificate.path} expired on {certificate.expires_utc:%Y-%m-%d}: renew it"
        for certificate in certificates
        if certificate.expires_utc <= now
    ]


def _is_reachable_remotely(config: AgentConfig) -> bool:
    """Return whether the HTTP API listens on a non-loopback TCP address."""
    return any(
        isinstance(listener, TcpAddress) and not ip_address(listener.host).is_loopback
        for listener in http_listeners(config)
    )


def uses_default_domain(given: Collection[str], debug: Settings) -> bool:
    """Return whether neither the files nor the flags of the Consul agent set a domain.

    `given` lists the settings in its files, and `debug` is its `DebugConfig`.
    """
    return {"domain", "alt_domain"}.isdisjoint(given) and (
        debug.get("DNSDomain", "consul.") == "consul." and not debug.get("DNSAltDomain")
    )


def own_settings(
    *, has_default_domain: bool, is_server: bool, bootstrap_expect: int
) -> dict[str, Value]:
    """Return the settings that override Consul's configuration for a svcmesh agent.

    With `has_default_domain`, Consul's domain stays the primary one, so that PTR records do not
    change.
    """
    domains = {"domain": "consul.", "alt_domain": "svcmesh."} if has_default_domain else {}
    return {
        "data_dir": OWN_DATA_DIR,
        "leave_on_terminate": False,
        **domains,
        "server": is_server,
        "bootstrap": False,
        "bootstrap_expect": bootstrap_expect,
    }


def consul_block(consul_dir: Path, servers: Sequence[str]) -> list[str]:
    """Return the HCL lines for coexistence mode, given the Consul servers' HTTP addresses."""
    return [
        "consul {",
        f"  servers  = {json.dumps([*servers])}",
        f"  data_dir = {json.dumps(str(consul_dir))}",
        "}",
    ]
