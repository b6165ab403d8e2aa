"""What happened in the cluster, as this agent saw it: who came and went, and whose health.

It is fed with what changes the catalog view, and costs nothing for a check that keeps its state.
Whoever explains a check asks for its history, whoever asks what has changed for the news: both are
the same entries. What changes again and again takes the place of a few. Keeping them on disk is
`svcmesh/diagnostics/history/`'s business. No I/O.
"""

from collections.abc import Iterable, Iterator
from enum import StrEnum
from itertools import islice, takewhile
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import (
    CheckRecord,
    HealthStatus,
    NodeId,
    NodeRecord,
    ServiceRecord,
    is_maintenance,
)
from svcmesh.catalog.replica.changes import (
    ExternalNode,
    NodeBound,
    NodeHealthChanged,
    NodeUnbound,
    Owner,
    OwnNode,
    RecordChanged,
    ViewChange,
)
from svcmesh.catalog.view.flapping import FlapDetector
from svcmesh.catalog.view.rows import SERF_CHECK_ID
from svcmesh.catalog.view.versions import version_of

CHANGES_MAX: Final = 20_000
"""Some megabytes."""
SPARE: Final = 1000
"""So many more are kept for a while: to take out one at a time costs too much."""

DETAILED: Final = 10
"""Of one check, node or instance so many changes are kept one by one, and of those before them one
for each hour: what comes and goes all day must not push out everything else."""
HOUR_S: Final = 3600

OUTPUT_LETTERS_MAX: Final = 200


class ChangeKind(StrEnum):
    """What has happened."""

    NODE_JOINED = "node joined"
    NODE_LEFT = "node left"
    NODE_FAILED = "node failed"
    NODE_RETURNED = "node returned"
    REGISTERED = "registered"
    DEREGISTERED = "deregistered"
    REDEFINED = "redefined"
    """A service has another address, port, tags or metadata."""
    HEALTH = "health"
    """A check has another status."""
    AWAY = "agent away"
    """This agent did not run, and saw nothing."""
    TALLY = "tally"
    """How many instances a service has of each version, or that a node is there (`diagnostics/history/inventory.py` of
    `svcmesh/diagnostics/history/`). It is for who compares, and no news."""


class Change(Struct, frozen=True, array_like=True, gc=False):
    """One thing that happened, or several of the same; fields that say nothing of it are empty.

    It is kept on disk as it is: new fields come last, and have a default.
    """

    at_utc: float
    """Unix time, by this agent's clock; of several the last one's."""
    what: ChangeKind
    node: str
    node_id: str = ""
    """Of an agent's node."""
    service: str = ""
    service_id: str = ""
    check_id: str = ""
    check: str = ""
    """The check's name."""
    old: str = ""
    """The status that a check had, or the version of a service. Empty: there was none."""
    new: str = ""
    text: str = ""
    """The check's output, or which fields of a service are new."""
    is_news: bool = True
    """Whether it is told to who asks what has changed, as opposed to why something is as it is."""
    was_there: bool = False
    """Whether it was so before we looked: `at_utc` only says when we learnt."""
    count: int = 1
    """How many changes these are."""
    began_utc: float = 0.0
    """The first one's, if there are several; since when an agent was away."""
    out_s: float = 0.0
    """How long a check was critical between them."""

    @property
    def first_utc(self) -> float:
        """When the first of them happened."""
        return self.began_utc or self.at_utc


Subject = tuple[str, str, str]
"""Whose changes are of the same: the node's id or name, a letter for what it is, and its id."""


