"""Runs the Kubernetes integration: the watchers, the election and the publisher.

Events only wake one task, which then compares the current state with the catalog. Changes that
arrive while it works are thus combined, and no queue can grow.
"""

import asyncio
import logging
from collections.abc import Callable
from math import inf
from typing import Final

from msgspec.structs import replace

from svcmesh.acl.resolver import AclResolver
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import HealthStatus
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.catalog.view.topics import service_checks_topic, service_topic
from svcmesh.config import AgentConfig
from svcmesh.integrations.kubernetes.annotations import SYNC_SERVICE
from svcmesh.integrations.kubernetes.api import ApiClient
from svcmesh.integrations.kubernetes.cluster import Cluster
from svcmesh.integrations.kubernetes.election import (
    Candidate,
    Election,
    Fitness,
    candidate_record,
    fitness_of,
    other_candidates,
    overlap_s,
)
from svcmesh.integrations.kubernetes.instances import Context, with_check
from svcmesh.integrations.kubernetes.objects import RESOURCES
from svcmesh.integrations.kubernetes.publisher import (
    Publisher,
    delete_instance,
    denial,
    put_instance,
)
from svcmesh.integrations.kubernetes.watcher import Watcher
from svcmesh.lib.loop.events import is_set_within
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.time_slicing import run_sliced

logger = logging.getLogger("agent.kubernetes")

HANDOVER_S_MAX: Final = 10.0
"""How long a stopping agent waits for a standby to take over."""
WITHDRAWAL_S: Final = 2.0
"""The part of that time that is reserved for deleting the instances."""
FLUSH_S_MAX: Final = 5.0
"""How long it then waits for the deletion of its instances to be broadcast."""
FLUSH_POLL_S: Final = 0.02

_CANDIDATE_TOPICS: Final = (service_topic(SYNC_SERVICE), service_checks_topic(SYNC_SERVICE))


