"""Derives a host's svcmesh configuration from its running Consul agent and the Consul leader.

The result is a copy of Consul's configuration directory, and two files that the agent reads last.
"""

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

import psutil

from svcmesh.config import AgentConfig, load_config
from svcmesh.config.files import format_of
from svcmesh.config.net_settings import tls_settings
from svcmesh.config.values import Value
from svcmesh.errors import ConfigError, SvcmeshError
from svcmesh.lib.disk.config_dir import list_config_files
from svcmesh.lib.files import exists
from svcmesh.migration.host.command_line import parse_command_line, settings_hcl, without_secrets
from svcmesh.migration.host.config_copy import INCOMPLETE_FILE, ConfigCopy
from svcmesh.migration.host.preflight import (
    OPEN_HTTP,
    SAFE_SERVERS,
    consul_block,
    inherited_settings,
    lacks_certificate,
    own_settings,
    uses_default_domain,
)
from svcmesh.net.tls.contexts import TlsMaterial

from ...client import Client, Json
from ...errors import ApiError, CommandError
from ...output import echo
from .consul_agent import (
    DEFAULT_DATA_DIR,
    count_svcmesh_servers,
    examine_files,
    leader_settings,
    probe_servers,
    query_agent,
)
from .process_control import SystemdUnit, uninterruptible

SETTINGS_FILE: Final = "zz-migration.hcl"
BLOCK_FILE: Final = "zz-consul.hcl"
"""Has only the `consul` block, so that deleting this file ends coexistence mode."""
_PROCESS_FILES: Final = ("log_file", "pid_file")
"""Settings that name a file of the Consul process, which the svcmesh agent cannot write."""


def is_unprepared(directory: Path) -> bool:
    """Return whether `directory` is known to have no configuration file.

    Raises:
        CommandError: It has a part of a configuration, because an earlier command crashed.
    """
    try:
        if exists(marker := directory / INCOMPLETE_FILE):
            raise CommandError(
                "An earlier copy of Consul's configuration was interrupted. Delete the files that "
                f"{marker} lists, and run this again"
            )
        return not any(map(format_of, list_config_files(directory)))
    except OSError:
        return False  # Loading the configuration reports the error.


def prepare(
    unit: SystemdUnit, target: Path, bootstrap_expect: int, http: Mapping[str, object]
) -> Preparation:
    """Derive the configuration for the directory `target` from the Consul agent that `unit` runs.

    `bootstrap_expect` is 0 unless this host is one of the first svcmesh servers. `http` has the
    values of `HTTP_FLAGS`.

    Raises:
        CommandError: The configuration cannot be derived.
    """
    try:
        return Preparation(_arguments(unit), target.absolute(), bootstrap_expect, http)
    except ApiError as error:
        reason = f"cannot query Consul: {error}. With ACLs, set CONSUL_HTTP_TOKEN"
    except ConfigError as error:
        reason = (
            f"{error}. Change that in Consul, or run `svcmesh migrate check` and write the "
            "configuration yourself"
        )
    except OSError as error:
        reason = f"cannot read {error.filename}: {error.strerror}"
    except SvcmeshError as error:
        reason = str(error)
    raise CommandError(f"Nothing was written to {target}: {reason}")


def _arguments(unit: SystemdUnit) -> Sequence[str]:
    try:
        if pid := unit.main_pid():
            return psutil.Process(pid).cmdline()
    except psutil.Error as error:
        raise SvcmeshError(f"cannot read Consul's command line: {error}") from None
    raise SvcmeshError(
        "Consul's systemd unit is not running. If it has another name, pass -unit=NAME. If Consul "
        "is stopped, run `svcmesh migrate check` and write the configuration yourself"
    )


