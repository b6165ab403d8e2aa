"""Keeps this agent's services in sync with the running containers.

An event only triggers an inspection of its container, so events may be late, duplicated or
reordered. The event stream is opened before containers are listed, so none is missed. Services
record their container in their metadata and are persisted like all others. An agent restart
therefore deregisters nothing, and containers that stopped in the meantime are removed by the first
scan.
"""

import asyncio
import logging
import re
from collections.abc import Iterable
from contextlib import suppress
from http import HTTPStatus
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from svcmesh.acl.catalog_permissions import service_permissions
from svcmesh.acl.resolver import UNKNOWN, AclResolver, AclUnavailableError
from svcmesh.config import AgentConfig
from svcmesh.errors import (
    ConfigError,
    ScriptsDisabledError,
    StorageError,
    SvcmeshError,
    UnknownServiceError,
)
from svcmesh.integrations.docker.containers import (
    OF_CONTAINER,
    SHORT_ID_CHARS,
    STATE_HOLDS_S,
    Container,
    Placement,
    registrations,
    state_check_id,
)
from svcmesh.lib.loop.backoff import retry_delays_s
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.services.definitions.checks import CheckDefinition, Maintenance, Ttl
from svcmesh.services.definitions.services import (
    ServiceDefinition,
    parse_service_definition,
    with_id,
)
from svcmesh.services.local import LocalState
from svcmesh.services.probes.docker_api import Docker, DockerError, container_path

logger = logging.getLogger("agent.docker")

EVENTS: Final = ("start", "die", "health_status", "rename", "pause", "unpause")
"""Prefixes of the relevant event names.

Filtered locally, because Podman names some differently and rejects filters that it does not know.
"""
RETRY_S: Final = 1.0
RETRY_S_MAX: Final = 15.0
"""The retry delay doubles up to this while Docker is unavailable."""

T = TypeVar("T")

_SHORT_ID: Final = re.compile(r"[0-9a-f]{12}")


class NotAllowedError(SvcmeshError):
    """ACLs do not allow the agent to register a container's service."""

    def __init__(self, service: str) -> None:
        super().__init__(f"the agent's token lacks service:write for {service}")


class _Listed(msgspec.Struct):
    id: str = msgspec.field(name="Id")


