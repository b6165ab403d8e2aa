"""External records: nodes without an agent, written by any agent and replicated among all.

Each writer's entries are a log of their own; who wins a key is `external_space.py`'s business. A
delete may belong to another writer than the record it removes, so who has missed forgotten deletes
of one writer fetches the whole space of a peer and merges it as an OR-set without tombstones
(Bieniusa et al., 2012): an entry that one side lacks survives if that side has not seen it, being
beyond its version of the entry's log; otherwise it has been deleted there.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain

from msgspec import Struct, field
from msgspec.structs import replace

from svcmesh.catalog.records import KINDS, Body, NodeId
from svcmesh.catalog.replica.changes import (
    CatalogDropped,
    CatalogEffect,
    ExternalNode,
    RecordChanged,
)
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.catalog.replica.external_space import ExternalSpace
from svcmesh.catalog.replica.hlc import HybridClock
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import ExternalPage, Page, Summary, Want, WantExternal
from svcmesh.catalog.replica.paging import advance, loose_pages, next_page, size_bytes
from svcmesh.catalog.replica.persistence import (
    SavedVersion,
    Unsaved,
    pack_record,
    pack_version,
    record_name,
    version_name,
)

CONTENT = Origin(NodeId("*"), 0)
"""Stands for the content of the whole space among the summaries."""

FROM_ITS_START = WantExternal(None, 0)

WrittenRecord = tuple[RecordKey, bytes | None, Body | None]
"""Its key, and what an `Entry` has of it."""


class _Rebuild(Struct):
    """The space of one peer as it arrives."""

    peer: str
    deadline_at: float
    space: ExternalSpace = field(default_factory=ExternalSpace)


class ExternalStore:
    """The external space here.

    `touch(origin, value)` is told by `settle` of every log whose version changed, with its digest
    value: once for many writes, as nobody compares between them.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        *,
        emit: Callable[[CatalogEffect], None],
        touch: Callable[[Origin, int], None],
    ) -> None:
        self._config, self._emit, self._touch = config, emit, touch
        self._space = ExternalSpace()
        self._clock = HybridClock()
        self._rebuild: _Rebuild | None = None
        self._unsaved: Unsaved | None = None
        """What is to be saved; None: nothing is kept beyond memory."""

    @property
    def content_hash(self) -> int:
        """Equal for all who have the same live records."""
        return self._space.content_hash

    def settle(self) -> None:
        """Take in the versions of all logs as they are now; comparisons begin with it."""
        unsettled, self._space.unsettled = self._space.unsettled, {}
        for origin in unsettled:
            self._touch(origin, self._space.settle(self._space.logs[origin]))

    def log(self, origin: Origin) -> Log | None:
        """One writer's log."""
        return self._space.logs.get(origin)

    def winner(self, key: RecordKey) -> Entry | None:
        """The entry that holds a key, a tombstone included."""
        found = self._space.winner(key)
        return None if found is None else found[0]

    def live(self) -> Iterator[tuple[RecordKey, Body]]:
        """Yield the records as they are now, whatever changes meanwhile; no deletes."""
        return self._space.live()

    def read_clock(self, *, wall_ms: int) -> int:
        """A reading above every earlier one and every one witnessed."""
        return self._clock.tick(wall_ms=wall_ms)

    def write(
        self, origin: Origin, records: Sequence[WrittenRecord], *, now: float, wall_ms: int
    ) -> None:
        """Take in writes of our own, numbered next in its log.

        Raises:
            CatalogFullError: That is too many records, or one writer; nothing has changed.
        """
        space, records_max = self._space, self._config.external_records_max
        news = sum(key not in space for key, _, _ in records)
        if news and len(space) + news > records_max:
            raise CatalogFullError(records_max)
        if self._has_too_many_writers(origin):
            raise CatalogFullError(self._config.external_origins_max)
        log = space.log(origin)
        entries = [
            Entry(key, seq, raw, body, self._clock.tick(wall_ms=wall_ms), received_at=now)
            for seq, (key, raw, body) in enumerate(records, log.through + 1)
        ]
        if not self._extend(log, entries):
            for entry in entries:
                self._put(log, entry)
        log.advance(log.through, log.through + len(entries))
        self._note_version(log)

    def forget_deletes(self, *, before: float) -> None:
        """Drop tombstones received before an instant, and those beyond the bound."""
        keep_max = self._config.tombstones_max
        forgotten = self._space.forget_deletes(before=before, keep_max=keep_max)
        if self._unsaved is not None:
            for origin, key in forgotten:
                self._unsaved.origins[origin] = None
                # A delete that is not on disk yet: what is there may be the record itself.
                if key not in self._unsaved.keys:
                    self._unsaved.forgotten[key] = None

    # -- saving -----------------------------------------------------------------------------

    def restore(
        self,
        records: Iterable[tuple[Origin, Entry]],
        versions: Iterable[SavedVersion],
        *,
        now: float,
    ) -> None:
        """Take in what was saved in an earlier run, and keep track of what is to be saved.

        Call it first of all. Records beyond what their version covers count as past a gap.
        """
        self._unsaved = Unsaved.nothing()
        space = self._space
        for origin, entry in records:
            if self._is_full(entry.key) or self._has_too_many_writers(origin):
                self._emit(CatalogDropped("catalog-too-many-external-records", entry.key.node))
                continue
            kept = entry.received(now)
            self._clock.witness(kept.clock)
            old = space.put(space.log(origin), kept)
            if old is not kept:
                self._report(kept, old)
        for version in versions:
            log = space.log(version.origin)
            log.floor = version.floor
            log.advance(0, version.through)
        space.unsettled |= dict.fromkeys(space.logs)

    @property
    def has_unsaved(self) -> bool:
        """Whether something is to be saved."""
        return bool(self._unsaved)

    def take_unsaved(self, values_max: int) -> dict[str, bytes | None]:
        """Hand out what has changed, at most so many values, in the order that `persistence.py` asks."""
        changes: dict[str, bytes | None] = {}
        unsaved, space = self._unsaved, self._space
        if unsaved is None:
            return changes
        while unsaved.keys and len(changes) < values_max:
            key = next(iter(unsaved.keys))
            del unsaved.keys[key]
            won = space.winner(key)
            changes[record_name(key)] = None if won is None else pack_record(*won)
        if unsaved.keys:
            return changes
        while unsaved.origins and len(changes) < values_max:
            origin = next(iter(unsaved.origins))
            del unsaved.origins[origin]
            changes[version_name(origin)] = pack_version(space.logs[origin])
        while not unsaved.origins and unsaved.forgotten and len(changes) < values_max:
            key = next(iter(unsaved.forgotten))
            del unsaved.forgotten[key]
            if key not in space:
                changes[record_name(key)] = None
        return changes

    # -- repair -----------------------------------------------------------------------------

    def summary(self, origin: Origin) -> Summary | None:
        """What we have of a writer, or of the whole space's content (`CONTENT`)."""
        space = self._space
        if origin == CONTENT:
            self.settle()
            return Summary(True, CONTENT, space.version_hash, 0, space.content_hash, 0)
        log = space.logs.get(origin)
        if log is None:
            return None
        # Content is compared for the whole space: a log's depends on what other writers won.
        return Summary(True, origin, log.through, log.floor, 0, log.loose_hash)

    def want(self, summary: Summary, *, loose_after: int) -> Want | None:
        """What to ask somebody for who has this of a writer; None when we lack nothing.

        `loose_after`: up to where that one's loose entries have been asked for already.
        """
        if summary.origin == CONTENT:
            return None
        log = self._space.logs.get(summary.origin)
        through, loose = (0, 0) if log is None else (log.through, log.loose_hash)
        if summary.floor > through or summary.through < through:
            return None
        if summary.through > through:
            return Want(True, summary.origin, through, None)
        if summary.loose and summary.loose != loose:
            return Want(True, summary.origin, max(through, loose_after), None)
        return None

    def needs_rebuild(self, summary: Summary) -> bool:
        """Whether somebody who has this can only help with the whole space."""
        if summary.origin != CONTENT:
            # They have forgotten deletes of this writer that we never saw.
            log = self._space.logs.get(summary.origin)
            return summary.floor > (0 if log is None else log.through)
        self.settle()
        # Equal versions everywhere and unequal content: all go for the same one.
        ours = self._space
        return summary.through == ours.version_hash and summary.hash > ours.content_hash

    def pages(self, want: Want, budget_bytes: int) -> list[Page]:
        """Serve a want, or a part of it; nothing when deltas from there are not to be had here."""
        log = self._space.logs.get(want.origin)
        if log is None or want.after < log.floor:
            return []
        if want.after >= log.through:
            return loose_pages(log, want.after, budget_bytes, is_external=True)
        return [next_page(log, want.after, budget_bytes, is_external=True)]

    def apply(self, page: Page, *, now: float) -> bool:
        """Take in a page; whether it brought anything new."""
        if page.origin == CONTENT:
            self._emit(CatalogDropped("catalog-malformed", "a page of no writer"))
            return False
        if self._has_too_many_writers(page.origin):
            self._emit(CatalogDropped("catalog-too-many-external-writers", page.origin.node_id))
            return False
        log = self._space.log(page.origin)
        through, news = log.through, False
        self._clock.witness(max((entry.clock for entry in page.entries), default=0))
        # Of others we have it, or know that it is gone: the delete may be forgotten already.
        entries = [entry.received(now) for entry in page.entries if entry.seq > through]
        may_fill_up = len(self._space) + len(entries) > self._config.external_records_max
        if not may_fill_up and self._extend(log, entries):
            news, entries = True, []
        for entry in entries:
            if may_fill_up and self._is_full(entry.key):
                self._emit(CatalogDropped("catalog-too-many-external-records", entry.key.node))
                self._note_version(log)
                return news
            news = self._put(log, entry) or news
        advance(log, page)
        self._note_version(log)
        return news or log.through > through

    def _is_full(self, key: RecordKey) -> bool:
        space = self._space
        return len(space) >= self._config.external_records_max and key not in space

    def _has_too_many_writers(self, origin: Origin) -> bool:
        logs = self._space.logs
        return len(logs) >= self._config.external_origins_max and origin not in logs

    # -- rebuilding -------------------------------------------------------------------------

    def start_rebuild(self, peer: str, *, now: float) -> WantExternal | None:
        """Begin to fetch the whole space from a peer; None while another fetch is under way."""
        if self._rebuild is not None and now < self._rebuild.deadline_at:
            return None
        self._rebuild = _Rebuild(peer, now + self._config.reply_timeout_s)
        return FROM_ITS_START

    def external_page(self, want: WantExternal, budget_bytes: int) -> ExternalPage:
        """Serve a part of the whole space."""
        pages: list[Page] = []
        for origin in self._space.origins_from(want.cursor):
            if pages and budget_bytes <= 0:
                return ExternalPage(tuple(pages), origin, 0)
            log = self._space.logs[origin]
            after = want.after if origin == want.cursor else 0
            page = next_page(log, after, budget_bytes, is_external=True)
            pages.append(page)
            if page.through < log.through:
                return ExternalPage(tuple(pages), origin, page.through)
            budget_bytes -= size_bytes(page)
        return ExternalPage(tuple(pages), None, 0)

    def apply_external_page(
        self, peer: str, answer: ExternalPage, *, now: float
    ) -> WantExternal | None:
        """Take in a part of a rebuild; what to ask for next, None when it is over."""
        rebuild = self._rebuild
        if rebuild is None or rebuild.peer != peer:
            return None
        rebuild.deadline_at = now + self._config.reply_timeout_s
        space = rebuild.space
        for page in answer.pages:
            if page.origin == CONTENT:
                continue
            log = space.log(page.origin, floor=page.floor)
            if page.after and page.floor != log.floor:
                # Deletes were forgotten while it arrived, perhaps of records that are here.
                rebuild.space = ExternalSpace()
                return FROM_ITS_START
            for entry in page.entries:
                self._clock.witness(entry.clock)
                space.put(log, entry.received(now))
            log.advance(page.after, page.through)
        is_too_large = (
            len(space) > self._config.external_records_max
            or len(space.logs) > self._config.external_origins_max
        )
        if is_too_large:
            self._emit(CatalogDropped("catalog-too-many-external-records", peer))
            self._rebuild = None
            return None
        if answer.next_cursor is not None:
            return WantExternal(answer.next_cursor, answer.next_after)
        self._rebuild = None
        self._take_over(space)
        return None

    def _take_over(self, theirs: ExternalSpace) -> None:
        ours = self._space
        if theirs.version != ours.version:
            # At the same version theirs is taken as it is: the two differ without a reason.
            for origin, log in ours.logs.items():
                for entry in list(theirs.log(origin).entries()):
                    if entry.seq <= log.through and not log.has(entry.seq):
                        theirs.remove(entry.key)
        for origin, log in ours.logs.items():
            seen = theirs.log(origin, floor=log.floor)
            covered = seen.through
            seen.floor = max(seen.floor, log.floor)
            for entry in list(log.entries()):
                if entry.seq > covered:
                    # Each space counts its own: an entry here may lose its key there.
                    theirs.put(seen, replace(entry))
            seen.advance(covered, log.through)
        self._space = theirs
        self._note_all(ours, theirs)
        for entry in ours.winners():
            if entry.key not in theirs:
                self._report(replace(entry, raw=None, body=None), entry)
        for entry in theirs.winners():
            former = ours.winner(entry.key)
            self._report(entry, None if former is None else former[0])
        for log in theirs.logs.values():
            self._note_version(log)

    def _note_all(self, before: ExternalSpace, after: ExternalSpace) -> None:
        """Have saved what is different after a rebuild."""
        if self._unsaved is None:
            return
        self._unsaved.origins |= dict.fromkeys(after.logs)
        for entry in chain(before.winners(), after.winners()):
            if _version_of(before, entry.key) != _version_of(after, entry.key):
                self._unsaved.keys[entry.key] = None

    def _note_version(self, log: Log) -> None:
        if self._unsaved is not None:
            self._unsaved.origins[log.origin] = None
        self._space.unsettled[log.origin] = None

    def _extend(self, log: Log, entries: Sequence[Entry]) -> bool:
        """Take in many entries at once; False, and nothing has changed: each is to be `_put`."""
        if not self._space.extend(log, entries):
            return False
        if self._unsaved is not None:
            self._unsaved.keys |= dict.fromkeys([entry.key for entry in entries])
        for entry in entries:
            if entry.body is not None:
                self._emit(_news_of(entry))
        return True

    def _put(self, log: Log, entry: Entry) -> bool:
        old = self._space.put(log, entry)
        if old is entry:
            return False
        if self._unsaved is not None:
            self._unsaved.keys[entry.key] = None
        self._report(entry, old)
        return True

    def _report(self, new: Entry, old: Entry | None) -> None:
        before = None if old is None else old.body
        if before != new.body:
            self._emit(_news_of(new, before))


def _news_of(entry: Entry, before: Body | None = None) -> RecordChanged:
    node, kind, id_ = entry.key
    return RecordChanged(_owner(node), KINDS[kind], id_, before, entry.body)


@lru_cache(maxsize=64)
def _owner(node: str) -> ExternalNode:
    """The same for the many records of one node that come together."""
    return ExternalNode(node)


def _version_of(space: ExternalSpace, key: RecordKey) -> tuple[Origin, int] | None:
    won = space.winner(key)
    return None if won is None else (won[1], won[0].seq)
