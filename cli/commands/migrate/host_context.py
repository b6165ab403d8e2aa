"""The host being migrated: its svcmesh configuration and the state of its current agent."""

import os
import signal
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from gossip.serf.events import Member, MemberStatus
from svcmesh.catalog.records import HealthStatus
from svcmesh.cluster.common.tags import is_server
from svcmesh.config import AgentConfig, load_config
from svcmesh.config.net_settings import http_listeners
from svcmesh.errors import ConfigError, StorageError
from svcmesh.lib.disk.data_dir import lock_holder
from svcmesh.lib.files import STATE_FILE, read_limited
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.golang.urls import path_segment
from svcmesh.migration.host.compatibility import RunningConsul, placement_changes
from svcmesh.migration.host.consul_dir import ConsulState, read_consul_dir
from svcmesh.migration.host.handover import Handover, LiveServer
from svcmesh.migration.host.ports import are_free, needed_ports
from svcmesh.migration.host.sidecars import upstream_services
from svcmesh.net.addresses import reachable_host
from svcmesh.net.api_connection import AccessError, ApiConnection, TlsFiles, resolve_api_connection
from svcmesh.net.http.listeners import TcpAddress
from svcmesh.store.cutover.cutover_state import (
    CUTOVER_FILE,
    CUTOVER_TAG,
    INITIAL_STATE,
    CutoverState,
)

from ...client import (
    TIMEOUT_S,
    Client,
    ForbiddenError,
    HttpStatusError,
    Json,
    access_from_flags,
)
from ...errors import ApiError, CommandError
from .status import parse_member

DEFAULT_FILES: Final = ("/etc/svcmesh.d",)

AGENT_TIMEOUT_S: Final = 5.0
SERVER_TIMEOUT_S: Final = 2.0
"""Timeout for checking whether a Consul server or agent is reachable."""

_SEVERITY: Final = {
    HealthStatus.PASSING: 0,
    HealthStatus.WARNING: 1,
    HealthStatus.CRITICAL: 2,
}


