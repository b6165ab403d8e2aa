"""Keeps this agent's services the same as the containers that run.

An event only says which container to look at again, so events may come late, twice or in any order.
They are listened for before the containers are listed: none is missed. Which services are of a
container stands in their metadata, and they are kept on disk like all others: a restart of the
agent takes nothing out of the catalog, and what ended meanwhile goes with the first list.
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

from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.acl.resolver import UNKNOWN, AclResolver, AclUnavailableError
from svcmesh.config import AgentConfig
from svcmesh.errors import ConfigError, ScriptsDisabledError, SvcmeshError, UnknownServiceError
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
"""How the names begin of those that matter. Looked at here: Podman has other names for some, and
refuses to be asked for those that it does not know."""
RETRY_S: Final = 1.0
RETRY_S_MAX: Final = 15.0
"""Pauses double while Docker is away."""

T = TypeVar("T")

_SHORT_ID: Final = re.compile(r"[0-9a-f]{12}")


class NotAllowedError(SvcmeshError):
    """Access control forbids a registration."""

    def __init__(self, service: str) -> None:
        super().__init__(f"the agent's token lacks service:write for {service}")


class _Listed(msgspec.Struct):
    id: str = msgspec.field(name="Id")


class ContainerFollower:
    """Registers what runs, from `start` to `close`."""

    def __init__(
        self, docker_socket: str, local: LocalState, place: Placement, judge: AclResolver | None
    ) -> None:
        """`judge` knows what the agent may register by itself; None: everything."""
        self._docker, self._local, self._place = Docker(docker_socket), local, place
        self._judge = judge
        self._turn = asyncio.Lock()
        """One container at a time: its events may come while it is looked at."""
        if judge is not None:
            judge.agent.listen(self._on_rights)
            judge.listen(self._on_rights)
        self._tasks = BackgroundTasks()
        self._needs_rescan = asyncio.Event()
        """Set when a container could not be inspected or registered."""
        self.failures: dict[str, str] = {}

    async def start(self) -> None:
        """Begin; whether Docker answers or not."""
        self._tasks.spawn(self._run())
        self._tasks.spawn(self._retry_failed())

    async def close(self) -> None:
        """Leave everything as it is."""
        await self._tasks.end()
        await self._docker.close()

    def reconfigure(self, config: AgentConfig) -> None:
        """None of its settings can change while the agent runs."""

    async def _run(self) -> None:
        pause_s = RETRY_S
        while True:
            try:
                async with self._docker.events(type=["container"]) as events:
                    async with self._turn:
                        await self._look_at_all()
                    logger.info("following the containers of %s", self._docker.socket)
                    pause_s = RETRY_S
                    self.failures.clear()
                    async for event in events:
                        if container := _container_of(event):
                            async with self._turn:
                                await self._look_at(container)
                reason = "the connection ended"
            except SvcmeshError as error:
                # Of ours too, such as a full disk: everything is looked at again.
                reason = str(error)
            self.failures["docker.socket"] = f"containers stay as they are: {reason}"
            if pause_s == RETRY_S:
                logger.warning("containers stay as they are until Docker is back: %s", reason)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, RETRY_S_MAX)

    def _on_rights(self) -> None:
        self._tasks.spawn(self._look_anew())

    async def _look_anew(self) -> None:
        """Rescan all containers, and schedule a retry if that fails."""
        try:
            async with self._turn:
                await self._look_at_all()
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
                await self._look_anew()

    async def _look_at_all(self) -> None:
        answer = await self._docker.get(
            "/containers/json", filters={"status": ["running", "paused"]}
        )
        running = _decoded(answer, list[_Listed])
        await self._forget_others(running)
        for container in running:
            await self._look_at(container.id)

    async def _forget_others(self, running: Iterable[_Listed]) -> None:
        """Deregister what an earlier run has left of containers that have ended."""
        ids = {one.id[:SHORT_ID_CHARS] for one in running}
        for service_id, service in [*self._local.running.services.items()]:
            container = service.record.meta.get(OF_CONTAINER, "")
            if _SHORT_ID.fullmatch(container) and container not in ids:
                await self._deregister(service_id)

    async def _look_at(self, container_id: str) -> None:
        """Register what a container has to be registered, and nothing else of it."""
        wanted: dict[str, ServiceDefinition] = {}
        try:
            container = await self._inspect(container_id)
            if container is not None and container.state.running and not container.state.restarting:
                wanted = self._definitions(container)
        except (DockerError, AclUnavailableError) as error:
            if isinstance(error, DockerError) and not error.status:
                raise
            # It is about this one only: the others have their turn.
            logger.warning("container %s stays as it is: %s", container_id[:SHORT_ID_CHARS], error)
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
                logger.warning("service %s is not registered: %s", definition.id, error)

    def _definitions(self, container: Container) -> dict[str, ServiceDefinition]:
        """Its services by id, without those that cannot be registered: the log says why."""
        found: dict[str, ServiceDefinition] = {}
        bodies, name = registrations(container, self._place), container.name.lstrip("/")
        while True:
            try:
                if (body := next(bodies, None)) is None:
                    return found
                definition = parse_service_definition(body, where="", strict=True)
                self._check_right(definition)
            except (ValueError, NotAllowedError) as error:
                # Of an address or a port too that is none.
                logger.warning("container %s is not registered: %s", name, error)
                continue
            there = self._local.running.services.get(definition.id)
            owner = container.short_id if there is None else there.record.meta.get(OF_CONTAINER)
            if owner not in (None, container.short_id):
                # Its labels were copied, or the service is scaled.
                definition = with_id(definition, f"{definition.id}:{container.short_id}")
            if (other := found.get(definition.id)) is not None:
                # One label for several ports.
                other = with_id(other, f"{other.id}:{other.record.port}")
                found[other.id] = other
            found[definition.id] = definition

    async def _inspect(self, container_id: str) -> Container | None:
        """What a container is; None: it has gone."""
        try:
            answer = await self._docker.get(container_path(container_id, "json"))
        except DockerError as error:
            if error.status == 404:
                return None
            raise
        container = _decoded(answer, Container)
        mode, _, other = container.host_config.network_mode.partition(":")
        if mode == "container" and (owner := await self._inspect(other)) is not None:
            # It is reached at the ports of the one whose network it shares.
            container.network_settings = owner.network_settings
        return container

    async def _register(self, definition: ServiceDefinition, container: Container) -> None:
        """Register a service, with what Docker says of its container."""
        try:
            await self._put(definition)
        except ScriptsDisabledError as error:
            # Without its check it would pass for healthy.
            refused = CheckDefinition(
                id=f"{definition.id}:check",
                name="Check that is refused",
                notes=str(error),
                source=Ttl(STATE_HOLDS_S),
                service_id=definition.id,
            )
            await self._put(replace(definition, checks=(refused,)))
            return
        check_id, health = state_check_id(definition.id), container.health
        if health is not None:
            known = self._local.running.check_record(check_id)
            if (known.status, known.output) != (health, container.condition):
                await self._local.report(check_id, health, container.condition)

    async def _put(self, definition: ServiceDefinition) -> None:
        """Register a service, unless it is so already."""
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
        with suppress(UnknownServiceError):
            await self._local.deregister_service(service_id)

    def _check_right(self, service: ServiceDefinition) -> None:
        """Ask whether the agent may register a service by itself.

        Raises:
            NotAllowedError: It may not.
            AclUnavailableError: Nobody can say.
        """
        if self._judge is None:
            return
        agent, default = self._judge.agent.bearer, self._judge.default.bearer
        need = RequiredAccess(Resource.SERVICE, AccessLevel.WRITE, service.name)
        # The right of everybody does as well: once there was no other way.
        if any(one is not None and one.rights.allows(*need) for one in (agent, default)):
            return
        if agent is not None and agent is not UNKNOWN:
            self._judge.denials.note(agent.accessor, need)
            raise NotAllowedError(service.name)
        if service.id not in self._local.running.services:
            # Else it was allowed. Its health is news, and a token that has ended takes nothing out.
            raise AclUnavailableError


def _container_of(event: object) -> str:
    """The id of the container that an event is about; empty if it changes nothing for us."""
    match event:
        case {"Action": str(action), "Actor": {"ID": str(container)}} if action.startswith(EVENTS):
            return container
        case _:
            return ""


def _decoded(answer: bytes, type_: type[T]) -> T:
    try:
        return msgspec.json.decode(answer, type=type_)
    except msgspec.DecodeError as error:
        why = f"an answer is not as it should be: {error}"
        raise DockerError(why, HTTPStatus.OK) from error