class ChangeLog:
    """The last changes, the oldest first. Invariant: at most `CHANGES_MAX` and `SPARE`."""

    def __init__(self, *, started_utc: float) -> None:
        self.started_utc = started_utc
        """Of this run."""
        self._changes: dict[int, Change] = {}
        self.last_number = 0
        """Of the last that was added; 0: there was none."""
        self._forgotten_utc = 0.0
        """When the last one happened that had no room."""
        self._by_subject: dict[Subject, list[int]] = {}
        self._busy: set[Subject] = set()
        """Those with so many that `settle` has something to do."""
        self.unsteady = FlapDetector()
        """Which checks come and go."""
        self._names: dict[NodeId, str] = {}
        """Of the agents' nodes: one that has left is known by its id alone."""
        self._unrun: dict[Subject, str] = {}
        """Checks that are critical because they have not run yet, and how they were before, if
        anybody knows: until they have run that is no news."""
        self.began_utc = started_utc
        """Of the first run whose changes are here."""

    def __len__(self) -> int:
        return len(self._changes)

    # -- reading --------------------------------------------------------------------------------

    @property
    def since_utc(self) -> float:
        """From when on nothing is missing that this run could see."""
        return max(self.started_utc, self._forgotten_utc)

    @property
    def whole_since_utc(self) -> float:
        """From when on nothing is missing, but for what happened while the agent was away."""
        return max(self.began_utc, self._forgotten_utc)

    def latest(self) -> Iterator[Change]:
        """The news, the latest first."""
        return (one for one in reversed(self._changes.values()) if one.is_news)

    def of(self, owner: Owner, check_id: str) -> Iterator[Change]:
        """What happened to one check, the latest first."""
        found = self._by_subject.get(_subject(owner, "c", check_id), ())
        return (self._changes[number] for number in reversed(found))

    def not_passing(self) -> list[Change]:
        """The last change of each check that was not passing after it, or of a node that failed."""
        last = (self._changes[mine[-1]] for mine in self._by_subject.values())
        return [one for one in last if one.check_id and one.new not in ("", HealthStatus.PASSING)]

    def between(self, since_utc: float, until_utc: float) -> list[Change]:
        """All that happened from one time to another, the first one first."""
        found = takewhile(lambda one: one.at_utc >= since_utc, reversed(self._changes.values()))
        return [one for one in found if one.at_utc <= until_utc][::-1]

    def after(self, number: int) -> list[tuple[int, Change]]:
        """Those added after one of this number, with their numbers, the first one first."""
        found = takewhile(lambda item: item[0] > number, reversed(self._changes.items()))
        return list(found)[::-1]

    # -- writing --------------------------------------------------------------------------------

    def add(self, change: Change) -> None:
        """Take in something that is known otherwise than by `note`."""
        self.last_number += 1
        self._changes[self.last_number] = change
        subject = _subject_of(change)
        mine = self._by_subject.setdefault(subject, [])
        mine.append(self.last_number)
        if len(mine) > DETAILED + 1:
            self._busy.add(subject)
        if change.check_id and not change.was_there:
            self.unsteady.note(
                (change.node_id, "" if change.node_id else change.node.lower(), change.check_id),
                change.old, change.new, change.text, now_utc=change.at_utc,
            )  # fmt: skip
        if len(self._changes) > CHANGES_MAX + SPARE:
            self._forget(list(islice(self._changes, SPARE)))

    def settle(self, *, through: int, now_utc: float, age_s_max: float) -> None:
        """Make one of many that are of the same, up to a number, and forget those too old."""
        for subject in self._busy:
            self._join(subject, through)
        self._busy.clear()
        oldest_utc = now_utc - age_s_max
        old = takewhile(lambda item: item[1].at_utc < oldest_utc, self._changes.items())
        self._forget([number for number, one in old if not self._is_so_still(number, one)])

    def _is_so_still(self, number: int, change: Change) -> bool:
        """Whether this is since when a check is out: that is asked for however long ago it was."""
        return (
            bool(change.check_id)
            and change.new not in ("", HealthStatus.PASSING)
            and self._by_subject[_subject_of(change)][-1] == number
        )

    def _forget(self, numbers: Iterable[int]) -> None:
        for number in numbers:
            change = self._changes.pop(number)
            self._forgotten_utc = max(self._forgotten_utc, change.at_utc)
            subject = _subject_of(change)
            mine = self._by_subject[subject]
            mine.remove(number)
            if not mine:
                del self._by_subject[subject]

    def _join(self, subject: Subject, through: int) -> None:
        mine = self._by_subject.get(subject, [])
        kept: list[int] = []
        for number in mine[:-DETAILED]:
            change = self._changes[number]
            before = self._changes[kept[-1]] if kept else None
            if (
                before is not None
                and number <= through
                and before.at_utc // HOUR_S == change.at_utc // HOUR_S
            ):
                del self._changes[kept.pop()]
                self._changes[number] = _joined(before, change)
            kept.append(number)
        mine[:-DETAILED] = kept

    def note(self, *changes: ViewChange, is_synced: bool, now_utc: float) -> None:
        """Take in what changes the view; until `is_synced` others have known it before."""
        for change in changes:
            match change:
                case RecordChanged():
                    self._note_record(change, is_synced=is_synced, at_utc=now_utc)
                case NodeBound():
                    self._note_bound(change, is_synced=is_synced, at_utc=now_utc)
                case NodeHealthChanged(node_id, is_alive):
                    self._note_member(
                        node_id,
                        is_alive,
                        now_utc,
                        is_news=is_synced,
                        was_there=not is_synced and not is_alive,
                    )
                case NodeUnbound():
                    name = self._names.pop(change.node_id, "")
                    if name and is_synced:
                        self.add(Change(now_utc, ChangeKind.NODE_LEFT, name, change.node_id))

    def _note_bound(self, change: NodeBound, *, is_synced: bool, at_utc: float) -> None:
        was_known = self._names.get(change.node_id) == change.name
        self._names[change.node_id] = change.name
        if is_synced and not was_known:
            self.add(Change(at_utc, ChangeKind.NODE_JOINED, change.name, change.node_id))
        if not change.is_alive:
            self._note_member(change.node_id, False, at_utc, is_news=False, was_there=not is_synced)

    def _note_member(
        self,
        node_id: NodeId,
        is_alive: bool,
        at_utc: float,
        *,
        is_news: bool,
        was_there: bool = False,
    ) -> None:
        states = (HealthStatus.CRITICAL, HealthStatus.PASSING)
        old, new = states if is_alive else states[::-1]
        if was_there:
            if self._known_status(_subject(OwnNode(node_id), "c", SERF_CHECK_ID)) == new:
                return
            is_news = self.is_continued
        change = Change(
            at_utc,
            ChangeKind.NODE_RETURNED if is_alive else ChangeKind.NODE_FAILED,
            self._names.get(node_id, node_id),
            node_id,
            check_id=SERF_CHECK_ID,
            old=old,
            new=new,
            is_news=is_news,
            was_there=was_there,
        )
        self.add(change)

    def _note_record(self, change: RecordChanged, *, is_synced: bool, at_utc: float) -> None:
        match change.new or change.old:
            case CheckRecord() as check:
                self._note_check(change, check, is_synced=is_synced, at_utc=at_utc)
            case ServiceRecord() as service:
                if is_synced and (node := self._name(change.owner)):
                    self._note_service(change, service, node, at_utc)
            case NodeRecord() if (
                is_synced
                and isinstance(change.owner, ExternalNode)
                and not (change.old and change.new)
            ):
                what = ChangeKind.NODE_LEFT if change.new is None else ChangeKind.NODE_JOINED
                self.add(Change(at_utc, what, change.owner.name))

    def _note_service(
        self, change: RecordChanged, service: ServiceRecord, node: str, at_utc: float
    ) -> None:
        old, new, text = change.old, change.new, ""
        if isinstance(old, ServiceRecord) and isinstance(new, ServiceRecord):
            what, text = ChangeKind.REDEFINED, _differing(old, new)
        else:
            what = ChangeKind.DEREGISTERED if new is None else ChangeKind.REGISTERED
        self.add(
            Change(
                at_utc,
                what,
                node,
                _node_id(change.owner),
                service=service.name,
                service_id=service.id,
                old=version_of(old) if isinstance(old, ServiceRecord) else "",
                new=version_of(new) if isinstance(new, ServiceRecord) else "",
                text=text,
            )
        )

    def _note_check(
        self, change: RecordChanged, check: CheckRecord, *, is_synced: bool, at_utc: float
    ) -> None:
        old, owner, is_gone = change.old, change.owner, change.new is None
        before = old.status if isinstance(old, CheckRecord) else ""
        after = "" if is_gone else check.status
        if before == after and not self._unrun:
            return
        subject, is_news, was_there = _subject(owner, "c", check.id), is_synced, False
        if is_gone:
            self._unrun.pop(subject, None)
            if before == HealthStatus.PASSING:
                return
            # That its service went says it all. The end of a maintenance is a recovery.
            is_news = is_synced and is_maintenance(check.id)
            after = HealthStatus.PASSING if is_maintenance(check.id) else ""
        elif subject in self._unrun:
            if before == after and not check.output:
                return
            # What it says now is its first result.
            before = self._unrun.pop(subject)
            if before == after:
                return
            is_news = bool(before) or (is_synced and after != HealthStatus.PASSING)
        elif before == after or (not before and after == HealthStatus.PASSING):
            # Most checks pass from the start: that is not worth remembering.
            return
        elif not before:
            known = self._known_status(subject)
            was_there = not is_synced
            if after == HealthStatus.CRITICAL and _has_not_run(check):
                self._unrun[subject] = known
                is_news = False
            elif was_there:
                before, is_news = known, self.is_continued
            if was_there and known == after:
                return
        node = self._name(owner)
        self.add(
            Change(
                at_utc,
                ChangeKind.HEALTH,
                node,
                _node_id(owner),
                service=check.service_name,
                service_id=check.service_id,
                check_id=check.id,
                check=check.name,
                old=before,
                new=after,
                text="" if is_gone else (check.output or check.notes)[:OUTPUT_LETTERS_MAX],
                is_news=is_news and bool(node),
                was_there=was_there,
            )
        )

    def _known_status(self, subject: Subject) -> str:
        """How a check was after its last change, by an earlier run too; empty: there was none."""
        mine = self._by_subject.get(subject)
        return "" if mine is None else self._changes[mine[-1]].new

    @property
    def is_continued(self) -> bool:
        """Whether an earlier run saw what there was: what is new after it is news."""
        return self.began_utc < self.started_utc

    def _name(self, owner: Owner) -> str:
        return self._names.get(owner.node_id, "") if isinstance(owner, OwnNode) else owner.name