class HostContext:
    """Access to this host's agent, configuration and files, for migration and rollback."""

    def __init__(self, config: AgentConfig, access: ApiConnection) -> None:
        """Create the context. `access` reaches the local agent with the operator's token."""
        assert config.data_dir is not None
        assert config.consul.data_dir is not None
        self.config, self._access = config, access
        self.agent = Client(access)
        self.data_dir: Path = config.data_dir
        self.consul_dir: Path = config.consul.data_dir
        self.handover = Handover(config.data_dir)

    def agent_as(self, token: str) -> Client:
        """Return a client for the local agent that uses `token` instead of the operator's."""
        return Client(replace(self._access, token=token, token_file=None))

    def consul_on_disk(self) -> ConsulState:
        """Read the state that the Consul agent persisted in its data directory.

        Raises:
            CommandError: The directory cannot be read.
        """
        try:
            return read_consul_dir(self.consul_dir)
        except StorageError as error:
            raise storage_failure(error) from None

    def check_operator(self) -> None:
        """Check that the agent does not deny the operator's token, before any agent is stopped.

        Other errors, such as an unreachable agent, are ignored.

        Raises:
            CommandError: The agent denies the token.
        """
        try:
            self.agent.read("/v1/agent/self", timeout_s=AGENT_TIMEOUT_S)
        except ForbiddenError as error:
            raise CommandError(
                "This requires a Consul management token in CONSUL_HTTP_TOKEN. The Consul agent "
                f"cannot resolve tokens without Consul servers: {error}. If the store cutover "
                "happened without this host, stop the Consul agent first"
            ) from None
        except ApiError:
            return  # later requests report an unreachable agent

    def check_servers(self) -> None:
        """Check that at least one of `consul.servers` is reachable, if any are configured.

        Raises:
            CommandError: No server responds.
        """
        tls, failures = tls_files(self.config), []
        for server in self.config.consul.servers:
            reason = probe_server(str(server), tls)
            if reason is None or isinstance(reason, HttpStatusError):
                return
            failures.append(f"\n  {server}: {reason}")
        if failures:
            raise CommandError(
                "This host was not migrated, because none of consul.servers is reachable. See "
                f"`svcmesh migrate check`:{''.join(failures)}"
            )

    def running_consul(self) -> RunningConsul:
        """Return the running Consul agent's configuration, services and checks.

        Raises:
            CommandError: The agent does not respond, or it is a svcmesh agent.
        """
        try:
            return self._running(self.agent)
        except ApiError as error:
            # Without servers, the Consul agent can resolve only the tokens that it has cached.
            if agent_token := self.config.acl.tokens.agent:
                with suppress(ApiError):
                    return self._running(self.agent_as(agent_token))
            raise CommandError(f"Cannot query the Consul agent: {error}") from None

    def _running(self, agent: Client) -> RunningConsul:
        agent_self = agent.get("/v1/agent/self")
        if "svcmesh" in agent_self["Member"]["Tags"]:
            raise CommandError("A svcmesh agent is already running on this host")
        services = agent.get("/v1/agent/services")
        checks = agent.get("/v1/agent/checks")
        return RunningConsul(agent_self, services, checks, chains_of(agent, services))

    def members(self, *, timeout_s: float = TIMEOUT_S) -> list[Member]:
        """Return the members of the local agent's LAN pool.

        Raises:
            ApiError: The request failed.
        """
        response = self.agent.read("/v1/agent/members", timeout_s=timeout_s)
        return [parse_member(entry) for entry in response.value]

    def svcmesh_servers(self) -> tuple[LiveServer, ...]:
        """Return the live svcmesh servers that the local agent lists.

        If the request fails, the result is empty. The migrated host then finds its cluster through
        its join addresses, or at a peer's next push/pull.
        """
        try:
            members = self.members(timeout_s=AGENT_TIMEOUT_S)
        except ApiError:
            return ()
        return tuple(
            LiveServer(one.name, one.address, one.tags.get("id", ""))
            for one in members
            if one.status is MemberStatus.ALIVE and is_server(one.tags) and "svcmesh" in one.tags
        )

    def node_state(self) -> NodeState | None:
        """Return the local agent's services and checks, or None if a request fails.

        Services that have not reached the catalog are left out.
        """
        try:
            services = self.agent.read("/v1/agent/services", timeout_s=AGENT_TIMEOUT_S).value
            checks = self.agent.read("/v1/agent/checks", timeout_s=AGENT_TIMEOUT_S).value
        except ApiError:
            return None
        seen, results = self.in_catalog(), self._check_results()
        if seen is None or results is None:
            return None
        return node_state_from_api(services, checks).within(seen).with_results(results)

    def _check_results(self) -> Mapping[str, str | None] | None:
        """Return the outcome of each check's latest probe, or None if the request fails."""
        try:
            response = self.agent.read("/v1/agent/check-results", timeout_s=AGENT_TIMEOUT_S)
        except ApiError:
            return None
        return dict(response.value)

    def in_catalog(self) -> frozenset[str] | None:
        """Return the IDs of this node's services in the catalog, or None if the request fails."""
        path = f"/v1/catalog/node/{path_segment(self.config.node_name)}"
        try:
            # Use a stale read, because Consul may have no leader during the store cutover.
            node = self.agent.read(path, [("stale", "")], timeout_s=AGENT_TIMEOUT_S).value
        except ApiError:
            return None
        return frozenset((node or {}).get("Services") or ())

    def cutover_state(self) -> CutoverState:
        """Return the cutover state from the local agent, or from disk if it does not respond.

        Raises:
            CommandError: The state file cannot be read.
        """
        try:
            tags = self.agent.read("/v1/agent/self", timeout_s=AGENT_TIMEOUT_S).value["Member"][
                "Tags"
            ]
            return CutoverState.unpack(tags.get(CUTOVER_TAG, ""))
        except ApiError, ValueError:
            return self._persisted_cutover_state()

    def _persisted_cutover_state(self) -> CutoverState:
        path = self.data_dir / CUTOVER_FILE
        try:
            return CutoverState.unpack(read_limited(path, STATE_FILE).decode("ascii"))
        except FileNotFoundError:
            return INITIAL_STATE
        except (OSError, ValueError) as error:
            raise CommandError(f"cannot read {path}: {error}") from None

    def is_vacant(self) -> bool:
        """Return whether all the ports that an agent needs on this host are free."""
        return are_free(needed_ports(self.config))

    def has_agent(self) -> bool:
        """Return whether a svcmesh agent is running on this host, active or on standby."""
        return lock_holder(self.data_dir) is not None

    def reload_standby_agent(self) -> None:
        """Make a svcmesh agent that is on standby reload its configuration."""
        if self.is_agent_ready() and (pid := lock_holder(self.data_dir)) is not None:
            self.handover.begin()
            os.kill(pid, signal.SIGHUP)

    def is_agent_ready(self) -> bool:
        """Return whether a svcmesh agent is on standby, waiting for Consul to stop."""
        waiting = self.handover.waiting
        return waiting is not None and waiting.pid == lock_holder(self.data_dir)


