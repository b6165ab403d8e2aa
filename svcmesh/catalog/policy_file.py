"""A client agent's journal of routing policies, which replicate from there after a restart.

A policy is saved with its writer and timestamp, and so is a deletion. Loading them is not a write.

Deletions are forgotten after `tombstone_s`. By then, the versions of the writers show which
policies were deleted, but only for the writes that other agents have seen. A write that reached no
other agent in that time could undo a later deletion, so it is dropped when the journal is loaded.
"""

import logging
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from svcmesh.catalog.external_file import ExternalFile
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.hlc import COUNTER_BITS
from svcmesh.catalog.replica.persistence import SavedVersion, record_name, version_name
from svcmesh.catalog.replica.policies import IMPORTED_CLOCK
from svcmesh.catalog.replica.replica import Replica

logger = logging.getLogger("agent.catalog")

_SHARED: Final = "shared"
"""The journal value with the timestamp up to which this agent's writes have reached a peer."""


class PolicyFile:
    """Loads the journal, and records which of this agent's writes have reached another agent."""

    def __init__(self, directory: Path, datacenter: str, replica: Replica) -> None:
        # A host that is moved to another datacenter must not bring its policies along.
        self._path = directory / f"routing-{datacenter.lower()}.journal"
        self.journal = ExternalFile(self._path, replica, contents="routing policies")
        self._replica = replica
        self._shared_clock = self._written_clock = 0
        self._written_at = 0.0

    def load(
        self, *, expired_ms: int, now: float
    ) -> tuple[list[tuple[Origin, Entry]], list[SavedVersion]]:
        """Return the records and versions as `ExternalFile.load` does, without the expired writes.

        A write of this agent has expired if it was made before the wall-clock time `expired_ms` and
        never reached a peer.
        """
        if not self._path.exists():
            # The first policy creates the file, so that a full disk does not prevent the start.
            return [], []
        records, versions = self.journal.load()
        shared = self.journal.value(_SHARED) or b""
        self._shared_clock = int(shared) if shared.isdigit() else 0
        own_id = self._replica.written_policies[0].node_id
        floors = {version.origin: version.floor for version in versions}
        kept: list[tuple[Origin, Entry]] = []
        expired: list[tuple[Origin, Entry]] = []
        for origin, entry in records:
            is_unshared = origin.node_id == own_id and entry.clock > self._shared_clock
            is_old = IMPORTED_CLOCK < entry.clock < expired_ms << COUNTER_BITS
            # Dropping a write lowers its log's version, which must still cover purged deletions.
            is_droppable = entry.raw is not None and entry.seq > floors.get(origin, 0)
            if is_unshared and is_old and is_droppable:
                expired.append((origin, entry))
                continue
            kept.append((origin, entry))
            if is_unshared:
                self.note_write(entry.clock, now=now)
        return kept, self._drop(expired, versions)

    def _drop(
        self, expired: list[tuple[Origin, Entry]], versions: list[SavedVersion]
    ) -> list[SavedVersion]:
        """Remove records from the journal, and return versions that do not cover them.

        A peer may have such a record after all. A version that covers it would delete it there.
        """
        by_origin = {version.origin: version for version in versions}
        for origin, entry in expired:
            if (version := by_origin.get(origin)) is not None:
                version = replace(version, through=min(version.through, entry.seq - 1))
                by_origin[origin] = version
                self.journal.put(version_name(origin), version.pack())
        for _, entry in expired:
            logger.warning(
                "dropped a write of routing policy %s that reached no other agent in time, because "
                "the policy may have been deleted since: set it again if it is still needed",
                entry.key.id,
            )
            self.journal.put(record_name(entry.key), None)
        return [*by_origin.values()]

    def note_write(self, clock: int, *, now: float) -> None:
        """Record that this agent has written policies up to the timestamp `clock`."""
        self._written_clock, self._written_at = max(self._written_clock, clock), now

    def note_shared(self, clock: int) -> None:
        """Record that another agent has this agent's writes up to the timestamp `clock`."""
        if clock > self._shared_clock:
            self._shared_clock = clock
            self.journal.put(_SHARED, b"%d" % clock)

    def check_peers(self) -> None:
        """Record this agent's writes as shared if a peer has had the same catalog since."""
        if self._written_clock > self._shared_clock and any(
            peer is not None and peer.agrees and peer.compared_at > self._written_at
            for peer in self._replica.peers.values()
        ):
            self.note_shared(self._written_clock)
