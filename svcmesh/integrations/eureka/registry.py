"""Instances written to this agent, and read of the whole cluster. The one place for both.

A client that does not reach its agent registers with another one. Of two registrations of one
instance the later is in force: reads show only that, and the agent that has the earlier drops it
as soon as it hears of the other. Later is what the client said later, whenever it arrives.
"""

import asyncio
import logging
from collections.abc import Callable, Generator, Iterable, Mapping
from typing import Any, Final
from weakref import WeakValueDictionary

from msgspec import Struct
from msgspec.structs import replace

from dnsserver.directory import SERVER_SERVICE
from svcmesh.acl.authorizer import AccessLevel, Authorizer, RequiredAccess, Resource
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import HealthStatus
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.errors import UnknownCheckError, UnknownServiceError
from svcmesh.integrations.eureka.instances import (
    REASON,
    UNKNOWN,
    UP,
    Identity,
    Instance,
    definition,
    deleted_json,
    has_ended,
    identity_of,
    instance_json,
    kept_instance,
    lease_id,
    service_id,
)
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.services.checks.maintenance import maintenance_id
from svcmesh.services.local import LocalState

logger = logging.getLogger("agent.eureka")

CHANGES_S: Final = 180.0
"""How long a change is told to those who ask for changes only."""
CHANGES_MAX: Final = 10_000
"""More are forgotten; clients notice it by the count of all instances, and read everything."""


class Registered(Struct, frozen=True):
    """What clients read: everything, at one moment."""

    version: int
    """Another one when anything differs."""
    instances: dict[Identity, dict[str, Any]]
    changes: list[dict[str, Any]]
    """Of the last minutes: instances as they are now, or that they have gone."""