def storage_failure(error: StorageError) -> CommandError:
    """Convert a storage error to a `CommandError`, suggesting root if permission was denied."""
    is_forbidden = isinstance(error.__cause__, PermissionError)
    return CommandError(f"{error}{': run it as root' if is_forbidden else ''}")


class NodeState(NamedTuple):
    """A node's services and checks at one moment, for comparison across a migration."""

    services: Mapping[str, Json]
    """The services in API format, by ID."""
    checks: Mapping[str, HealthStatus]
    outputs: Mapping[str, str]
    """Check output by check ID."""
    unprobed: frozenset[str] = frozenset()
    """IDs of checks that svcmesh has not run yet. Their status is still the one from Consul."""

    def with_results(self, results: Mapping[str, str | None]) -> NodeState:
        """Return a copy in which each check is no healthier than its latest probe result.

        `failures_before_critical` and similar thresholds can keep a failed probe out of a check's
        status. A result of None marks the check as not probed yet.
        """
        checks = {
            name: max(status, HealthStatus(results.get(name) or status), key=_SEVERITY.__getitem__)
            for name, status in self.checks.items()
        }
        unprobed = frozenset(name for name, result in results.items() if result is None)
        return self._replace(checks=checks, unprobed=unprobed)

    def unconfirmed_in(self, later: NodeState) -> list[str]:
        """Describe the checks that were not critical, and that `later` has not probed yet.

        Their status in `later` is carried over from Consul, so it could still get worse.
        """
        return [
            f'check "{name}"'
            for name, status in sorted(self.checks.items())
            if name in later.unprobed and status is not HealthStatus.CRITICAL
        ]

    def within(self, services: frozenset[str]) -> NodeState:
        """Return a copy that has only the services whose IDs are in `services`."""
        return self._replace(
            services={name: self.services[name] for name in self.services.keys() & services}
        )

    def missing_in(self, later: NodeState) -> list[str]:
        """Describe the services and checks that are missing from `later`."""
        services = [
            f'service "{name}"' for name in sorted(self.services.keys() - later.services.keys())
        ]
        return services + [
            f'check "{name}"' for name in sorted(self.checks.keys() - later.checks.keys())
        ]

    def moved_in(self, later: NodeState) -> list[str]:
        """Describe the services whose address, ports, socket or locality differ in `later`."""
        return [
            change
            for name in sorted(self.services.keys() & later.services.keys())
            for change in placement_changes(name, self.services[name], later.services[name])
        ]

    def worse_in(self, later: NodeState) -> list[str]:
        """Describe the checks whose status is worse in `later`."""
        return [
            f'check "{name}" is {later.checks[name]}, and was {status}'
            + self._new_output(later, name)
            for name, status in sorted(self.checks.items())
            if name in later.checks and _SEVERITY[later.checks[name]] > _SEVERITY[status]
        ]

    def _new_output(self, later: NodeState, check_id: str) -> str:
        output = later.outputs[check_id]
        return f": {' '.join(output.split())}" if output not in ("", self.outputs[check_id]) else ""


