"""`svcmesh migrate check`: reports what a host's migration preserves, and what blocks it."""

import platform
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import tls_settings
from svcmesh.errors import ConfigError, StorageError, SvcmeshError
from svcmesh.migration.host.command_line import settings_hcl
from svcmesh.migration.host.consul_dir import ConsulState, read_consul_dir
from svcmesh.migration.host.preflight import (
    OPEN_HTTP,
    SAFE_SERVERS,
    advice,
    consul_block,
    expired_certificates,
    from_command_line,
    own_settings,
    security_advice,
    uses_default_domain,
)
from svcmesh.migration.host.protections import Settings
from svcmesh.migration.host.raft_dir import RaftDir
from svcmesh.migration.host.sandbox import sandbox_risks
from svcmesh.migration.host.sidecars import restart_advice, sidecar_losses, unchecked_upstreams
from svcmesh.migration.snapshot.acl import JWT
from svcmesh.migration.snapshot.oidc import OIDC
from svcmesh.net.tls.contexts import TlsMaterial
from svcmesh.services.definitions.config_entries import UNSUPPORTED_KINDS
from svcmesh.services.definitions.services import definition_to_json

from ...client import HTTP_FLAGS, Client, Json
from ...errors import ApiError, CommandError
from ...flags import command, flag
from ...output import echo
from .consul_agent import (
    DEFAULT_DATA_DIR,
    count_svcmesh_servers,
    examine_files,
    leader_settings,
    probe_servers,
    query_agent,
    read_list,
)
from .host_context import (
    chains_of,
    storage_failure,
)

_IGNORED: Final = re.compile("is ignored|has no effect")

DEFAULT_FILES: Final = "/etc/consul.d"


@command(flags=HTTP_FLAGS)
def check(
    config_dir: tuple[str, ...] = flag(
        "Configuration of this host's Consul agent, not of svcmesh. Can be repeated. "
        f"Default: {DEFAULT_FILES}.",
        "path",
        names=["config-dir", "config-file"],
    ),
    **http: object,
) -> int:
    """Report what can be migrated from this host's Consul agent, and what must change first.

    The command reads Consul's files and queries the Consul agent, at the HTTP address in those
    files or at -http-addr. It changes nothing.

    The exit code is 1 if action is required before migrating, or if the svcmesh agent would not
    start.
    """
    paths = [Path(item) for item in config_dir or (DEFAULT_FILES,)]
    files = examine_files(paths, DEFAULT_DATA_DIR, ())
    debug: Json = {}
    agent, agent_errors = None, list[str]()
    try:
        agent, debug = query_agent(files.config, http)
    except (ApiError, CommandError) as error:
        agent_errors = [str(error)]
    flags = [*from_command_line(debug, files.given, host_name=platform.node())]
    report = examine_files(paths, debug.get("DataDir") or DEFAULT_DATA_DIR, flags)
    config = report.config
    consul_dir = DEFAULT_DATA_DIR if config is None or config.data_dir is None else config.data_dir
    persisted, read_error = ConsulState(""), ""
    try:
        persisted = read_consul_dir(consul_dir)
    except StorageError as error:
        read_error = str(storage_failure(error))
    servers = {} if agent is None else probe_servers(agent, debug, config, agent_errors)
    notes = [warning for warning in report.warnings if _IGNORED.search(warning)]
    changes = [*report.problems, *(warning for warning in report.warnings if warning not in notes)]
    to_do = [
        f"{blocker}: this host cannot be migrated until that is resolved"
        for blocker in persisted.unsupported
    ]
    to_do += [f"{where}: {reason}" for where, reason in servers.items() if reason]
    if any(servers.values()) and not (config is not None and config.server):
        to_do.append(f"The Consul servers must be reachable from this host. {OPEN_HTTP}")
    services = _services(agent, persisted)
    if config is not None:
        to_do += [*advice(config), *_expired(config)]
        chains = {} if agent is None else chains_of(agent, services)
        to_do += sidecar_losses(config, services, {}, chains)
        if agent is not None:
            agent_errors += unchecked_upstreams(services.values(), chains)
    notes += _overridden(services)
    if agent is not None:
        notes += [*_mesh(agent, agent_errors), *_auth_methods(agent, agent_errors)]
    _print_section(
        "Could not query the Consul agent: check -http-addr and CONSUL_HTTP_TOKEN", agent_errors
    )
    _print_section("Required before migrating", to_do)
    _print_section("Change in the svcmesh configuration", changes)
    _print_section("Add to the svcmesh configuration (from the Consul agent's command line)", flags)
    if config is not None:
        _print_section(
            "May fail in svcmesh's systemd sandbox", sandbox_risks(config, persisted.checks)
        )
        leader = _leader_settings(config, servers, http)
        _print_section("Security settings to carry over", security_advice(config, leader))
    _print_section("Prevents a rollback", RaftDir(consul_dir).rollback_warnings())
    _print_section("Corrupt files", persisted.skipped)
    _print_section("Has no effect in svcmesh", notes)
    _print_section("Required after migrating", restart_advice(services.values()))
    _print_section(
        "Will be migrated",
        [*_migrated_settings(config, files.given), _registered(persisted, read_error)],
    )
    _print_own_settings(
        agent,
        consul_block(consul_dir, [*servers] or ["ADDRESS:8500"]),
        has_default_domain=uses_default_domain(files.given, debug),
        is_consul_server=config is not None and config.server,
    )
    return 1 if to_do or report.problems else 0


