"""Sharing of stored catalog records between simulated replicas, to save memory and time.

Thousands of replicas apply the same pages of records in a few different orders. The first replica
to apply a page to a node's records (a `Log`) does the real work, and the others reuse the result.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.changes import CatalogEffect
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Page
from svcmesh.catalog.replica.node_records import NodeLogs, NodeRecordStore
from svcmesh.lib.loop.bounded_dict import BoundedDict

STEPS_MAX: Final = 8192
"""Maximum number of cached steps. The oldest are evicted first."""


class PageStep(NamedTuple):
    """The cached result of applying a page of catalog records to one node's stored records.

    It references both inputs, so that their `id` values stay valid as cache keys.
    """

    before: Log
    page: Page
    after: Log
    effects: tuple[CatalogEffect, ...]
    has_new_data: bool


Steps = BoundedDict[tuple[int, int], PageStep]
"""Cached steps keyed by the `id` of the log and the page. All new, empty logs use 0."""


class SharedStore(NodeRecordStore):
    """A node record store that shares each node's records with other simulated replicas.

    Invariant: a shared `Log` is never modified, except that expired tombstones are purged for all
    replicas at once.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        *,
        emit: Callable[[CatalogEffect], None],
        touch: Callable[[NodeId], None],
        is_bound: Callable[[NodeId], bool],
        steps: Steps,
    ) -> None:
        super().__init__(config, emit=emit, touch=touch, is_bound=is_bound)
        self._steps = steps

    def apply(self, page: Page, *, now: float) -> bool:
        """Apply a page of catalog records. Return True if it contained new data."""
        space = self._spaces.get(page.origin.node_id)
        if page.is_full and space is not None:
            space.current = space.current.copy()
        return super().apply(page, now=now)

    def _fill(self, space: NodeLogs, log: Log, page: Page, *, now: float) -> bool:
        if page.is_full or log is not space.current:
            return super()._fill(space, log, page, now=now)
        key = (0 if log.is_new else id(log), id(page))
        step = self._steps.get(key)
        if step is None:
            step = self._steps[key] = self._take_step(space, log, page, now=now)
        space.current = step.after
        for effect in step.effects:
            self._emit(effect)
        return step.has_new_data

    def _take_step(self, space: NodeLogs, log: Log, page: Page, *, now: float) -> PageStep:
        effects: list[CatalogEffect] = []
        emit, self._emit = self._emit, effects.append
        space.current = log.copy()
        has_new_data = super()._fill(space, space.current, page, now=now)
        self._emit = emit
        return PageStep(log, page, space.current, tuple(effects), has_new_data)