def chains_of(agent: Client, services: Mapping[str, Json]) -> dict[str, Json]:
    """Return the discovery chains of the sidecars' upstreams, omitting any that fail to load."""
    chains = {}
    for name in upstream_services(services.values()):
        path = f"/v1/discovery-chain/{path_segment(name)}"
        with suppress(ApiError):
            chains[name] = agent.read(path, timeout_s=AGENT_TIMEOUT_S).value["Chain"]
    return chains


def tls_files(config: AgentConfig | None) -> TlsFiles:
    """Return the TLS settings for probing whether Consul servers are reachable.

    Server certificates are not verified, because a probe sends no secret.
    """
    if config is None:
        return TlsFiles(is_verified=False)
    tls = config.tls.internal_rpc
    return TlsFiles(client_cert=tls.cert_file, client_key=tls.key_file, is_verified=False)


def probe_server(address: str, tls: TlsFiles) -> Exception | None:
    """Query a Consul server's HTTP API. Return the error, or None on success."""
    try:
        # Ignore the environment, which describes the local agent and has the operator's token.
        server = Client(resolve_api_connection(address, tls=tls, environ={}))
        server.read("/v1/status/leader", timeout_s=SERVER_TIMEOUT_S)
    except (ApiError, CommandError, AccessError) as error:
        return error
    return None


def node_state_from_api(services: Mapping[str, Json], checks: Mapping[str, Json]) -> NodeState:
    """Build a `NodeState` from the responses of `/v1/agent/services` and `/v1/agent/checks`."""
    statuses = {name: HealthStatus(check["Status"]) for name, check in checks.items()}
    outputs = {name: check.get("Output", "") for name, check in checks.items()}
    return NodeState(services, statuses, outputs)


def context_from_flags(files: Sequence[str], http: Mapping[str, object]) -> HostContext:
    """Load the svcmesh configuration into a `HostContext`. `http` has the `HTTP_FLAGS` values.

    Raises:
        CommandError: The configuration is invalid, or lacks `data_dir` or `consul.data_dir`.
    """
    try:
        config = load_config({}, files)
    except ConfigError as error:
        raise CommandError(f"The svcmesh configuration is invalid: {error}") from None
    if config.consul.data_dir is None or config.data_dir is None:
        raise CommandError(
            "The svcmesh configuration does not refer to a Consul agent: set consul.data_dir to "
            "the Consul agent's data_dir, and set consul.servers. For this command, -config-dir "
            "names svcmesh's directory, not Consul's"
        )
    return context_of(config, http)


def context_of(config: AgentConfig, http: Mapping[str, object]) -> HostContext:
    """Return the context for `config`, which has `data_dir` and `consul.data_dir`."""
    access = access_from_flags(
        {**http, "http_addr": http.get("http_addr") or agent_address(config)}
    )
    return HostContext(config, access)


def agent_address(config: AgentConfig) -> str:
    """Return the local agent's HTTP API address according to `config`.

    Raises:
        CommandError: The HTTP API is disabled.
    """
    found = http_listeners(config)
    for listener in found:
        if isinstance(listener, TcpAddress):
            where = join_host_port(reachable_host(listener.host), listener.port)
            # Include the scheme, so that CONSUL_HTTP_SSL cannot override it.
            return f"{'https' if listener.is_tls else 'http'}://{where}"
    if found:
        return str(found[0])
    raise CommandError("Cannot query this host's agent: its HTTP API is disabled")