class InstanceRegistry:
    """The catalog as Eureka's clients know it."""

    def __init__(self, view: CatalogView, local: LocalState) -> None:
        self._view, self._local = view, local
        self._loop = asyncio.get_running_loop()
        self._tasks = BackgroundTasks()
        self._known: dict[ServiceRow, tuple[Identity, Instance | None]] = {}
        """All rows that are shown, and what was registered if it came by Eureka's protocol. A row
        that has gone does not say any more which instance it was."""
        self._changed: BoundedDict[Identity, float] = BoundedDict(CHANGES_MAX)
        """When each instance changed last, in this order."""
        self._turns = WeakValueDictionary[Identity, asyncio.Lock]()
        """Held while an instance is written: what comes meanwhile is to be judged by the result."""
        self._kept_out = set[Identity]()
        """Those of this agent that an operator has put into maintenance."""
        view.listen(self._on_change)

    async def close(self) -> None:
        """Drop nothing more."""
        await self._tasks.end()

    # -- writing ----------------------------------------------------------------------------

    async def register(self, app: str, instance: Instance) -> None:
        """Add or replace an instance, unless it has said something later already.

        Raises:
            ConfigError, NameReservedError, StorageError: It cannot be; nothing has changed.
        """
        identity = app, instance.id
        async with self._turn(identity):
            before, is_over = self._find(identity)
            if before is not None:
                if before.dirty_ms > instance.dirty_ms and not is_over:
                    logger.info("%s %s: an earlier registration came after a later one", *identity)
                    await self.renew(identity, instance.dirty_ms)
                    return
                if instance.override == UNKNOWN:
                    # What somebody has decided outlives a restart of the instance.
                    instance = replace(instance, override=before.override)
            await self._put(app, instance)

    async def renew(self, identity: Identity, dirty_ms: int) -> bool:
        """Take a heartbeat; False if the client has to register (again)."""
        instance = self._own(identity)
        if instance is None or dirty_ms > instance.dirty_ms:
            return False
        try:
            await self._local.report(lease_id(identity), HealthStatus.PASSING, "")
        except UnknownCheckError:
            # Somebody has taken it away.
            return False
        return True

    async def decide(self, identity: Identity, status: str, *, said: str, dirty_ms: int) -> bool:
        """Have an instance count as something else than it says; False if it is not here.

        Args:
            identity: Which one.
            status: `UNKNOWN` ends that, and `said` may be what it says itself from then on.
            said: Empty: what it had said.
            dirty_ms: When the client changed something last.
        """
        return await self._change(
            identity,
            lambda one: replace(
                one,
                status=said or one.status,
                override=status,
                is_overruled=status != UNKNOWN,
                dirty_ms=max(dirty_ms, one.dirty_ms),
            ),
        )

    async def describe(self, identity: Identity, metadata: Mapping[str, str]) -> bool:
        """Add to the metadata of an instance; False if this agent does not have it."""
        return await self._change(
            identity, lambda one: replace(one, metadata={**one.metadata, **metadata})
        )

    async def _change(self, identity: Identity, make: Callable[[Instance], Instance]) -> bool:
        async with self._turn(identity):
            instance = self._own(identity)
            if instance is None:
                return False
            await self._put(identity[0], make(instance))
            return True

    async def cancel(self, identity: Identity) -> bool:
        """Remove an instance; False if this agent does not have it."""
        async with self._turn(identity):
            try:
                await self._local.deregister_service(service_id(identity))
            except UnknownServiceError:
                return False
            return True

    def _turn(self, identity: Identity) -> asyncio.Lock:
        return self._turns.setdefault(identity, asyncio.Lock())

    async def _put(self, app: str, instance: Instance) -> None:
        wanted = definition(app, instance)
        is_operators = self._is_kept_out(wanted.id)
        if is_operators:
            # It stays, whatever the instance says of itself.
            wanted = replace(wanted, checks=wanted.checks[:1])
        await self._local.register_service(wanted, replaces_checks=True)
        await self._local.report(lease_id((app, instance.id)), HealthStatus.PASSING, "")
        if not is_operators and len(wanted.checks) == 1:
            await self._local.set_maintenance(wanted.id, None)

    def _is_kept_out(self, service: str) -> bool:
        """Whether an operator has put a service into maintenance, which no client ends."""
        maintenance = self._local.running.find_check(maintenance_id(service))
        return maintenance is not None and not maintenance.notes.startswith(REASON)

    def _own(self, identity: Identity) -> Instance | None:
        there = self._local.running.services.get(service_id(identity))
        return None if there is None else kept_instance(there.record)

    # -- reading ----------------------------------------------------------------------------

    def _find(self, identity: Identity) -> tuple[Instance | None, bool]:
        """The registration that is in force, on whatever node, and whether its lease is over."""
        found = []
        for row in self._view.service(identity[0]):
            known = self._known.get(row)
            if known is not None and known[0] == identity:
                found.append((known[1], has_ended(row, identity)))
        return max(found, key=lambda one: _rank(one[0]), default=(None, False))

    def read(self, rights: Authorizer) -> Generator[None, None, Registered]:
        """Read all that may be seen, in short steps."""
        version, sees = self._view.index, ResultFilter(rights).instances
        found: dict[Identity, tuple[ServiceRow, Instance | None]] = {}
        hidden = set[Identity]()
        for row, (identity, instance) in [*self._known.items()]:
            yield
            if not row.node.is_shown:
                continue
            if sees and not sees(row):
                hidden.add(identity)
                continue
            other = found.get(identity)
            if other is None or _rank(instance) > _rank(other[1]):
                found[identity] = row, instance
        instances = {}
        for identity in sorted(found):
            yield
            row, instance = found[identity]
            if row.node.is_shown:
                instances[identity] = instance_json(row, instance)
        self._forget_old()
        changes = [
            instances[identity] if identity in instances else deleted_json(identity)
            for identity in self._changed
            if identity in instances
            or (identity not in hidden and rights.allows(*_reading(identity)))
        ]
        return Registered(version, instances, changes)

    # -- changes ----------------------------------------------------------------------------

    def _on_change(self, rows: Iterable[ServiceRow], _: Iterable[str]) -> None:
        for row in rows:
            if row.record.name == SERVER_SERVICE:
                continue
            before = self._known.pop(row, None)
            if row.is_shown:
                instance = kept_instance(row.record)
                identity = identity_of(row, instance)
                self._known[row] = identity, instance
                self._note(identity)
                if instance is not None:
                    self._compare(row, identity, instance)
            if before is not None:
                self._note(before[0])
                if not row.is_shown:
                    self._kept_out.discard(before[0])

    def _note(self, identity: Identity) -> None:
        self._changed[identity] = self._loop.time()

    def _forget_old(self) -> None:
        oldest = self._loop.time() - CHANGES_S
        while self._changed and next(iter(self._changed.values())) < oldest:
            self._changed.popitem(last=False)

    def _compare(self, row: ServiceRow, identity: Identity, instance: Instance) -> None:
        """Bring what this agent has in line with what has become known."""
        if row.node.node_id == self._view.local_node_id:
            self._look_at_maintenance(identity, instance)
        elif identity in self._turns or service_id(identity) in self._local.running.services:
            self._tasks.spawn(self._drop_if_earlier(identity, instance))

    async def _drop_if_earlier(self, identity: Identity, elsewhere: Instance) -> None:
        async with self._turn(identity):
            own = self._own(identity)
            if own is not None and elsewhere.rank > own.rank:
                await self._local.deregister_service(service_id(identity))

    def _look_at_maintenance(self, identity: Identity, instance: Instance) -> None:
        """What was said and decided behind an operator's maintenance counts when that ends."""
        service = service_id(identity)
        if self._is_kept_out(service):
            self._kept_out.add(identity)
        elif identity in self._kept_out:
            self._kept_out.discard(identity)
            if instance.status_in_force != UP:
                self._tasks.spawn(self._put_again(identity))

    async def _put_again(self, identity: Identity) -> None:
        await self._change(identity, lambda one: one)


def _rank(instance: Instance | None) -> tuple[int, int]:
    return (0, 0) if instance is None else instance.rank


def _reading(identity: Identity) -> RequiredAccess:
    return RequiredAccess(Resource.SERVICE, AccessLevel.READ, identity[0].lower())
