"""The host that changes its agent: our configuration for it, and whichever agent answers there."""

import os
import signal
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from cli.client import Client, ForbiddenError, Json, NotFoundError, RefusedError, access_from_flags
from cli.errors import ApiError, CommandError
from svcmesh.catalog.records import HealthStatus
from svcmesh.config import AgentConfig, load_config
from svcmesh.config.net_settings import http_listeners
from svcmesh.errors import ConfigError, StorageError
from svcmesh.lib.disk.data_dir import lock_holder
from svcmesh.lib.files import STATE_FILE, read_limited
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.golang.urls import path_segment
from svcmesh.migration.host.compatibility import RunningConsul
from svcmesh.migration.host.consul_dir import ConsulState, read_consul_dir
from svcmesh.migration.host.handover import Handover
from svcmesh.migration.host.ports import are_free, needed_ports
from svcmesh.migration.host.sidecars import called_by_sidecars
from svcmesh.net.api_connection import AccessError, ApiConnection, TlsFiles, agent_access
from svcmesh.net.http.listeners import TcpAddress
from svcmesh.store.cutover.cutover_state import COUNTS_FILE, COUNTS_TAG, NOTHING_SAID, CutoverState

DEFAULT_FILES: Final = ("/etc/svcmesh.d",)

ANSWER_S: Final = 5.0
SERVER_S: Final = 2.0
"""So long a Consul server gets for an answer."""

_BADNESS: Final = {
    HealthStatus.PASSING: 0,
    HealthStatus.WARNING: 1,
    HealthStatus.CRITICAL: 2,
}
_WILDCARDS: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 -- compared with, not bound


