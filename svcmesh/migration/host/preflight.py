"""What there is to do before a host of Consul's goes over, by the configuration of its agent."""

import json
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import http_listeners
from svcmesh.migration.host.protections import ON_ALL_AGENTS, ON_SERVERS, Protection, protections
from svcmesh.net.http.listeners import TcpAddress
from svcmesh.net.tls.certificate import Certificate

OWN_DATA_DIR: Final = "/var/lib/svcmesh"
OPEN_HTTP: Final = (
    'Set addresses { http = "0.0.0.0" }, or https with certificates, on all of Consul\'s servers, '
    "and restart one after the other"
)

_OF_FLAGS: Final[Mapping[str, tuple[str, object]]] = {
    "datacenter": ("Datacenter", "dc1"),
    "domain": ("DNSDomain", "consul."),
    "server": ("ServerMode", False),
    "bind_addr": ("BindAddr", "0.0.0.0"),  # noqa: S104 -- compared with, not bound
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
"""What Consul's agent may have from its command line: how it calls that, and its default."""


def from_command_line(
    debug: Mapping[str, object], given: Collection[str], *, host_name: str
) -> Iterator[str]:
    """What Consul's agent has although no file gives it, in HCL, without its `data_dir`.

    `debug` is its `DebugConfig`, and `given` are the settings of its files.
    """
    for path, (key, default) in (*_OF_FLAGS.items(), ("node_name", ("NodeName", host_name))):
        value = debug.get(key)
        if path in given or value is None or value == default:
            continue
        if path == "enable_local_script_checks" and debug.get("EnableRemoteScriptChecks"):
            continue  # Implied by enable_script_checks.
        group, _, name = path.rpartition(".")
        if path == "client_addr" and isinstance(value, list):
            value = " ".join(map(str, value))
        line = f"{name} = {json.dumps(value)}"
        yield f"{group} {{ {line} }}" if group else line


def advice(config: AgentConfig) -> Iterator[str]:
    """What to do before, in sentences. `config` is Consul's, as far as we can read it."""
    if not config.server:
        return
    if not _answers_others(config):
        yield (
            "addresses.http: this Consul server answers its own host only, but svcmesh's agents on "
            f"the others ask it. {OPEN_HTTP}"
        )
    if not config.acl.enabled:
        yield (
            "acl: there is no access control, and whoever reaches the HTTP API of this server "
            "changes what they like: have a firewall let in the hosts of this cluster only"
        )


def differences(config: AgentConfig) -> Iterator[str]:
    """What of the same configuration would not do for our agent, though it takes it."""
    if config.acl.tokens.master:
        yield "acl.tokens.master: leave it out, as that token comes along with the store"
    if config.server and (config.bootstrap_expect or config.bootstrap):
        yield "bootstrap_expect: set it to 0, and this host goes over together with the store"


def security_advice(config: AgentConfig) -> Iterator[str]:
    """Yield the security settings that copying each host's Consul configuration can lose."""
    has = protections(config)
    if config.server:
        # These are on by default.
        has -= {Protection.GOSSIP_INCOMING, Protection.GOSSIP_OUTGOING, Protection.ACL_ENFORCED}
        for protection in sorted(has & ON_SERVERS):
            where = "every svcmesh agent" if protection in ON_ALL_AGENTS else "svcmesh's servers"
            yield f"{protection}: this Consul server has it, so set it on {where}"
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


def expired_certificates(certificates: Iterable[Certificate]) -> list[str]:
    """Return a message for each certificate that has expired."""
    now = datetime.now(UTC)
    return [
        f"certificate {one.path} expired on {one.expires_utc:%Y-%m-%d}: renew it"
        for one in certificates
        if one.expires_utc <= now
    ]


def _answers_others(config: AgentConfig) -> bool:
    """Whether the HTTP API can be reached from other hosts."""
    return any(
        isinstance(one, TcpAddress) and not ip_address(one.host).is_loopback
        for one in http_listeners(config)
    )


def own_settings(consul_dir: Path, servers: Sequence[str]) -> str:
    """What svcmesh's configuration has besides Consul's, in HCL.

    `servers` are where Consul's servers answer by HTTP.
    """
    listed = ", ".join(f'"{one}"' for one in servers or ["ADDRESS:8500"])
    return "\n".join(
        [
            f'data_dir = "{OWN_DATA_DIR}"',
            "leave_on_terminate = false",
            "consul {",
            f"  servers  = [{listed}]",
            f"  data_dir = {json.dumps(str(consul_dir))}",
            "}",
        ]
    )
