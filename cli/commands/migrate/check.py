"""`svcmesh migrate check`: reports what a host's migration preserves, and what blocks it."""

import json
import platform
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from svcmesh.config import AgentConfig
from svcmesh.config.net_settings import tls_settings
from svcmesh.config.validation import ValidationReport, validate_files
from svcmesh.errors import ConfigError, StorageError
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.migration.host.consul_dir import ConsulState, read_consul_dir
from svcmesh.migration.host.preflight import (
    OPEN_HTTP,
    advice,
    differences,
    expired_certificates,
    from_command_line,
    own_settings,
    security_advice,
)
from svcmesh.migration.host.raft_dir import RaftDir
from svcmesh.migration.host.sandbox import sandbox_risks
from svcmesh.migration.host.sidecars import restart_advice, sidecar_losses, unchecked_upstreams
from svcmesh.migration.snapshot.acl import JWT
from svcmesh.migration.snapshot.oidc import OIDC
from svcmesh.net.api_connection import TlsFiles
from svcmesh.net.tls.contexts import TlsMaterial
from svcmesh.services.definitions.config_entries import UNSUPPORTED_KINDS
from svcmesh.services.definitions.services import definition_to_json

from ...client import HTTP_FLAGS, Client, Json, NotFoundError, access_from_flags
from ...errors import ApiError, CommandError
from ...flags import command, flag
from ...output import echo
from .host_context import (
    SERVER_TIMEOUT_S,
    agent_address,
    chains_of,
    probe_server,
    storage_failure,
    tls_files,
)

_NO_FEATURE: Final = re.compile("ACL support disabled|invalid config entry kind")
_IGNORED: Final = re.compile("is ignored|has no effect")

DEFAULT_FILES: Final = "/etc/consul.d"
DEFAULT_DATA_DIR: Final = Path("/opt/consul")
HTTP_PORT: Final = 8500
HTTPS_PORT: Final = 8501


@command(flags=HTTP_FLAGS)
def check(
    config_dir: tuple[str, ...] = flag(
        f"Configuration of this host's Consul agent. Can be repeated. Default: {DEFAULT_FILES}.",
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
    files = _examine(paths, DEFAULT_DATA_DIR, ())
    debug: Json = {}
    agent, agent_errors = None, list[str]()
    try:
        agent, debug = _agent(files.config, http)
    except (ApiError, CommandError) as error:
        agent_errors = [str(error)]
    flags = [*from_command_line(debug, files.given, host_name=platform.node())]
    report = _examine(paths, debug.get("DataDir") or DEFAULT_DATA_DIR, flags)
    config = report.config
    consul_dir = DEFAULT_DATA_DIR if config is None or config.data_dir is None else config.data_dir
    persisted, read_error = ConsulState(""), ""
    try:
        persisted = read_consul_dir(consul_dir)
    except StorageError as error:
        read_error = str(storage_failure(error))
    servers = {} if agent is None else _servers(agent, debug, tls_files(config), agent_errors)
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
        changes += differences(config)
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
        _print_section("Security settings to carry over", security_advice(config))
    _print_section("Prevents a rollback", RaftDir(consul_dir).rollback_warnings())
    _print_section("Corrupt files", persisted.skipped)
    _print_section("Has no effect in svcmesh", notes)
    _print_section("Required after migrating", restart_advice(services.values()))
    _print_section(
        "Will be migrated",
        [*_migrated_settings(config, files.given), _registered(persisted, read_error)],
    )
    echo("Keep the other settings, but replace Consul's data_dir with:")
    has_default_domain = {"domain", "alt_domain"}.isdisjoint(files.given) and (
        debug.get("DNSDomain", "consul.") == "consul." and not debug.get("DNSAltDomain")
    )
    settings = own_settings(consul_dir, [*servers], has_default_domain=has_default_domain)
    echo("".join(f"\n  {line}" for line in settings.split("\n")))
    return 1 if to_do or report.problems else 0


def _examine(paths: Sequence[Path], data_dir: object, flags: Iterable[str]) -> ValidationReport:
    """Validate Consul's configuration files as a svcmesh configuration.

    `data_dir` and `flags`, the Consul agent's command-line settings as HCL lines, are applied
    first, so the files override them.

    Raises:
        CommandError: A file cannot be read.
    """
    try:
        before = "\n".join([f"data_dir = {json.dumps(str(data_dir))}", *flags])
        return validate_files(paths, before=before)
    except ConfigError as error:
        raise CommandError(str(error)) from None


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


def _agent(config: AgentConfig | None, http: Mapping[str, object]) -> tuple[Client, Json]:
    """Return a client for this host's Consul agent, and the agent's `DebugConfig`.

    Raises:
        ApiError: The agent is unreachable or denies the token.
        CommandError: The flags are invalid, or the agent is already a svcmesh agent.
    """
    address = http.get("http_addr")
    if not address and config is not None:
        address = agent_address(config)
    agent = Client(access_from_flags({**http, "http_addr": address}))
    agent_self = agent.read("/v1/agent/self", timeout_s=SERVER_TIMEOUT_S).value
    if "svcmesh" in agent_self.get("Member", {}).get("Tags", {}):
        raise CommandError("A svcmesh agent is already running on this host")
    return agent, agent_self.get("DebugConfig") or {}


def _list(agent: Client, path: str, errors: list[str]) -> list[Json]:
    """Read a list from the Consul agent. If that fails, add to `errors` and return an empty list.

    It is no error if Consul lacks the feature, because it is too old or has ACLs disabled.
    """
    try:
        return [*(agent.get(path) or ())]
    except NotFoundError:
        pass
    except ApiError as error:
        if not _NO_FEATURE.search(str(error)):
            errors.append(f"{path} was not checked: {error}")
    return []


def _servers(agent: Client, debug: Json, tls: TlsFiles, errors: list[str]) -> dict[str, str]:
    """Return {address: error, or "" if reachable} for each Consul server, trying HTTPS first.

    An unreachable server is named with the local agent's port, which it most likely uses too.
    """
    found = {}
    own_http, own_https = ("", debug.get("HTTPPort", 0)), ("https://", debug.get("HTTPSPort", 0))
    ports = [own_https, ("https://", HTTPS_PORT), own_http, ("", HTTP_PORT)]
    likeliest = next(pair for pair in (own_http, own_https, ("", HTTP_PORT)) if pair[1] > 0)
    for server in _list(agent, "/v1/catalog/service/consul", errors):
        failures = {}
        for scheme, port in dict.fromkeys(pair for pair in ports if pair[1] > 0):
            address = scheme + join_host_port(server["Address"], port)
            if (reason := probe_server(address, tls)) is None:
                found[address] = ""
                break
            failures[scheme, port] = address, reason
        else:
            address, reason = failures[likeliest]
            found[address] = f"cannot reach this Consul server's HTTP API: {reason}"
    return found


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
    for method in _list(agent, "/v1/acl/auth-methods", errors):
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
        if count := len(_list(agent, f"/v1/config/{kind}", errors)):
            yield f"config entries {kind}: {count} in this cluster will not be migrated"