class HostContext:
    """Everything that both ways over need to know of this host."""

    def __init__(self, config: AgentConfig, access: ApiConnection) -> None:
        """`access` is to the agent of this host, of whichever kind, as the operator."""
        assert config.data_dir is not None
        assert config.consul.data_dir is not None
        self.config, self._access = config, access
        self.agent = Client(access)
        self.data_dir: Path = config.data_dir
        self.consul_dir: Path = config.consul.data_dir
        self.handover = Handover(config.data_dir)

    def agent_as(self, token: str) -> Client:
        """The same agent, asked by another token than the operator's."""
        return Client(replace(self._access, token=token, token_file=None))

    def consul_on_disk(self) -> ConsulState:
        """What Consul's agent has kept.

        Raises:
            CommandError: It cannot be read.
        """
        try:
            return read_consul_dir(self.consul_dir)
        except StorageError as error:
            raise unusable(error) from None

    def check_operator(self) -> None:
        """See to it, before anything is ended, that the operator's token is good for it.

        Raises:
            CommandError: The agent refuses it.
        """
        try:
            self.agent.read("/v1/agent/self", timeout_s=ANSWER_S)
        except ForbiddenError as error:
            raise CommandError(
                "This takes a token of Consul's that may do everything, in CONSUL_HTTP_TOKEN. "
                f"Without Consul's servers its agent knows none: {error}. Has the store moved "
                "without this host? Then stop Consul's agent first"
            ) from None
        except ApiError:
            return  # whoever needs the answer says so

    def check_servers(self) -> None:
        """See to it, before anything is ended, that our agent will reach a server of Consul's.

        Raises:
            CommandError: None answers this host.
        """
        tls, silent = tls_files(self.config), []
        for one in self.config.consul.servers:
            why = refusal(str(one), tls)
            if why is None or isinstance(why, RefusedError):
                return
            silent.append(f"\n  {one}: {why}")
        if silent:
            raise CommandError(
                "This host stays with Consul, as none of consul.servers answers it. See "
                f"`svcmesh migrate check`:{''.join(silent)}"
            )

    def running_consul(self) -> RunningConsul:
        """Ask Consul's agent about itself.

        Raises:
            CommandError: It does not answer, or another agent does.
        """
        try:
            return self._running(self.agent)
        except ApiError as error:
            # Without servers it knows the tokens only that it has used last.
            if own := self.config.acl.tokens.agent:
                with suppress(ApiError):
                    return self._running(self.agent_as(own))
            raise CommandError(f"Consul's agent does not answer: {error}") from None

    def _running(self, agent: Client) -> RunningConsul:
        itself = agent.get("/v1/agent/self")
        if "svcmesh" in itself["Member"]["Tags"]:
            raise CommandError("An agent of svcmesh answers on this host already")
        services = agent.get("/v1/agent/services")
        checks = agent.get("/v1/agent/checks")
        return RunningConsul(itself, services, checks, chains_of(agent, services))

    def picture(self) -> "NodeState | None":
        """This node as its agent and the catalog have it; None: nobody can say now."""
        try:
            services = self.agent.read("/v1/agent/services", timeout_s=ANSWER_S).value
            checks = self.agent.read("/v1/agent/checks", timeout_s=ANSWER_S).value
        except ApiError:
            return None
        seen, results = self.in_catalog(), self._check_results()
        if seen is None or results is None:
            return None
        return picture_of(services, checks).within(seen).with_results(results)

    def _check_results(self) -> Mapping[str, str | None] | None:
        """Return the outcome of each check's latest probe, or None if the request fails."""
        try:
            answer = self.agent.read("/v1/agent/check-results", timeout_s=ANSWER_S)
        except NotFoundError:
            return {}  # An agent of the previous release does not have the endpoint.
        except ApiError:
            return None
        return dict(answer.value)

    def in_catalog(self) -> frozenset[str] | None:
        """Ids of this node's services in the catalog that counts; None: nobody can say now."""
        path = f"/v1/catalog/node/{path_segment(self.config.node_name)}"
        try:
            # While the store moves nobody may lead Consul's servers, and they would wait for that.
            node = self.agent.read(path, [("stale", "")], timeout_s=ANSWER_S).value
        except ApiError:
            return None
        return frozenset((node or {}).get("Services") or ())

    def word(self) -> CutoverState:
        """Whose store counts, as far as our agent here knows, or knew last if it does not say.

        Raises:
            CommandError: That cannot be read.
        """
        try:
            tags = self.agent.read("/v1/agent/self", timeout_s=ANSWER_S).value["Member"]["Tags"]
            return CutoverState.unpack(tags.get(COUNTS_TAG, ""))
        except (ApiError, ValueError):
            return self._last_word()

    def _last_word(self) -> CutoverState:
        path = self.data_dir / COUNTS_FILE
        try:
            return CutoverState.unpack(read_limited(path, STATE_FILE).decode("ascii"))
        except FileNotFoundError:
            return NOTHING_SAID
        except (OSError, ValueError) as error:
            raise CommandError(f"cannot read {path}: {error}") from None

    def is_vacant(self) -> bool:
        """Whether no agent has the ports of this host."""
        return are_free(needed_ports(self.config))

    def has_agent(self) -> bool:
        """Whether an agent of ours runs here, or waits."""
        return lock_holder(self.data_dir) is not None

    def renew_agent(self) -> None:
        """Have an agent of ours that waits read its configuration again."""
        if self.is_agent_ready() and (pid := lock_holder(self.data_dir)) is not None:
            self.handover.begin()
            os.kill(pid, signal.SIGHUP)

    def is_agent_ready(self) -> bool:
        """Whether an agent of ours waits for the end of Consul's."""
        waiting = self.handover.waiting
        return waiting is not None and waiting.pid == lock_holder(self.data_dir)


def unusable(error: StorageError) -> CommandError:
    """What to tell when the disk refuses."""
    is_forbidden = isinstance(error.__cause__, PermissionError)
    return CommandError(f"{error}{': run it as root' if is_forbidden else ''}")