class Preparation:
    """A configuration that is valid, and has not been written yet."""

    def __init__(
        self,
        arguments: Sequence[str],
        target: Path,
        bootstrap_expect: int,
        http: Mapping[str, object],
    ) -> None:
        """Read Consul's files, and query its agent and its leader. See `prepare`."""
        command_line = parse_command_line(arguments)
        self._source, self._target = command_line.config_dir, target
        given = examine_files([self._source], DEFAULT_DATA_DIR, ()).given
        before = self._load(
            settings_hcl({"data_dir": str(DEFAULT_DATA_DIR), **command_line.settings})
        )
        agent, debug = query_agent(before, http)
        consul_dir = Path(debug.get("DataDir") or "")
        if not consul_dir.is_absolute():
            raise ConfigError("Consul's data_dir is not an absolute path")
        self._copy = ConfigCopy(self._source, target, data_dir=consul_dir)
        if late := [one for one in self._copy.config_files if _overrides_added_files(one.name)]:
            raise ConfigError(f"{late[0]} must be renamed, so that it sorts before {BLOCK_FILE}")

        servers = _reachable_servers(agent, debug, before)
        self._block = consul_block(consul_dir, servers)
        cleared = {name: "" for name in _PROCESS_FILES if getattr(before, name)}
        self._notes = [f"Consul's flag {note}" for note in command_line.notes]
        self._notes += [f"Consul's {name} is not carried over" for name in cleared]
        self._settings = {**command_line.settings, **cleared} | own_settings(
            has_default_domain=uses_default_domain(given, debug),
            is_server=_becomes_server(agent, before, bootstrap_expect),
            bootstrap_expect=bootstrap_expect,
        )
        self._settings |= inherited_settings(self.config(), leader_settings(before, servers, http))
        self._check_certificate(self.config())

    def config(self) -> AgentConfig:
        """Return the new configuration, except that its paths still lead to Consul's files."""
        return self._load([*settings_hcl(self._settings), *self._block])

    def _load(self, lines: Iterable[str]) -> AgentConfig:
        return load_config({"hcl": ["\n".join(lines)]}, [self._source])

    def _check_certificate(self, config: AgentConfig) -> None:
        if lacks_certificate(config):
            raise ConfigError("with auto_encrypt, this host needs a certificate of its own")
        files = config.tls.internal_rpc
        if not (config.server and config.tls.verify_server_hostname and files.cert_file):
            return
        certificate = self._copy.target_of(Path(files.cert_file))
        names = (
            name for one in TlsMaterial(tls_settings(config)).certificates for name in one.names
        )
        prefix = f"server.{config.datacenter}."
        if certificate in self._copy.kept or any(name.startswith(prefix) for name in names):
            return
        problem = f"a server needs a server certificate, which {files.cert_file} is not"
        if not certificate.is_relative_to(self._target):
            raise ConfigError(problem)
        key = self._copy.target_of(Path(files.key_file))
        raise SvcmeshError(f"{problem}. Put one in {certificate}, and its key in {key}")

    def _added_files(self, settings: Mapping[str, Value]) -> dict[str, str]:
        files = {SETTINGS_FILE: settings_hcl(settings), BLOCK_FILE: self._block}
        return {name: "".join(f"{line}\n" for line in lines) for name, lines in files.items()}

    def show(self) -> None:
        """Print what `write` would create. Copied files are only named, and secrets are masked."""
        echo(f"Would copy from {self._source}:")
        for path in self._copy.entries:
            echo(f"  {path}")
        for name, text in self._added_files(without_secrets(self._settings)).items():
            echo("\n  ".join([f"Would write {self._target / name}:", *text.splitlines()]))
        self._print_omissions()

    @uninterruptible()
    def write(self) -> None:
        """Create the configuration.

        Raises:
            CommandError: That failed, and nothing was left behind.
        """
        try:
            self._copy.write(self._added_files(self._settings))
        except OSError as error:
            raise CommandError(f"Nothing was written to {self._target}: {error}") from None
        echo(f"Copied {self._source} to {self._target}. From now on, make changes there")
        self._print_omissions()

    def _print_omissions(self) -> None:
        for path in self._copy.kept:
            echo(f"Not replaced by Consul's file: {path}")
        for path in self._copy.private:
            echo(f"Not copied, because it is private and no setting names it: {path}")
        for note in self._notes:
            echo(note)


def _overrides_added_files(name: str) -> bool:
    return name == BLOCK_FILE or name >= SETTINGS_FILE


def _reachable_servers(agent: Client, debug: Json, config: AgentConfig) -> list[str]:
    """Return the HTTP addresses of all Consul servers.

    Raises:
        SvcmeshError: One of them does not respond, or none is known.
    """
    errors: list[str] = []
    servers = probe_servers(agent, debug, config, errors)
    if unreachable := [f"{address}: {reason}" for address, reason in servers.items() if reason]:
        raise SvcmeshError("\n  ".join([f"{OPEN_HTTP}. If one is down, start it:", *unreachable]))
    if not servers:
        raise SvcmeshError("; ".join(errors) or "this token sees no instance of the service consul")
    return [*servers]


def _becomes_server(agent: Client, consul_config: AgentConfig, bootstrap_expect: int) -> bool:
    """Return whether this host becomes a svcmesh server.

    Raises:
        SvcmeshError: `bootstrap_expect` does not suit this host or cluster.
    """
    existing = count_svcmesh_servers(agent.get("/v1/agent/members"))
    if not bootstrap_expect:
        return consul_config.server and existing < SAFE_SERVERS
    if existing >= bootstrap_expect:
        raise SvcmeshError(
            f"-bootstrap-expect={bootstrap_expect} could start a second Raft cluster, because "
            "svcmesh has that many servers already. Omit the flag"
        )
    if consul_config.server and bootstrap_expect > 1:
        raise SvcmeshError(
            "a Consul server's host cannot be one of several first svcmesh servers, because Consul "
            "needs its servers until the store cutover. Omit -bootstrap-expect"
        )
    return True
