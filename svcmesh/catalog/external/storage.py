"""Connects an agent's external records to its data directory.

This module restores the saved records, and tracks whether the agent's own writes have reached a
peer. `recovery.py` reads the files, and `journal_writer.py` writes the journal.

The journal names the cluster that its records belong to. They are *unverified* until the agent has
seen a live server with a cluster ID, and are set aside if that cluster is unrelated. Until then
they are served, and also shared unless the pool has servers without an ID, which may be about to
form a new cluster.
"""

import asyncio
import logging
from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from svcmesh.catalog.external.journal_writer import ExternalFile
from svcmesh.catalog.external.recovery import Recovery, salvage
from svcmesh.catalog.external.set_aside import SetAsideJournals
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.replica.changes import CatalogEffect
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.catalog.replica.external.journal_format import Replay, Transaction
from svcmesh.catalog.replica.replica import Replica
from svcmesh.errors import StorageError
from svcmesh.lib.lineage import are_unrelated
from svcmesh.lib.loop.gc_tuning import GcDisabled, freezing_new_objects
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.lib.loop.threads import ThreadLimitError, in_thread
from svcmesh.lib.loop.time_slicing import run_sliced

logger = logging.getLogger("agent.catalog")

INLINE_ROWS_MAX: Final = 2000
"""More saved records are restored in the background, while a server answers DNS queries."""
SHARED_CHECK_S: Final = 1.0
"""The minimum interval between checks whether a peer has this agent's writes."""