class NodeState(NamedTuple):
    """What a node has."""

    services: frozenset[str]
    """Their ids."""
    checks: Mapping[str, HealthStatus]
    outputs: Mapping[str, str]
    """By check ID."""
    unprobed: frozenset[str] = frozenset()
    """IDs of checks that svcmesh has not run yet. Their status is still the one from Consul."""

    def with_results(self, results: Mapping[str, str | None]) -> "NodeState":
        """Apply the latest probe results, which thresholds can keep out of the status."""
        checks = {
            name: max(status, HealthStatus(results.get(name) or status), key=_BADNESS.__getitem__)
            for name, status in self.checks.items()
        }
        unprobed = frozenset(name for name, result in results.items() if result is None)
        return self._replace(checks=checks, unprobed=unprobed)

    def unconfirmed_in(self, later: "NodeState") -> list[str]:
        """Return the checks that could still get worse, because `later` has no probe of them."""
        return [
            f'check "{name}"'
            for name, status in sorted(self.checks.items())
            if name in later.unprobed and status is not HealthStatus.CRITICAL
        ]

    def within(self, services: frozenset[str]) -> "NodeState":
        """The same with no other services than these."""
        return self._replace(services=self.services & services)

    def missing_in(self, later: "NodeState") -> list[str]:
        """What a later picture has no more."""
        services = [f'service "{one}"' for one in sorted(self.services - later.services)]
        return services + [
            f'check "{one}"' for one in sorted(self.checks.keys() - later.checks.keys())
        ]

    def worse_in(self, later: "NodeState") -> list[str]:
        """Checks that have a worse state in a later picture."""
        return [
            f'check "{name}" is {later.checks[name]}, and was {status}'
            + self._new_output(later, name)
            for name, status in sorted(self.checks.items())
            if name in later.checks and _BADNESS[later.checks[name]] > _BADNESS[status]
        ]

    def _new_output(self, later: "NodeState", check_id: str) -> str:
        output = later.outputs[check_id]
        return f": {' '.join(output.split())}" if output not in ("", self.outputs[check_id]) else ""


def chains_of(agent: Client, services: Mapping[str, Json]) -> dict[str, Json]:
    """How Consul finds what sidecars call, as far as it says so: without a server it does not."""
    chains = {}
    for name in called_by_sidecars(services.values()):
        path = f"/v1/discovery-chain/{path_segment(name)}"
        with suppress(ApiError):
            chains[name] = agent.read(path, timeout_s=ANSWER_S).value["Chain"]
    return chains


def tls_files(config: AgentConfig | None) -> TlsFiles:
    """What our agent would ask Consul's servers with, but for names: no secret is told to them."""
    if config is None:
        return TlsFiles(is_verified=False)
    tls = config.tls.internal_rpc
    return TlsFiles(client_cert=tls.cert_file, client_key=tls.key_file, is_verified=False)


def refusal(address: str, tls: TlsFiles) -> Exception | None:
    """Why a server does not answer; None: it does."""
    try:
        # Without the environment, which is about this host's agent and has the operator's token.
        server = Client(agent_access(address, tls=tls, environ={}))
        server.read("/v1/status/leader", timeout_s=SERVER_S)
    except (ApiError, CommandError, AccessError) as error:
        return error
    return None


def picture_of(services: Iterable[str], checks: Mapping[str, Json]) -> NodeState:
    """What an agent says it has, by `/v1/agent/services` and `/v1/agent/checks`."""
    statuses = {name: HealthStatus(one["Status"]) for name, one in checks.items()}
    outputs = {name: one.get("Output", "") for name, one in checks.items()}
    return NodeState(frozenset(services), statuses, outputs)


def site_from_flags(files: Sequence[str], http: Mapping[str, object]) -> HostContext:
    """Read our configuration for this host; `http` are the flags of `client_flags`.

    Raises:
        CommandError: It is wrong, or names no agent of Consul's.
    """
    try:
        config = load_config({}, files or DEFAULT_FILES)
    except ConfigError as error:
        raise CommandError(f"svcmesh's own configuration is wrong: {error}") from None
    if config.consul.data_dir is None or config.data_dir is None:
        raise CommandError(
            "svcmesh's own configuration names no agent of Consul's: set consul.data_dir to the "
            "data_dir of that, and consul.servers"
        )
    access = access_from_flags(
        {**http, "http_addr": http.get("http_addr") or agent_address(config)}
    )
    return HostContext(config, access)


def agent_address(config: AgentConfig) -> str:
    """Where the agent of this host answers, whose ever it is.

    Raises:
        CommandError: It has no HTTP API.
    """
    found = http_listeners(config)
    for one in found:
        if isinstance(one, TcpAddress):
            where = join_host_port(_WILDCARDS.get(one.host, one.host), one.port)
            # With the scheme: CONSUL_HTTP_SSL says it for addresses that have none.
            return f"{'https' if one.is_tls else 'http'}://{where}"
    if found:
        return str(found[0])
    raise CommandError("The agent of this host has no HTTP API, by which it could be asked")