class KubernetesSync:
    """Publishes one cluster's Services, or stands by while another agent does.

    `resolver` is None without ACLs. `local_records` returns the number of services and checks that
    are registered with the agent.
    """

    def __init__(
        self,
        config: AgentConfig,
        api: ApiClient,
        catalog: Catalog,
        resolver: AclResolver | None,
        local_records: Callable[[], int],
    ) -> None:
        self._settings = settings = config.kubernetes
        self._node, self._api, self._catalog = config.node_name, api, catalog
        self._resolver = resolver
        self._loop = asyncio.get_running_loop()
        self._wake = asyncio.Event()
        self._cluster = cluster = Cluster()
        self._watchers = [Watcher(api, one, cluster, self._wake.set) for one in RESOURCES]
        self._publisher = Publisher(
            catalog, cluster, resolver, settings=settings, local_records=local_records
        )
        self._election = Election(config.node_name)
        self._context = Context(
            cluster=settings.cluster,
            region=config.locality.region if config.locality else "",
            pod_addresses=settings.pod_addresses,
        )
        self._tasks = BackgroundTasks()
        self._is_allowed = False
        """Whether the agent token was last found to have write access to `kubernetes-sync`."""
        self._obstacle = ""
        """The error that prevents registering as an instance of `kubernetes-sync`, or ""."""
        self._name_conflict = ""
        """A message about agents that use this cluster's name for a different cluster, or ""."""
        self._withdraw_at = inf
        """When a stopping agent cuts the overlap short. Infinity until `hand_over` is called."""
        self._may_stop = asyncio.Event()

    @property
    def failures(self) -> dict[str, str]:
        found: dict[str, str] = {
            f"Kubernetes Service {key}": problem
            for key, problem in self._publisher.problems.items()
        }
        for name, reason in self._cluster.unreadable_nodes.items():
            found[f"Kubernetes Node {name}"] = (
                f"is ignored, so its addresses and its region and zone labels are unused: {reason}"
            )
        if outage := self._outage():
            found["kubernetes.server"] = outage
        if self._obstacle:
            found["kubernetes.cluster"] = f"no Service is published: {self._obstacle}"
        elif self._name_conflict:
            found["kubernetes.cluster"] = self._name_conflict
        return found

    async def start(self) -> None:
        """Start watching in the background, even if the API server is unavailable."""
        self._catalog.readiness.listen(self._wake.set)
        self._catalog.view.suspects.listen(lambda _: self._wake.set())
        if self._resolver is not None:
            self._resolver.agent.listen(self._on_acl_change)
        for watcher in self._watchers:
            self._tasks.spawn(watcher.run())
        self._tasks.spawn(self._run())

    async def hand_over(self) -> None:
        """Let a standby take over, if there is one. Call this before the agent stops."""
        self._withdraw_at = self._loop.time() + HANDOVER_S_MAX - WITHDRAWAL_S
        self._wake.set()
        if not await is_set_within(self._may_stop, HANDOVER_S_MAX):
            logger.warning("no other agent has taken over within %.0f s", HANDOVER_S_MAX)
        # Peers keep the records of an agent that restarts, so they must receive the deletions.
        replica, ends_at = self._catalog.replica, self._loop.time() + FLUSH_S_MAX
        while replica.has_unsent_writes and self._loop.time() < ends_at:  # noqa: ASYNC110
            await asyncio.sleep(FLUSH_POLL_S)

    async def close(self) -> None:
        await self._tasks.cancel_all()
        await self._api.close()

    def reconfigure(self, config: AgentConfig) -> None:
        """Do nothing, because the Kubernetes settings are not reloadable."""

    @property
    def _is_stopping(self) -> bool:
        return self._withdraw_at < inf

    def _on_acl_change(self) -> None:
        self._cluster.mark_all_changed()
        self._wake.set()

    async def _run(self) -> None:
        view = self._catalog.view
        while True:
            self._wake.clear()
            watch = view.watch(_CANDIDATE_TOPICS, self._wake.set)
            try:
                if self._cluster.is_complete:
                    await self._update_instances()
                    await self._update_role()
                    self._check_name()
                if self._is_stopping and not self._awaits_successor():
                    self._may_stop.set()
                stale_at = inf if self._context.is_stale else self._stale_at()
                wake_at = min(self._election.deadline_at, self._publisher.deadline_at, stale_at)
                has_deadline = wake_at < inf and self._cluster.is_complete
                await is_set_within(
                    self._wake, wake_at - self._loop.time() if has_deadline else None
                )
            finally:
                view.cancel_watch(watch)

    async def _update_instances(self) -> None:
        is_stale = self._loop.time() >= self._stale_at()
        if is_stale != self._context.is_stale:
            if is_stale:
                logger.warning("kubernetes.max_stale is exceeded: all instances are critical")
            self._context = replace(self._context, is_stale=is_stale)
            self._cluster.mark_all_changed()
        await run_sliced(self._publisher.update(self._context, now=self._loop.time()))

    async def _update_role(self) -> None:
        """Take part in the election, and publish or withdraw the instances accordingly."""
        obstacle = denial(self._resolver, SYNC_SERVICE, was_allowed=self._is_allowed)
        self._is_allowed = not obstacle
        if obstacle:
            self._election = Election(self._node)
        else:
            self._elect()
        should_publish, cluster = self._election.term is not None, self._settings.cluster
        if should_publish != self._publisher.is_publishing:
            if should_publish:
                # Claim the term first, so that no other standby also starts to publish.
                self._register()
            await run_sliced(self._publisher.set_publishing(should_publish))
            action = "publishing" if should_publish else "no longer publishing"
            logger.info("%s the Services of cluster %s", action, cluster)
        full = self._register()
        if (obstacle := obstacle or full) and obstacle != self._obstacle:
            logger.warning("no Service of cluster %s is published: %s", cluster, obstacle)
        self._obstacle = obstacle

    def _elect(self) -> None:
        view, readiness = self._catalog.view, self._catalog.readiness
        if not readiness.is_ready:
            # The active agent may be missing from a catalog that is still syncing.
            self._election.deadline_at = inf
            return
        fitness = fitness_of(view.node(self._node), is_watching=not self._outage())
        now = self._loop.time()
        self._election.decide(
            None if self._is_stopping else fitness,
            self._peers(),
            is_alone=not readiness.is_whole,
            overlap_s=min(overlap_s(self._publisher.instance_count), self._withdraw_at - now),
            now=now,
        )

    def _register(self) -> str:
        """Update or delete this agent's instance of `kubernetes-sync`. Return any error."""
        cluster, outage = self._settings.cluster, self._outage()
        record = candidate_record(
            cluster,
            self._election.term,
            is_active=self._publisher.is_publishing,
            cluster_uid=self._cluster.uid,
        )
        if self._is_stopping or not self._is_allowed:
            delete_instance(self._catalog, record.id)
            return ""
        status = HealthStatus.WARNING if outage else HealthStatus.PASSING
        output = outage or f"Watching cluster {cluster}"
        try:
            put_instance(self._catalog, with_check(record, "Kubernetes API", status, output))
        except CatalogFullError as error:
            return str(error)
        return ""

    def _peers(self) -> list[Candidate]:
        """Return the other agents that can publish the same cluster."""
        others = other_candidates(self._catalog.view, self._settings.cluster)
        return [one for one in others if one.may_watch(self._cluster.uid)]

    def _check_name(self) -> None:
        """Report the live agents that use this cluster's name for a different cluster."""
        name = self._settings.cluster
        nodes = ", ".join(
            one.node
            for one in other_candidates(self._catalog.view, name)
            if one.fitness is not Fitness.FAILED and not one.may_watch(self._cluster.uid)
        )
        conflict = nodes and (
            f'a different Kubernetes cluster is also published as "{name}", by {nodes}. '
            "Give each cluster a name of its own"
        )
        if conflict and conflict != self._name_conflict:
            logger.warning("kubernetes.cluster: %s", conflict)
        self._name_conflict = conflict

    def _awaits_successor(self) -> bool:
        return self._publisher.is_publishing and any(
            one.fitness is not Fitness.FAILED for one in self._peers()
        )

    def _outage(self) -> str:
        """Return why the cluster is not being watched, or "" if it is."""
        resources: dict[str, list[str]] = {}
        for watcher in self._watchers:
            if watcher.failure:
                resources.setdefault(watcher.failure, []).append(watcher.resource.name)
        return "; ".join(
            f"cannot watch {', '.join(names)}: {reason}" for reason, names in resources.items()
        )

    def _stale_at(self) -> float:
        """Return when the current outage exceeds `kubernetes.max_stale`, or infinity."""
        lost = (one.lost_at for one in self._watchers if one.failure and one.lost_at is not None)
        return min(lost, default=inf) + (self._settings.max_stale_s or inf)
