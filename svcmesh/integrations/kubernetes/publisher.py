"""Decides which Services can be published, and writes their changed instances to the catalog.

A standby computes the same instances without writing them. It therefore reports the same problems,
and can take over while no server is available to resolve its ACL token.

Long operations are generators for `run_sliced`. Only one of them may be in progress at a time.
"""

import logging
from collections.abc import Callable, Generator, Mapping
from math import inf
from typing import Final

from svcmesh.acl.authorizer import AccessLevel, RequiredAccess, Resource
from svcmesh.acl.resolver import UNKNOWN, AclResolver
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import SERVICE_MAINTENANCE_PREFIX, HealthStatus, Kind
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.config.settings.kubernetes import KubernetesConfig
from svcmesh.diagnostics.detectors.failures import Failure
from svcmesh.diagnostics.problems import Severity
from svcmesh.integrations.kubernetes.annotations import read_options
from svcmesh.integrations.kubernetes.budget import ByteBudget, instance_bytes
from svcmesh.integrations.kubernetes.cluster import Cluster
from svcmesh.integrations.kubernetes.instances import (
    NO_ENDPOINTS,
    Context,
    Instance,
    Outcome,
    instances,
)
from svcmesh.integrations.kubernetes.objects import InvalidObjectError, ObjectKey
from svcmesh.integrations.kubernetes.port_renames import PortRenames

logger = logging.getLogger("agent.kubernetes")

RECORDS_MAX: Final = ReplicaConfig().records_per_origin_max - 1024
"""The node's record limit, less a reserve for maintenance mode and other local registrations."""
STEP_INSTANCES_MAX: Final = 32
"""How many instances are written under one catalog index, without yielding."""
RETRY_S: Final = 5.0
"""How often to look for room, which a reload or a local deregistration can make."""
_TOO_LARGE: Final = f"the node's record limit of about {RECORDS_MAX // 2:,} instances is reached"

Steps = Generator[None]


def denial(resolver: AclResolver | None, name: str, *, was_allowed: bool) -> str:
    """Return why the agent token may not publish the service `name`, or "" if it may.

    While no server can resolve the token, the previous decision, `was_allowed`, still applies.
    """
    if resolver is None:
        return ""
    token = resolver.agent.token
    if token is None:
        return "" if was_allowed else "waiting for a server to resolve the agent token"
    if token is UNKNOWN:
        return "the agent token does not exist or has expired"
    need = RequiredAccess(Resource.SERVICE, AccessLevel.WRITE, name)
    if token.authorizer.missing(need) is None:
        return ""
    resolver.denials.record(token.accessor, need)
    return f'the agent token lacks service:write on "{name}"'


def put_instance(catalog: Catalog, instance: Instance) -> None:
    with catalog.view.one_step():
        # The check comes first, because a service without checks appears healthy.
        catalog.put_own(instance.check)
        catalog.put_own(instance.service)
        for check_id in _check_ids(instance.service.id):
            if check_id != instance.check.id:
                catalog.delete_own(Kind.CHECK, check_id)


def delete_instance(catalog: Catalog, instance_id: str) -> None:
    with catalog.view.one_step():
        catalog.delete_own(Kind.SERVICE, instance_id)
        for check_id in _check_ids(instance_id):
            catalog.delete_own(Kind.CHECK, check_id)


def _check_ids(instance_id: str) -> tuple[str, str]:
    """Return the IDs that an instance's only check can have."""
    return instance_id, SERVICE_MAINTENANCE_PREFIX + instance_id