class ContainerFollower:
    """Registers and deregisters services as containers start and stop."""

    def __init__(
        self, docker_socket: str, local: LocalState, place: Placement, resolver: AclResolver | None
    ) -> None:
        """Create the follower. `resolver` authorizes registrations, or is None without ACLs."""
        self._docker, self._local, self._place = Docker(docker_socket), local, place
        self._resolver = resolver
        self._lock = asyncio.Lock()
        """Serializes updates, because events can arrive while a container is being inspected."""
        if resolver is not None:
            resolver.agent.listen(self._on_acl_change)
            resolver.listen(self._on_acl_change)
        self._tasks = BackgroundTasks()
        self._needs_rescan = asyncio.Event()
        """Set when a container could not be inspected or registered."""
        self.failures: dict[str, str] = {}

    async def start(self) -> None:
        """Start watching containers in the background, even if Docker is unavailable."""
        self._tasks.spawn(self._run())
        self._tasks.spawn(self._retry_failed())

    async def close(self) -> None:
        """Stop watching containers. Their services stay registered."""
        await self._tasks.cancel_all()
        await self._docker.close()

    def reconfigure(self, config: AgentConfig) -> None:
        """Do nothing, because the Docker settings are not reloadable."""

    async def _run(self) -> None:
        pause_s = RETRY_S
        while True:
            try:
                async with self._docker.events(type=["container"]) as events:
                    async with self._lock:
                        await self._sync_all()
                    logger.info("watching the containers of %s", self._docker.socket)
                    pause_s = RETRY_S
                    self.failures.clear()
                    async for event in events:
                        if container := _container_of(event):
                            async with self._lock:
                                await self._sync_container(container)
                reason = "the connection was closed"
            except SvcmeshError as error:
                # This includes local errors such as a full disk. Reconnecting rescans everything.
                reason = str(error)
            self.failures["docker.socket"] = f"container services are not updated: {reason}"
            if pause_s == RETRY_S:
                logger.warning(
                    "container services are not updated until Docker is back: %s", reason
                )
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, RETRY_S_MAX)

    def _on_acl_change(self) -> None:
        self._tasks.spawn(self._rescan())

    async def _rescan(self) -> None:
        """Rescan all containers, and schedule a retry if that fails."""
        try:
            async with self._lock:
                await self._sync_all()
        except SvcmeshError:
            self._needs_rescan.set()

    async def _retry_failed(self) -> None:
        """Rescan all containers after a failure, with backoff, until a scan succeeds."""
        while True:
            await self._needs_rescan.wait()
            delays_s = retry_delays_s()
            while self._needs_rescan.is_set():
                await asyncio.sleep(next(delays_s))
                self._needs_rescan.clear()
                await self._rescan()

    async def _sync_all(self) -> None:
        answer = await self._docker.get(
            "/containers/json", filters={"status": ["running", "paused"]}
        )
        running = _decoded(answer, list[_Listed])
        await self._deregister_stopped(running)
        for container in running:
            await self._sync_container(container.id)

    async def _deregister_stopped(self, running: Iterable[_Listed]) -> None:
        """Deregister the services of containers that are not in `running`."""
        ids = {one.id[:SHORT_ID_CHARS] for one in running}
        for service_id, service in [*self._local.running.services.items()]:
            container = service.record.meta.get(OF_CONTAINER, "")
            if _SHORT_ID.fullmatch(container) and container not in ids:
                await self._deregister(service_id)

    async def _sync_container(self, container_id: str) -> None:
        """Register a container's current services and deregister its obsolete ones."""
        wanted: dict[str, ServiceDefinition] = {}
        try:
            container = await self._inspect(container_id)
            if container is not None and container.state.running and not container.state.restarting:
                wanted = self._definitions(container)
        except (DockerError, AclUnavailableError) as error:
            if isinstance(error, DockerError) and not error.status:
                raise
            # The error affects only this container, so continue with the others.
            logger.warning("cannot update container %s: %s", container_id[:SHORT_ID_CHARS], error)
            if isinstance(error, DockerError):
                self._needs_rescan.set()
            return
        for service_id, service in [*self._local.running.services.items()]:
            is_of_it = service.record.meta.get(OF_CONTAINER) == container_id[:SHORT_ID_CHARS]
            if is_of_it and service_id not in wanted:
                await self._deregister(service_id)
        for definition in wanted.values():
            assert container is not None
            try:
                await self._register(definition, container)
            except ConfigError as error:
                logger.warning("cannot register service %s: %s", definition.id, error)

    def _definitions(self, container: Container) -> dict[str, ServiceDefinition]:
        """Return a container's services by ID. Invalid or denied ones are logged and skipped."""
        found: dict[str, ServiceDefinition] = {}
        bodies, name = registrations(container, self._place), container.name.lstrip("/")
        while True:
            try:
                if (body := next(bodies, None)) is None:
                    return found
                definition = parse_service_definition(body, where="", strict=True)
                definition = self._with_free_id(definition, container)
                self._authorize(definition)
                if (other := found.get(definition.id)) is not None:
                    # One label for several ports.
                    other = with_id(other, f"{other.id}:{other.record.port}")
                    self._authorize(other)
                    found[other.id] = other
            except (ValueError, NotAllowedError) as error:
                # ValueError also covers an invalid address or port.
                logger.warning("container %s is not registered: %s", name, error)
                continue
            found[definition.id] = definition

    def _with_free_id(self, service: ServiceDefinition, container: Container) -> ServiceDefinition:
        """Return `service`, with a suffix on its ID if another container's service has that ID."""
        there = self._local.running.services.get(service.id)
        if there is None or there.record.meta.get(OF_CONTAINER) in (None, container.short_id):
            return service
        # Its labels were copied, or the service is scaled.
        return with_id(service, f"{service.id}:{container.short_id}")

    async def _inspect(self, container_id: str) -> Container | None:
        """Inspect a container. Return None if it no longer exists."""
        try:
            answer = await self._docker.get(container_path(container_id, "json"))
        except DockerError as error:
            if error.status == 404:
                return None
            raise
        container = _decoded(answer, Container)
        mode, _, other = container.host_config.network_mode.partition(":")
        if mode == "container" and (owner := await self._inspect(other)) is not None:
            # The container is reached through the ports of the one whose network it shares.
            container.network_settings = owner.network_settings
        return container

    async def _register(self, definition: ServiceDefinition, container: Container) -> None:
        """Register a service and update the check that mirrors Docker's health status."""
        try:
            await self._put(definition)
        except ScriptsDisabledError as error:
            # Register a critical placeholder, or the service would appear healthy.
            placeholder = CheckDefinition(
                id=f"{definition.id}:check",
                name="Check that is refused",
                notes=str(error),
                source=Ttl(STATE_HOLDS_S),
                service_id=definition.id,
            )
            await self._put(replace(definition, checks=(placeholder,)))
            return
        check_id, health = state_check_id(definition.id), container.health
        if health is not None:
            known = self._local.running.check_record(check_id)
            if (known.status, known.output) != (health, container.condition):
                with suppress(StorageError):  # The update is in effect, and is saved later.
                    await self._local.report(check_id, health, container.condition)

    async def _put(self, definition: ServiceDefinition) -> None:
        """Register a service unless it is already registered with the same definition."""
        if not self._is_registered(definition):
            await self._local.register_service(definition, replaces_checks=True)

    def _is_registered(self, definition: ServiceDefinition) -> bool:
        running = self._local.running
        there = running.services.get(definition.id)
        if there is None or there.record != definition.record:
            return False
        checks = {one: running.table[one] for one in running.check_ids(definition.id)}
        return {check.id: check for check in definition.checks} == {
            check_id: state.definition
            for check_id, state in checks.items()
            if not isinstance(state.definition.source, Maintenance)
        }

    async def _deregister(self, service_id: str) -> None:
        # With a failing disk, the removal is in effect, and is saved later.
        with suppress(UnknownServiceError, StorageError):
            await self._local.deregister_service(service_id)

    def _authorize(self, service: ServiceDefinition) -> None:
        """Check that the agent token or the default token is allowed to register `service`.

        If `service` replaces one with the same ID, the token must be allowed to write that too.

        A service that is already registered also passes while the agent token is unresolved or
        unknown.

        Raises:
            NotAllowedError: The agent token is valid, but neither token has the permission.
            AclUnavailableError: The service is new, the agent token is unresolved or unknown, and
                the default token lacks the permission.
        """
        if self._resolver is None:
            return
        agent, default = self._resolver.agent.token, self._resolver.default.token
        replaced = self._local.running.services.get(service.id)
        needs = service_permissions(service.record)
        needs += [] if replaced is None else service_permissions(replaced.record)
        # The default token is also accepted, because earlier versions supported only that.
        if any(one and one.authorizer.first_missing(needs) is None for one in (agent, default)):
            return
        if agent and agent is not UNKNOWN and (need := agent.authorizer.first_missing(needs)):
            self._resolver.denials.record(agent.accessor, need)
            raise NotAllowedError(need.name)
        if replaced is None or replaced.name != service.name:
            # A registered service was authorized before, and is still updated if the token expires.
            raise AclUnavailableError


def _container_of(event: object) -> str:
    """Return the container ID of a relevant Docker event, or "" for any other event."""
    match event:
        case {"Action": str(action), "Actor": {"ID": str(container)}} if action.startswith(EVENTS):
            return container
        case _:
            return ""


def _decoded(answer: bytes, type_: type[T]) -> T:
    try:
        return msgspec.json.decode(answer, type=type_)
    except msgspec.DecodeError as error:
        why = f"unexpected response from Docker: {error}"
        raise DockerError(why, HTTPStatus.OK) from error