class ExternalStorage:
    """The saved external records of one agent, from its creation until `close`."""

    def __init__(
        self,
        node: LocalNode,
        replica: Replica,
        *,
        apply: Callable[[Sequence[CatalogEffect]], None],
        wall_ms: Callable[[], int],
        tombstone_s: float,
    ) -> None:
        """Read the journal, and start to restore it. `apply` handles the replica's effects.

        Raises:
            StorageError: The journal cannot be read.
        """
        assert node.directory is not None
        self._replica, self._apply, self._wall_ms = replica, apply, wall_ms
        self._tombstone_ms, datacenter = int(1000 * tombstone_s), node.datacenter.lower()
        self._now, self._tasks = asyncio.get_running_loop().time, BackgroundTasks()
        self._written_at = self._checked_at = self._now()
        self._recovery = Recovery(
            node.directory, node_id=node.id, datacenter=datacenter, is_server=node.is_server
        )
        self.losses = self._recovery.losses
        # An agent without a cluster, or its only server, has no better copy to wait for.
        has_others = node.servers if node.is_server else node.known or node.expects_peers
        expired_ms = wall_ms() - self._tombstone_ms if has_others else 0
        with GcDisabled():
            self._journal, replay = self._recovery.open(
                epoch=node.epoch, expired_ms=expired_ms, is_expected=node.has_run_before
            )
        self.file = ExternalFile(
            self._journal, replay, replica.external, datacenter=datacenter, is_server=node.is_server
        )
        self.set_aside = SetAsideJournals(node.directory, epoch=node.epoch)
        journals = [replay.content, *(held.content for held in self._recovery.held.values())]
        for content in journals:
            if node.selected_cluster and not content.cluster_ids:
                content.cluster_ids = (node.selected_cluster,)
        self.file.cluster_ids = next(filter(None, (one.cluster_ids for one in journals)), ())
        self.is_verified = not (self.file.cluster_ids and any(one.rows for one in journals))
        self.is_restoring = True
        """While this is true, the replica must not exchange records with peers."""
        self._steps = self._restore(replay.content)
        if replica.is_ready or len(replay.content.rows) <= INLINE_ROWS_MAX:
            self.finish_restoring()
        else:
            self._tasks.spawn(run_sliced(self._steps))

    async def close(self) -> None:
        await self._tasks.cancel_all()
        await self.file.close()
        if not self.file.has_unsaved:
            with suppress(ThreadLimitError):  # The next start is then like one after a crash.
                await in_thread(partial(self._recovery.record_clean_stop, self._journal))

    def finish_restoring(self) -> None:
        """Restore the remaining records without yielding to the event loop."""
        if self.is_restoring:
            with freezing_new_objects():
                for _ in self._steps:
                    pass

    def _restore(self, saved: Transaction) -> Generator[None]:
        if saved.rows:
            logger.info("external records on disk: %d", len(saved.rows))
        for origin, entries in saved.take_entries():
            with GcDisabled():
                self._apply(self._replica.restore_external(origin, entries, now=self._now()))
            yield
        self._replica.external.restore_versions(saved.versions.values())
        self.is_restoring = False
        self._apply(())

    def note_cluster(self, cluster_ids: tuple[str, ...], *, has_servers: bool) -> bool:
        """Handle the live servers' cluster IDs. Return True if the records were set aside."""
        is_foreign = False
        if cluster_ids and not self.is_verified:
            self._set_held_aside(cluster_ids)
            self.is_verified, is_foreign = True, are_unrelated(cluster_ids, self.file.cluster_ids)
        self._replica.withhold_external(has_servers and not self.is_verified)
        if is_foreign:
            self._set_records_aside(found=cluster_ids[0])
        if cluster_ids and cluster_ids != self.file.cluster_ids:
            self.file.cluster_ids = cluster_ids
            self.file.note_change()
        return is_foreign

    def _set_held_aside(self, cluster_ids: tuple[str, ...]) -> None:
        for path, held in [*self._recovery.held.items()]:
            if are_unrelated(cluster_ids, saved_in := held.content.cluster_ids):
                del self._recovery.held[path]
                self.set_aside.add_held(path, saved_in=saved_in[0], found=cluster_ids[0])

    def _set_records_aside(self, *, found: str) -> None:
        self.finish_restoring()
        # First, so that no reader takes the empty catalog for a complete one.
        self._apply(self._replica.start_over(now=self._now()))
        if self._replica.external.key_count:
            saved_in = self.file.cluster_ids[0]
            self.file.set_aside(self.set_aside.add_current(saved_in=saved_in, found=found))
            self._apply(self._replica.discard_external())

    def recover(self) -> None:
        """Publish what only a held journal has. Call this when the catalog is complete."""
        held, self._recovery.held = self._recovery.held, {}
        for path, replay in held.items():
            self.note_write()
            try:
                self._add_held(replay)
            except CatalogFullError as error:
                self.losses.append(f"cannot recover all of {path.name}: {error}")
            else:
                logger.info("data_dir: recovered %s", path.name)
                self._tasks.spawn(self._delete_when_saved(path))

    def _add_held(self, held: Replay) -> None:
        replica, expired_ms = self._replica, self._wall_ms() - self._tombstone_ms
        unsafe = self._recovery.unsafe_keys(held, replica.external, expired_ms=expired_ms)
        if held.is_damaged:
            for write in salvage(held.content, replica.external, ignored=unsafe):
                self._apply(replica.write_external_at(*write, now=self._now()))
        else:
            self._apply(replica.merge_external(held.content, ignored=unsafe, now=self._now()))

    async def _delete_when_saved(self, path: Path) -> None:
        # If the disk fails, the next run recovers the file again.
        with suppress(StorageError, OSError):
            await self.file.saved()
            await in_thread(path.unlink)

    def note_write(self) -> None:
        """Record that this agent has made a write, which no peer may have yet."""
        self._written_at = self._now()
        self.file.unshared_ms = self.file.unshared_ms or self._wall_ms()

    def note_confirmed(self, *, is_latest: bool) -> None:
        """Record that a server has a write. Unless `is_latest`, others have just followed it."""
        self.file.unshared_ms = 0 if is_latest else self._wall_ms()

    def check_peers(self) -> None:
        """Record this agent's writes as shared if a peer has had the same catalog since."""
        if self._now() < max(self._written_at, self._checked_at) + SHARED_CHECK_S:
            return
        self._checked_at = self._now()
        if self._replica.matched_at > self._written_at:
            self.file.unshared_ms = 0
        if self.file.has_unsaved:
            self.file.note_change()