class Publisher:
    """Holds the instances of every Service. While `is_publishing`, the catalog has exactly these.

    `local_records` returns the number of services and checks that are registered with the agent.
    """

    def __init__(
        self,
        catalog: Catalog,
        cluster: Cluster,
        resolver: AclResolver | None,
        *,
        settings: KubernetesConfig,
        local_records: Callable[[], int],
    ) -> None:
        self.is_publishing = False
        self.problems: dict[ObjectKey, Failure] = {}
        """The error of each Service that should be published, but is not, or only in part."""
        self.instance_count = 0
        self._catalog, self._cluster, self._resolver = catalog, cluster, resolver
        self._settings, self._local_records = settings, local_records
        self._instances: dict[ObjectKey, Mapping[str, Instance]] = {}
        self._allowed_names: dict[ObjectKey, str] = {}
        self._too_large: dict[ObjectKey, tuple[int, int]] = {}
        """For each Service that does not fit, the instances and bytes that a retry needs."""
        self._retry_at = inf
        self._budget = ByteBudget(catalog.admission.host)
        self._renames = PortRenames()

    @property
    def deadline_at(self) -> float:
        """When to call `update` again, even if nothing has changed."""
        return min(self._renames.deadline_at, self._retry_at if self._too_large else inf)

    def update(self, context: Context, *, now: float) -> Steps:
        """Bring the instances of all changed Services up to date."""
        for key in [*self._cluster.take_changed(), *self._renames.take_expired(now)]:
            yield from self._update(key, context, now)
        self._retry_at = now + RETRY_S
        for key, (count, size_bytes) in list(self._too_large.items()):
            room_bytes = self._budget.room_bytes(is_publishing=self.is_publishing)
            if count <= self._room() and size_bytes <= room_bytes:
                yield from self._update(key, context, now)

    def set_publishing(self, is_publishing: bool) -> Steps:
        """Write all instances to the catalog, or delete them from it."""
        self.is_publishing = is_publishing
        for key, held in list(self._instances.items()):
            yield from self._write(key, {}, held) if is_publishing else self._write(key, held, {})

    def _room(self) -> int:
        """Return how many more instances fit. Each has two records."""
        return (RECORDS_MAX - self._local_records()) // 2 - self.instance_count

    def _update(self, key: ObjectKey, context: Context, now: float) -> Steps:
        old = self._instances.get(key, {})
        self._too_large.pop(key, None)
        try:
            outcome = yield from self._compute(key, context, now)
        except InvalidObjectError as error:
            outcome = Outcome({}, str(error))
        if outcome is None:
            return
        reason = outcome.reason
        new = {id_: one.after(old.get(id_)) for id_, one in outcome.instances.items()}
        count_max, limit = min(
            (len(old) + max(0, self._room()), _TOO_LARGE),
            (
                self._budget.count_max(old, new, is_publishing=self.is_publishing),
                self._budget.reason,
            ),
        )
        if len(new) > count_max:
            self._too_large[key] = 1, instance_bytes(new)
            new, reason = _most_useful(new, old, count_max), limit
        self._store(key, new)
        self._report(key, reason)
        if self.is_publishing:
            yield from self._write(key, old, new)
        yield

    def _compute(
        self, key: ObjectKey, context: Context, now: float
    ) -> Generator[None, None, Outcome | None]:
        """Return a Service's instances, or None if it keeps the current ones for now.

        Raises:
            InvalidObjectError: The Service must not be published.
        """
        cluster, allowed_name = self._cluster, self._allowed_names.pop(key, None)
        service = cluster.service(key)
        if service is None or (options := read_options(key, service, self._settings)) is None:
            self._renames.forget(key)
            return Outcome({})
        if reason := denial(self._resolver, options.name, was_allowed=options.name == allowed_name):
            raise InvalidObjectError(reason)
        self._allowed_names[key] = options.name
        slices = cluster.slices(key)
        waits = self._renames.is_pending(key, service, slices, default_port=options.port, now=now)
        if waits and key in self._instances:
            return None
        outcome = yield from instances(key, service, options, slices, cluster.node, context)
        has_asked = "sync" in service.annotations
        return outcome if has_asked or outcome.reason != NO_ENDPOINTS else Outcome({})

    def _store(self, key: ObjectKey, new: Mapping[str, Instance]) -> None:
        old = self._instances.pop(key, {})
        self.instance_count += len(new) - len(old)
        self._budget.note_replaced(old, new)
        if new:
            self._instances[key] = new

    def _write(
        self, key: ObjectKey, old: Mapping[str, Instance], new: Mapping[str, Instance]
    ) -> Steps:
        """Replace the instances `old` with `new` in the catalog."""
        puts: list[Instance] = []
        for instance_id, instance in new.items():
            if instance != old.get(instance_id):
                puts.append(instance)
            yield
        deletions = [instance_id for instance_id in old if instance_id not in new]
        # Add before deleting, so that the service is never empty, as far as there is room for both.
        early = max(0, len(deletions) - max(0, self._room()))
        try:
            yield from self._apply([*deletions[:early], *puts, *deletions[early:]])
        except CatalogFullError:
            # Local registrations have taken the room since it was checked.
            self._too_large[key] = len(new), 0
            self._store(key, {})
            self._report(key, _TOO_LARGE)
            yield from self._apply([*old, *new])

    def _apply(self, changes: list[Instance | str]) -> Steps:
        """Write each instance in `changes`, and delete each ID."""
        for start in range(0, len(changes), STEP_INSTANCES_MAX):
            with self._catalog.view.one_step():
                for change in changes[start : start + STEP_INSTANCES_MAX]:
                    if isinstance(change, str):
                        delete_instance(self._catalog, change)
                    else:
                        put_instance(self._catalog, change)
            yield

    def _report(self, key: ObjectKey, reason: str) -> None:
        """Record and log why a Service lacks instances. An empty `reason` ends its problem."""
        if not reason:
            if self.problems.pop(key, None) is not None:
                logger.info("the problem of Service %s has ended", key)
            return
        # Scaling to zero is routine, and must raise no alert.
        is_routine = reason == NO_ENDPOINTS
        if key in self._instances:
            problem = Failure(f"is published, but {reason}", Severity.WARNING)
        else:
            severity = Severity.MAINTENANCE if is_routine else Severity.DEGRADED
            problem = Failure(f"is not published: {reason}", severity)
        if self.problems.get(key) != problem:
            logger.log(
                logging.INFO if is_routine else logging.WARNING, "Service %s %s", key, problem
            )
            self.problems[key] = problem


def _most_useful(
    new: Mapping[str, Instance], old: Mapping[str, Instance], count: int
) -> dict[str, Instance]:
    """Return `count` of the instances `new`, preferring healthy ones and then those in `old`."""
    ranked = sorted(
        new, key=lambda id_: (new[id_].check.status == HealthStatus.CRITICAL, id_ not in old)
    )
    return {id_: new[id_] for id_ in ranked[:count]}
