"""The in-memory Raft log, including the membership and cluster metadata that it defines."""

from collections.abc import Iterable, Sequence

from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.raft.types import (
    CommitHint,
    EntryKind,
    LogEntry,
    LogIndex,
    Membership,
    ServerId,
    SnapshotMeta,
    Term,
)


class ConfigHistory[T]:
    """Successive values of a configuration stored in the log, such as the membership.

    The latest value is in effect, whether or not it is committed.
    """

    def __init__(self, index: LogIndex, value: T) -> None:
        """Start with `value`, taken from the snapshot at `index`."""
        self._history: list[tuple[LogIndex, T]] = [(index, value)]
        self.value = value
        """The latest value."""

    @property
    def index(self) -> LogIndex:
        """The log index at which the latest value took effect."""
        return self._history[-1][0]

    def at(self, index: LogIndex) -> T:
        """Return the value in effect at `index`, which must not precede the snapshot."""
        return next(value for since, value in reversed(self._history) if since <= index)

    def add(self, index: LogIndex, value: T) -> None:
        """Record that the log entry just appended at `index` sets the configuration to `value`."""
        self._history.append((index, value))
        self.value = value

    def truncate(self, first: LogIndex) -> None:
        """Discard the values of entries at or after index `first`."""
        while len(self._history) > 1 and self._history[-1][0] >= first:
            self._history.pop()
            self.value = self._history[-1][1]

    def compact(self, index: LogIndex) -> None:
        """Discard the history before a new snapshot at `index`."""
        covered = [change for change in self._history if change[0] <= index]
        self._history = [(index, covered[-1][1]), *self._history[len(covered) :]]


def entries_matching_snapshot(
    snapshot: SnapshotMeta, entries: Iterable[LogEntry]
) -> list[LogEntry]:
    """Return all stored `entries` if they are consistent with `snapshot`, otherwise none.

    A snapshot received from a leader may conflict with the local log or extend past its end.
    """
    stored = list(entries)
    if stored and stored[0].index <= snapshot.index:
        position = snapshot.index - stored[0].index
        if position >= len(stored) or stored[position].term != snapshot.term:
            return []
    return stored


