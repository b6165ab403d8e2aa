"""Assigns the `CreateIndex` of each local service instance, and saves it.

A new instance gets a number above all that its agent knows. That is too low if the agent lacks
another instance, so it is raised at most once by each of these:

- the leader, while the registration waits for its confirmation (`LocalState.confirm`);
- the agent's next sync, if the instance was numbered outside a cluster.

A number from outside a cluster is published as provisional. Other agents then report the instance
as the youngest, and ignore it when they number their own.
"""

import asyncio
from collections.abc import Container, Iterable, Mapping

from msgspec.structs import replace

from svcmesh.catalog.records import CREATE_INDEX_MAX, ServiceRecord
from svcmesh.catalog.view.rows import UNNUMBERED
from svcmesh.catalog.view.view import CatalogView
from svcmesh.lib.disk.data_dir import FileChanges
from svcmesh.lib.disk.group_commit import GroupCommitter
from svcmesh.services.persistence import Creation, creation_plan, load_creations


class CreateIndexes:
    def __init__(self, committer: GroupCommitter, view: CatalogView) -> None:
        self._committer, self._view = committer, view
        self.is_in_cluster = False
        """Whether the agent has synced with peers that it still reaches, or is the leader."""
        self._creations: dict[str, Creation] = {}
        self.unseen: set[str] = set()
        """The IDs of the instances that were numbered outside a cluster."""
        self._last = UNNUMBERED

    def load(self, services: Container[str]) -> None:
        """Load the saved numbers of the service IDs in `services`, and delete the others."""
        self.adopt(load_creations(self._committer.data_dir))
        for service_id in [one for one in self._creations if one not in services]:
            self.drop(service_id)

    def propose(self, service_ids: Iterable[str]) -> list[Creation]:
        """Number those instances that are new. Save the result, then pass it to `adopt`."""
        new = []
        for service_id in service_ids:
            if service_id not in self._creations:
                self._last = min(max(self._last, self._view.last_created) + 1, CREATE_INDEX_MAX)
                new.append(Creation(service_id, self._last, is_unseen=not self.is_in_cluster))
        return new

    def adopt(self, creations: Iterable[Creation]) -> None:
        for creation in creations:
            self._creations[creation.service_id] = creation
            self._last = max(self._last, creation.create_index)
            (self.unseen.add if creation.is_unseen else self.unseen.discard)(creation.service_id)

    def number(self, service_id: str) -> int:
        """Return an instance's number. A new one is saved in the background."""
        if new := self.propose([service_id]):
            self._save(new)
        return self._creations[service_id].create_index

    def numbered(self, record: ServiceRecord) -> ServiceRecord:
        """Return an instance's record with its number, for publishing."""
        number = self.number(record.id)
        if record.id in self.unseen:
            return replace(record, provisional_index=number)
        return replace(record, create_index=number)

    def settle(
        self, service_ids: Iterable[str], raised: Mapping[str, int]
    ) -> asyncio.Future[None] | None:
        """Make these instances' numbers final. Return the write to disk, if one is needed."""
        changed = []
        for old in filter(None, map(self._creations.get, service_ids)):
            number = max(old.create_index, raised.get(old.service_id, 0))
            if (new := replace(old, create_index=number, is_unseen=False)) != old:
                changed.append(new)
        return self._save(changed) if changed else None

    def drop(self, service_id: str) -> None:
        self.unseen.discard(service_id)
        if self._creations.pop(service_id, None):
            self._committer.save(creation_plan(service_id, None))

    def _save(self, creations: list[Creation]) -> asyncio.Future[None]:
        self.adopt(creations)
        plan = FileChanges()
        for creation in creations:
            plan |= creation_plan(creation.service_id, creation)
        return self._committer.save(plan)
