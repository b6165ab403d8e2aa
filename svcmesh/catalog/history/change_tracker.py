"""Turns changes of the catalog view into entries of the change log (`change_log.py`). No I/O.

Nothing is logged for a check whose status is unchanged. `removals.py` explains removals.
"""

from collections.abc import Callable
from itertools import islice
from typing import Final

from msgspec.structs import asdict, replace

from svcmesh.catalog.history.change_entries import (
    LOST_TAGS_MAX,
    Change,
    ChangeKind,
    Subject,
    node_key,
    subject_at,
)
from svcmesh.catalog.history.change_log import REPLICATION_S, ChangeLog
from svcmesh.catalog.history.departures import CriticalChecks
from svcmesh.catalog.history.edits import (
    Edit,
    check_edits,
    node_edits,
    policy_edit,
    query_edit,
    service_edits,
)
from svcmesh.catalog.history.interruptions import ON_TIME, Arrival
from svcmesh.catalog.history.pending_checks import has_not_run, was_reset
from svcmesh.catalog.history.removals import Removals, is_probe
from svcmesh.catalog.history.versions import version_of
from svcmesh.catalog.records import (
    CheckRecord,
    HealthStatus,
    MeshServiceRecord,
    NodeId,
    NodeRecord,
    QueryRecord,
    RoutingRecord,
    ServiceRecord,
    comparable,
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
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.catalog.replica.external.policies import agent_of
from svcmesh.catalog.replica.external.space import Stamp
from svcmesh.catalog.view.rows import SERF_CHECK_ID
from svcmesh.catalog.view.sidecars import served_id
from svcmesh.catalog.view.view import CatalogView
from svcmesh.lib.golang.formats import format_duration
from svcmesh.lib.loop.bounded_dict import BoundedDict

OUTPUT_LETTERS_MAX: Final = 200

DEREGISTERED_MAX: Final = 256
"""Number of deregistered instances retained, to compare with their next registration."""
TAG_LETTERS_MAX: Final = 63
"""The length of a DNS label. Longer tags usually configure a proxy, and are not looked up."""


class ChangeTracker:
    """Writes the history of the catalog's nodes, services and checks to `log`."""

    def __init__(
        self, log: ChangeLog, view: CatalogView, *, stamp_of: Callable[[RecordKey], Stamp | None]
    ) -> None:
        """`stamp_of` returns the writer of an external record or of its deletion, if known."""
        self._log, self._view, self._stamp_of = log, view, stamp_of
        self._deregistered: BoundedDict[Subject, ServiceRecord] = BoundedDict(DEREGISTERED_MAX)
        self._critical = CriticalChecks()
        self.removals = Removals(log, view, self._critical)
        self._names: dict[NodeId, str] = {}
        """Node names by ID, needed because `NodeUnbound` has only the ID."""
        self._found_failed: set[str] = set()
        """The nodes that were already failed when they were added, and whose records are old."""
        self._pending: dict[Subject, str] = {}
        """Checks that are critical only because they have not run yet, with their previous status
        if known. They are not reported until they have a result.
        """

    def note(
        self,
        *changes: ViewChange,
        is_synced: bool,
        now_utc: float,
        arrival: Arrival = ON_TIME,
    ) -> None:
        """Record changes to the catalog view in the change history.

        If `is_synced` is false, the changes come from the initial sync, so they describe existing
        state rather than something that just happened.
        """
        self.removals.arrival = arrival
        self._critical.expire(now_utc=now_utc)
        for change in changes:
            match change:
                case RecordChanged(old=None) if _node_id(change.owner) in self._found_failed:
                    self._track_critical(change, now_utc)
                case RecordChanged():
                    self._note_record(change, is_synced=is_synced, at_utc=now_utc)
                case NodeBound():
                    self._note_bound(change, is_synced=is_synced, at_utc=now_utc)
                case NodeHealthChanged(node_id, is_alive):
                    self._found_failed.discard(node_id)
                    self._note_member(
                        node_id,
                        is_alive,
                        now_utc,
                        is_new=is_synced,
                        was_present=not is_synced and not is_alive,
                    )
                case NodeUnbound():
                    self._note_unbound(change.node_id, is_synced=is_synced, at_utc=now_utc)

    def _note_unbound(self, node_id: NodeId, *, is_synced: bool, at_utc: float) -> None:
        name = self._names.pop(node_id, "")
        self._found_failed.discard(node_id)
        self._critical.discard_later(node_id, "", SERF_CHECK_ID, now_utc=at_utc)
        if not (name and is_synced):
            return
        self._log.add(Change(at_utc, ChangeKind.NODE_LEFT, name, node_id))
        status = self._known_status((node_id, "c", SERF_CHECK_ID))
        if status == HealthStatus.CRITICAL:
            removal = Change(at_utc, ChangeKind.HEALTH, name, node_id, check_id=SERF_CHECK_ID)
            self._log.add(replace(removal, old=status, is_new=False))

    def _note_bound(self, change: NodeBound, *, is_synced: bool, at_utc: float) -> None:
        was_known = self._names.get(change.node_id) == change.name
        self._names[change.node_id] = change.name
        if is_synced and not change.is_alive:
            self._found_failed.add(change.node_id)
        elif is_synced and not was_known:
            self._log.add(Change(at_utc, ChangeKind.NODE_JOINED, change.name, change.node_id))
        if change.is_alive:
            self._critical.discard(change.node_id, "", SERF_CHECK_ID)
        else:
            self._note_member(
                change.node_id, False, at_utc, is_new=False, was_present=not is_synced
            )

    def _note_member(
        self,
        node_id: NodeId,
        is_alive: bool,
        at_utc: float,
        *,
        is_new: bool,
        was_present: bool = False,
    ) -> None:
        states = (HealthStatus.CRITICAL, HealthStatus.PASSING)
        old, new = states if is_alive else states[::-1]
        (self._critical.discard if is_alive else self._critical.add)(node_id, "", SERF_CHECK_ID)
        if was_present:
            if self._known_status(subject_at(OwnNode(node_id), "c", SERF_CHECK_ID)) == new:
                return
            is_new = self._log.is_continued
        change = Change(
            at_utc,
            ChangeKind.NODE_RETURNED if is_alive else ChangeKind.NODE_FAILED,
            self._names.get(node_id, node_id),
            node_id,
            check_id=SERF_CHECK_ID,
            old=old,
            new=new,
            is_new=is_new,
            was_present=was_present,
            maintenance_utc=self.removals.maintenance_utc(OwnNode(node_id), "", ""),
        )
        self._log.add(change)

    def _note_record(self, change: RecordChanged, *, is_synced: bool, at_utc: float) -> None:
        match change.new or change.old:
            case CheckRecord() as check if _has_moved(change.old, check):
                # To the history, each service has a check of its own.
                for part in replace(change, new=None), replace(change, old=None):
                    self._note_record(part, is_synced=is_synced, at_utc=at_utc)
            case CheckRecord() as check:
                if is_synced and isinstance(change.old, CheckRecord) and change.new:
                    self._note_edits(change, check_edits(change.old, check), at_utc)
                self._track_critical(change, at_utc)
                self._note_check(change, check, is_synced=is_synced, at_utc=at_utc)
            case ServiceRecord() as service:
                if is_synced and (node := self._name(change.owner)):
                    self._note_service(change, service, node, at_utc)
                elif is_synced:
                    if change.new is None:
                        self._note_left_with_node(change.owner, service, at_utc)
                elif isinstance(change.old, ServiceRecord):
                    self._log.note_gap(change.old.name)
            case NodeRecord() as record if isinstance(change.old, NodeRecord) and change.new:
                if is_synced:
                    self._note_edits(change, node_edits(change.old, record), at_utc)
            case NodeRecord() if is_synced and isinstance(change.owner, ExternalNode):
                what = ChangeKind.NODE_LEFT if change.new is None else ChangeKind.NODE_JOINED
                self._log.add(Change(at_utc, what, change.owner.name, writer=self._writer(change)))
            case RoutingRecord() as policy if is_synced:
                old, new = (
                    one if isinstance(one, RoutingRecord) else None
                    for one in (change.old, change.new)
                )
                entry = Change(at_utc, ChangeKind.ROUTING, "", "", policy.service, policy.id)
                edit = policy_edit(policy.id, old, new)
                self._log.add(replace(entry, edits=(edit,), writer=self._writer(change)))
            case QueryRecord() if is_synced:
                self._note_query(change, at_utc)

    def _track_critical(self, change: RecordChanged, at_utc: float) -> None:
        old, new, node = change.old, change.new, node_key(change.owner)
        if isinstance(old, CheckRecord) and old.status == HealthStatus.CRITICAL:
            if new is None:
                self._critical.discard_later(node, old.service_id, old.id, now_utc=at_utc)
            else:
                self._critical.discard(node, old.service_id, old.id)
        if isinstance(new, CheckRecord) and new.status == HealthStatus.CRITICAL:
            self._critical.add(node, new.service_id, new.id)

    def _note_query(self, change: RecordChanged, at_utc: float) -> None:
        """Record a change to a prepared query. Renaming one is a deletion and a creation."""
        old, new = (
            {one.name: one} if isinstance(one, QueryRecord) else {}
            for one in (change.old, change.new)
        )
        # The whole ID would let a reader execute the query, or change an unnamed one.
        short_id = change.id.partition("-")[0]
        for name, query in (old | new).items():
            entry = Change(at_utc, ChangeKind.QUERY, "", "", query.service, short_id, text=name)
            edit = query_edit(name or short_id, old.get(name), new.get(name))
            self._log.add(replace(entry, edits=(edit,), writer=self._writer(change)))

    def _note_edits(self, change: RecordChanged, edits: tuple[Edit, ...], at_utc: float) -> None:
        """Record the redefinition of a node or check in the history, if any value changed."""
        if not edits or not (node := self._name(change.owner)):
            return
        entry = Change(at_utc, ChangeKind.NODE_REDEFINED, node, _node_id(change.owner), edits=edits)
        if isinstance(check := change.new, CheckRecord) and check.service_id:
            entry = replace(
                entry,
                what=ChangeKind.REDEFINED,
                service=check.service_name,
                service_id=check.service_id,
            )
        self._log.add(replace(entry, writer=self._writer(change)))

    def _note_service(
        self, change: RecordChanged, service: ServiceRecord, node: str, at_utc: float
    ) -> None:
        old, new, text = change.old, change.new, ""
        subject = subject_at(change.owner, "s", service.id)
        previous = self._deregistered.pop(subject, None)
        if previous is not None and previous.name.lower() != service.name.lower():
            previous = None  # Its values may be hidden from this service's readers.
        # Every agent runs this for every change, and most nodes have no critical check.
        is_healthy = subject[0] not in self._critical
        if isinstance(old, ServiceRecord) and isinstance(new, ServiceRecord):
            before, after = comparable(old), comparable(new)
            if before == after:
                return
            what, text, previous = ChangeKind.REDEFINED, _differing(before, after), old
        elif new is None:
            what, self._deregistered[subject] = ChangeKind.DEREGISTERED, service
        else:
            what = ChangeKind.REGISTERED
            if not is_healthy:
                self._critical.forget_removed(subject[0], service.id)
                self._mark_starting(change.owner, service.id)
        node_row = self._view.node(node)
        entry = Change(
            at_utc,
            what,
            node,
            _node_id(change.owner),
            service=service.name,
            service_id=service.id,
            old=version_of(old) if isinstance(old, ServiceRecord) else "",
            new=version_of(new) if isinstance(new, ServiceRecord) else "",
            text=text,
            edits=() if previous is None else service_edits(previous, service),
            lost_tags=_lost_tags(old, new),
            writer=self._writer(change),
            served_id=served_id(service, node_row),
            has_answered=is_healthy or self._has_answered(change.owner, service.id),
            delay=self.removals.delay(subject[0]),
        )
        if old is None and node_row and (row := node_row.services.get(service.id)):
            # The checks of an external instance follow it, but are already in the view.
            has_answered = all(one.record.status != HealthStatus.CRITICAL for one in row.checks)
            entry = replace(entry, has_answered=has_answered)
        if new is None and node_row and (served := node_row.services.get(entry.served_id)):
            entry = replace(entry, stands_for=served.record.name)
        if isinstance(old, ServiceRecord) and old.name.lower() != service.name.lower():
            # Lists of changes show only the redefinition.
            left = Change(at_utc, ChangeKind.DEREGISTERED, node, entry.node_id, old.name, old.id)
            left = replace(
                left,
                text="when it was renamed",
                is_new=False,
                lost_tags=_lost_tags(old, None),
                served_id=entry.served_id,
            )
            self._log.add(self.removals.infer(left, change.owner, ignored=self._pending))
            # The former service's values may be hidden from this service's readers.
            entry = replace(entry, old=entry.new, text="name", edits=(), lost_tags=())
        elif new is None:
            entry = self.removals.explain(entry, change)
        elif entry.lost_tags:
            # A new definition can bring new checks, which are critical until they have run.
            entry = self.removals.explain_lost_tags(entry, change.owner, self._pending)
        self._log.add(entry)

    def _mark_starting(self, owner: Owner, service_id: str) -> None:
        """Mark the entries of the critical checks that were published ahead of a new instance."""
        for check_id in filter(is_probe, self._critical.own(node_key(owner), service_id)):
            entry = self._log.last(subject := subject_at(owner, "c", check_id))
            if entry is not None and not entry.old:
                self._log.correct_last(subject, replace(entry, is_starting=True))

    def _has_answered(self, owner: Owner, service_id: str) -> bool:
        return not self._log.is_starting(owner, self._critical.own(node_key(owner), service_id))

    def _is_new_instance(self, owner: Owner, service_id: str, at_utc: float) -> bool:
        entry = self._log.last(subject_at(owner, "s", service_id))
        is_registered = entry is not None and entry.what is ChangeKind.REGISTERED
        return entry is not None and is_registered and at_utc - entry.at_utc <= REPLICATION_S

    def _note_left_with_node(self, owner: Owner, service: ServiceRecord, at_utc: float) -> None:
        """Record why an instance is gone. Lists of changes show only that its node left."""
        for left in self._log.of_node(owner)[-1:]:
            if left.at_utc != at_utc:
                # A node's visible records are removed together with it. These arrived later and
                # stayed hidden, so their removal must not replace the reason that was recorded.
                return
            entry = Change(
                at_utc, ChangeKind.DEREGISTERED, left.node, left.node_id, service.name, service.id
            )
            has_failed = SERF_CHECK_ID in self._critical.own(left.node_id, "")
            has_failed |= left.node_id in self.removals.arrival.interrupted
            text = "when its failed node was removed" if has_failed else "when its node left"
            entry = replace(entry, text=text, is_new=False, lost_tags=_lost_tags(service, None))
            has_answered = self._has_answered(owner, service.id)
            entry = replace(entry, served_id=served_id(service, None), has_answered=has_answered)
            self._log.add(self.removals.infer(entry, owner))

    def _explain_deregistration(self, owner: Owner, check: CheckRecord, at_utc: float) -> None:
        """Add a removed critical check as the reason why its instance was just deregistered.

        An agent deregisters an instance as soon as the check's limit is reached, so a
        deregistration at that time was automatic.
        """
        entry = self._log.last(instance := subject_at(owner, "s", check.service_id))
        if entry is None or is_maintenance(check.id):
            return
        failure = next(self._log.of(owner, check.id), None)
        is_recent = entry.is_new and at_utc - entry.at_utc <= REPLICATION_S
        if entry.what is not ChangeKind.DEREGISTERED or not (is_recent and entry.has_failed):
            return
        text = entry.text or f"while check {check.id} was critical"
        if failure and 0 < check.deregister_after_s <= at_utc - failure.at_utc + REPLICATION_S:
            limit = format_duration(check.deregister_after_s)
            text = f"automatically, because check {check.id} was critical for {limit}"
        self._log.correct_last(instance, replace(entry, text=text))

    def _note_check(
        self, change: RecordChanged, check: CheckRecord, *, is_synced: bool, at_utc: float
    ) -> None:
        old, owner, is_gone = change.old, change.owner, change.new is None
        before = old.status if isinstance(old, CheckRecord) else ""
        after = "" if is_gone else check.status
        if before == after and not self._pending:
            return
        subject, is_new, was_present = subject_at(owner, "c", check.id), is_synced, False
        last = self._log.last(subject)
        was_starting = last is not None and last.is_starting and bool(last.new)
        is_starting = was_starting and after in (HealthStatus.CRITICAL, "")
        has_started = was_starting and after == HealthStatus.PASSING
        if is_gone:
            self._pending.pop(subject, None)
            if before == HealthStatus.PASSING and (last is None or not last.new):
                return  # The check has no history to end.
            if before == HealthStatus.CRITICAL:
                self._explain_deregistration(owner, check, at_utc)
            # The service's deregistration is logged instead. Ending maintenance is a recovery.
            is_new = is_synced and is_maintenance(check.id)
            after = HealthStatus.PASSING if is_maintenance(check.id) else ""
        elif subject in self._pending:
            if before == after and has_not_run(check):
                return
            # This is the check's first result.
            before = self._pending.pop(subject)
            if before == after:
                if last is not None and last.new == after:
                    return
                before = ""
            is_new = bool(before) or (is_synced and after != HealthStatus.PASSING)
        elif before == after or (not before and after == HealthStatus.PASSING):
            # Most checks pass from the start, which is not worth logging.
            return
        elif before == HealthStatus.PASSING and self._was_reset(owner, check):
            self._pending[subject], before, is_new = before, "", False
        elif not before:
            was_present = not is_synced
            known = self._known_status(subject) if was_present else ""
            if after == HealthStatus.CRITICAL and check.service_id and is_probe(check.id):
                is_starting = (
                    was_starting or (not known and has_not_run(check))
                    if was_present
                    else self._is_new_instance(owner, check.service_id, at_utc)
                )
            if after == HealthStatus.CRITICAL and has_not_run(check):
                self._pending[subject] = known
                is_new = False
            elif was_present:
                before, is_new = known, self._log.is_continued
            if was_present and known == after:
                return
        node = self._name(owner)
        row = (
            node_row.services.get(check.service_id) if (node_row := self._view.node(node)) else None
        )
        # An instance can be removed before its checks, as when its node leaves.
        last_served = last.served_id if last else ""
        served = served_id(row.record, row.node) if row else last_served
        maintenance_utc = self.removals.maintenance_utc(owner, check.service_id, served)
        if is_maintenance(check.id):
            maintenance_utc = self._log.gap_began_utc if was_present else None
        self._log.add(
            Change(
                at_utc,
                ChangeKind.HEALTH,
                # A node that has left has no name any more when its checks are removed.
                node or ("" if last is None else last.node),
                _node_id(owner),
                service=check.service_name,
                service_id=check.service_id,
                check_id=check.id,
                check=check.name,
                old="" if was_starting else before,
                new=after,
                text="" if is_gone else (check.output or check.notes)[:OUTPUT_LETTERS_MAX],
                is_new=is_new and bool(node) and not has_started,
                was_present=was_present,
                writer=self._writer(change),
                maintenance_utc=maintenance_utc,
                is_starting=is_starting,
                served_id=served,
            )
        )

    def _was_reset(self, owner: Owner, check: CheckRecord) -> bool:
        node = self._view.node(self._name(owner))
        return was_reset(check, node, lambda id_: subject_at(owner, "c", id_) in self._pending)

    def _known_status(self, subject: Subject) -> str:
        """Return a check's last recorded status, including earlier runs, or "" if it has none."""
        entry = self._log.last(subject)
        return "" if entry is None else entry.new

    def _writer(self, change: RecordChanged) -> str:
        """Return the value for `Change.writer`: "" if it is unknown, or the node's own agent."""
        if not isinstance(change.owner, ExternalNode):
            return ""
        stamp = self._stamp_of(RecordKey(change.owner.name, change.kind, change.id))
        if stamp is None:
            return ""
        node_id = agent_of(stamp.writer)
        return self._names.get(node_id, node_id)

    def _name(self, owner: Owner) -> str:
        return self._names.get(owner.node_id, "") if isinstance(owner, OwnNode) else owner.name


def _node_id(owner: Owner) -> str:
    return owner.node_id if isinstance(owner, OwnNode) else ""


def _lost_tags(old: object, new: object) -> tuple[str, ...]:
    if not isinstance(old, ServiceRecord) or not old.tags:
        return ()
    kept = set(new.tags if isinstance(new, ServiceRecord) else ())
    lost = (tag for tag in old.tags if tag not in kept and len(tag) <= TAG_LETTERS_MAX)
    return tuple(islice(lost, LOST_TAGS_MAX))


def _has_moved(old: object, new: CheckRecord) -> bool:
    if not (isinstance(old, CheckRecord) and is_probe(old.id)):
        return False
    return old.service_name.lower() != new.service_name.lower()


_SERVICE_DEFAULTS: Final = asdict(MeshServiceRecord(id="", name=""))
_FIELD_LABELS: Final = {"stands_for": "mesh identity", "is_native": "connect native"}


def _differing(old: ServiceRecord, new: ServiceRecord) -> str:
    """Return the names of the fields that differ, separated by commas.

    A record without service mesh fields is treated as having their default values.
    """
    return ", ".join(
        _FIELD_LABELS.get(name) or name.replace("_", " ")
        for name, default in _SERVICE_DEFAULTS.items()
        if getattr(old, name, default) != getattr(new, name, default)
    )