class RaftLog:
    """The contiguous in-memory log entries from `first_index` to `last_index`.

    Invariant: `first_index - 1 <= commit <= last_index`, and committed entries are never replaced.
    """

    def __init__(self, snapshot: SnapshotMeta, entries: Iterable[LogEntry]) -> None:
        """Initialize the log from persisted state.

        Args:
            snapshot: Metadata of the latest snapshot, or index 0 with the bootstrap members.
            entries: The stored entries in order. They may overlap the snapshot.
        """
        self.snapshot = snapshot
        self.commit = snapshot.index
        self._base_index, self._base_term = snapshot.index, snapshot.term
        """Index and term of the entry just before `first_index`."""
        self._entries: list[LogEntry] = []
        self._reset_config(snapshot)
        stored = entries_matching_snapshot(snapshot, entries)
        if stored and stored[0].index <= snapshot.index:
            # These trailing entries are retained for lagging followers.
            self._base_index, self._base_term = LogIndex(stored[0].index - 1), Term(0)
        self.append(stored)

    @property
    def first_index(self) -> LogIndex:
        """The index of the first retained entry, or `last_index + 1` if there is none."""
        return LogIndex(self._base_index + 1)

    @property
    def last_index(self) -> LogIndex:
        return LogIndex(self._base_index + len(self._entries))

    @property
    def last_term(self) -> Term:
        return self._entries[-1].term if self._entries else self._base_term

    @property
    def members(self) -> Membership:
        """The latest membership, committed or not."""
        return self._members.value

    @property
    def members_index(self) -> LogIndex:
        """The log index at which the current membership took effect."""
        return self._members.index

    @property
    def cluster_meta(self) -> ClusterMeta:
        """The latest cluster metadata, committed or not."""
        return self._cluster_metas.value

    @property
    def cluster_meta_index(self) -> LogIndex:
        """The log index at which the current cluster metadata took effect."""
        return self._cluster_metas.index

    @property
    def is_blank(self) -> bool:
        """Whether the log has no entries and no membership, as before bootstrap or join."""
        return not self.last_index and not self.members.servers

    @property
    def starts_with_cluster_meta(self) -> bool:
        """Whether entry 1 is still retained and contains the cluster metadata."""
        return bool(
            self._entries
            and self._entries[0].index == 1
            and self._entries[0].kind == EntryKind.CLUSTER_META
        )

    @property
    def commit_hint(self) -> CommitHint:
        """Identifies the last committed entry."""
        meta = self.meta_at(self.commit)
        return CommitHint(meta.index, meta.term, meta.cluster_meta.cluster_id)

    def confirms(self, hint: CommitHint) -> bool:
        """Return True if the entry that `hint` identifies is in the log, after the snapshot."""
        return (
            hint.index > self.snapshot.index
            and self.term(hint.index) == hint.term
            and self._cluster_metas.at(hint.index).cluster_id == hint.cluster_id
        )

    def may_stand(self, server: ServerId) -> bool:
        """Return True if `server` is a voter, or its removal or demotion is not committed yet.

        In the second case, it may have the only log that can win an election (thesis, 4.2.2).
        """
        settled = max(self.commit, LogIndex(self.members_index - 1))
        return server in self.members.voters or server in self._members.at(settled).voters

    def meta_at(self, index: LogIndex) -> SnapshotMeta:
        """Return the metadata for a snapshot at `index`.

        `index` must be in the log and must not precede the latest snapshot.
        """
        term = self.term(index)
        assert term is not None
        return SnapshotMeta(index, term, self._members.at(index), self._cluster_metas.at(index))

    def term(self, index: LogIndex) -> Term | None:
        """Return the term of the entry at `index`, or None if it is past the end or unknown.

        Of the compacted entries, the term is known only for the snapshot's last entry and usually
        for the entry just before `first_index`.
        """
        if index == self.snapshot.index:
            return self.snapshot.term
        if index == self._base_index and self._base_term:
            return self._base_term
        position = index - self._base_index - 1
        return self._entries[position].term if 0 <= position < len(self._entries) else None

    def slice(self, first: LogIndex, *, bytes_max: int, entries_max: int) -> tuple[LogEntry, ...]:
        """Return entries from the retained index `first` onward, within the given limits.

        The first entry is returned even if it exceeds `bytes_max`.
        """
        position = first - self._base_index - 1
        found = self._entries[position : position + entries_max]
        size = 0
        for count, entry in enumerate(found):
            size += len(entry.data)
            if size > bytes_max and count:
                return tuple(found[:count])
        return tuple(found)

    def between(self, after: LogIndex, through: LogIndex) -> Sequence[LogEntry]:
        """Return the entries in the range (`after`, `through`], which must all be retained."""
        assert after >= self._base_index
        return self._entries[after - self._base_index : through - self._base_index]

    def accepts(self, last_index: LogIndex, last_term: Term) -> bool:
        """Return True if a candidate's log is at least as current as this one (thesis, 3.6.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def append(self, entries: Sequence[LogEntry]) -> None:
        """Append `entries`, first truncating any existing entries at or after their first index."""
        if not entries:
            return
        first = entries[0].index
        assert self._base_index < first <= self.last_index + 1, "index is compacted or leaves a gap"
        assert first > self.commit or not self._entries, "committed entries are never replaced"
        if first <= self.last_index:
            del self._entries[first - self._base_index - 1 :]
            self._members.truncate(first)
            self._cluster_metas.truncate(first)
        self._entries.extend(entries)
        for entry in entries:
            if entry.index <= self.snapshot.index:
                continue
            if entry.kind == EntryKind.MEMBERS:
                self._members.add(entry.index, Membership.decode_untrusted(entry.data))
            elif entry.kind == EntryKind.CLUSTER_META:
                self._cluster_metas.add(entry.index, ClusterMeta.decode_untrusted(entry.data))

    def conflict(self, entries: Sequence[LogEntry]) -> int:
        """Return the position in `entries` of the first one that the log lacks or contradicts.

        Return `len(entries)` if the log already has all of them, with the same terms.
        """
        for position, entry in enumerate(entries):
            if self.term(entry.index) != entry.term:
                return position
        return len(entries)

    def hint(self, prev_index: LogIndex, prev_term: Term) -> tuple[LogIndex, Term]:
        """Return the index and term that the leader should try next after a rejected append.

        This is the last entry at or before `prev_index` whose term is at most `prev_term`, so that
        whole conflicting terms are skipped in one round trip (thesis, 3.5).
        """
        index = min(prev_index, self.last_index)
        while index > self._base_index:
            term = self.term(index)
            if term is None or term <= prev_term:
                break
            index = LogIndex(index - 1)
        return index, self.term(index) or Term(0)

    def compact(self, snapshot: SnapshotMeta, *, trailing: int) -> None:
        """Record a local snapshot and drop the entries it covers, except the last `trailing`."""
        assert self.snapshot.index <= snapshot.index <= self.commit
        keep_from = max(self.first_index, LogIndex(snapshot.index - trailing + 1))
        base_term = self.term(LogIndex(keep_from - 1))
        self.snapshot = snapshot
        self._members.compact(snapshot.index)
        self._cluster_metas.compact(snapshot.index)
        if base_term is not None:
            del self._entries[: keep_from - self._base_index - 1]
            self._base_index, self._base_term = LogIndex(keep_from - 1), base_term

    def reset(self, snapshot: SnapshotMeta) -> None:
        """Replace the entire log with a snapshot received from the leader."""
        assert snapshot.index > self.commit
        self.snapshot, self.commit = snapshot, snapshot.index
        self._base_index, self._base_term = snapshot.index, snapshot.term
        self._entries = []
        self._reset_config(snapshot)

    def _reset_config(self, snapshot: SnapshotMeta) -> None:
        self._members = ConfigHistory(snapshot.index, snapshot.members)
        self._cluster_metas = ConfigHistory(snapshot.index, snapshot.cluster_meta)