def _leader_settings(
    config: AgentConfig, servers: Mapping[str, str], http: Mapping[str, object]
) -> Settings | None:
    reachable = [address for address, reason in servers.items() if not reason]
    try:
        return leader_settings(config, reachable, http) if reachable else None
    except SvcmeshError:
        return None  # The advice then says what to compare.


def _print_own_settings(
    agent: Client | None, block: Iterable[str], *, has_default_domain: bool, is_consul_server: bool
) -> None:
    members = [] if agent is None else read_list(agent, "/v1/agent/members", [])
    is_server = is_consul_server and count_svcmesh_servers(members) < SAFE_SERVERS
    settings = own_settings(
        has_default_domain=has_default_domain, is_server=is_server, bootstrap_expect=0
    )
    _print_section(
        "With systemd, `svcmesh migrate host` writes the configuration. To write it yourself, copy "
        "Consul's files, and add",
        [*settings_hcl(settings), *block],
    )
    if is_consul_server:
        echo(f"This host stays a server only if svcmesh has fewer than {SAFE_SERVERS} others.")
    else:
        echo("On each of the first N svcmesh servers, set server = true and bootstrap_expect = N.")


def _expired(config: AgentConfig) -> list[str]:
    try:
        return expired_certificates(TlsMaterial(tls_settings(config)).certificates)
    except ConfigError:
        return []  # This user may be unable to read the key. `migrate host` checks again as root.


def _print_section(title: str, lines: Iterable[str]) -> None:
    lines = [*lines]
    if lines:
        echo("\n".join([f"{title}:", *(f"  {line}" for line in lines), ""]))


def _migrated_settings(config: AgentConfig | None, given: Iterable[str]) -> Iterator[str]:
    yield f"settings: {', '.join(sorted({*given} - {'data_dir'})) or 'none are given'}"
    if config is not None and (config.services or config.checks or config.watches):
        yield (
            f"in files: services={len(config.services)} other checks={len(config.checks)} "
            f"watches={len(config.watches)}"
        )


def _registered(persisted: ConsulState, read_error: str) -> str:
    if read_error:
        return f"runtime registrations, if `migrate host` can read them: {read_error}"
    count = f"services={len(persisted.services)} checks={len(persisted.checks)}"
    return f"registered at runtime: {count}"


def _services(agent: Client | None, persisted: ConsulState) -> dict[str, Json]:
    """Return this host's services from the Consul agent, or else from its data directory."""
    if agent is not None:
        with suppress(ApiError):
            found: dict[str, Json] = agent.get("/v1/agent/services")
            return found
    return {service.id: definition_to_json(service) for service in persisted.services}


def _overridden(services: Mapping[str, Json]) -> Iterator[str]:
    """Yield a warning for each service with `EnableTagOverride`, whose tags will be reset."""
    for name, service in services.items():
        if service.get("EnableTagOverride"):
            yield (
                f'service "{name}": EnableTagOverride. After the store cutover, its tags revert '
                "to those it was registered with"
            )


def _auth_methods(agent: Client, errors: list[str]) -> Iterator[str]:
    """Yield a warning for each auth method that svcmesh does not fully support."""
    for method in read_list(agent, "/v1/acl/auth-methods", errors):
        subject = f'auth method "{method["Name"]}"'
        if method["Type"] == OIDC:
            yield (
                f"{subject}: browser login. After the store cutover, `svcmesh login` "
                "accepts an ID token from the same provider for the same client"
            )
        elif method["Type"] != JWT:
            yield (
                f"{subject}: type {method['Type']} is not supported. The store cutover "
                "requires `migrate store -skip=auth-methods`, and invalidates its tokens"
            )


def _mesh(agent: Client, errors: list[str]) -> Iterator[str]:
    """Yield a warning for each unsupported kind of config entry that the cluster uses."""
    for kind in UNSUPPORTED_KINDS:
        if count := len(read_list(agent, f"/v1/config/{kind}", errors)):
            yield f"config entries {kind}: {count} in this cluster will not be migrated"