def _node_id(owner: Owner) -> str:
    return owner.node_id if isinstance(owner, OwnNode) else ""


def _subject(owner: Owner, letter: str, id_: str) -> Subject:
    return owner.node_id if isinstance(owner, OwnNode) else owner.name, letter, id_


def _subject_of(change: Change) -> Subject:
    owner = change.node_id or change.node.lower()
    if change.what is ChangeKind.TALLY:
        return change.node, "t", change.service
    if change.what is ChangeKind.AWAY:
        return owner, "a", str(change.at_utc)
    if change.check_id:
        return owner, "c", change.check_id
    return owner, "s" if change.service_id else "n", change.service_id


def _joined(one: Change, next_: Change) -> Change:
    out_s = next_.first_utc - one.at_utc if one.new == HealthStatus.CRITICAL else 0.0
    return replace(
        next_,
        old=one.old,
        text=next_.text or one.text,
        is_news=one.is_news or next_.is_news,
        count=one.count + next_.count,
        began_utc=one.first_utc,
        out_s=one.out_s + out_s + next_.out_s,
    )


def _has_not_run(check: CheckRecord) -> bool:
    return not check.output and not is_maintenance(check.id)


def _differing(old: ServiceRecord, new: ServiceRecord) -> str:
    names = ServiceRecord.__struct_fields__
    differing = [name for name in names if getattr(old, name) != getattr(new, name)]
    return ", ".join(name.replace("_", " ") for name in differing)
