"""The entries of the change log (`change_log.py`), and how they are grouped and merged. No I/O."""

from enum import IntEnum, StrEnum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.history.edits import Edit, merge_edits
from svcmesh.catalog.records import HealthStatus, ServiceRecord, is_maintenance
from svcmesh.catalog.replica.changes import Owner, OwnNode

HOUR_S: Final = 3600
START_S: Final = 60.0
"""A start that takes longer is a failure. The outage alert waits as long."""
AFTER_CRASH: Final = "after a crash:"
"""The start of the stated failure of an instance that was deregistered as crashed."""
LOST_TAGS_MAX: Final = 16
"""Number of removed tags retained per entry."""


class ChangeKind(StrEnum):
    """The type of a change log entry."""

    NODE_JOINED = "node joined"
    NODE_LEFT = "node left"
    NODE_FAILED = "node failed"
    NODE_RETURNED = "node returned"
    NODE_REDEFINED = "node redefined"
    """A node's address or metadata, or the definition of one of its checks, changed."""
    REGISTERED = "registered"
    DEREGISTERED = "deregistered"
    REDEFINED = "redefined"
    """A field of a service changed, such as its address, port, tags or metadata."""
    HEALTH = "health"
    """A check's status changed."""
    ROUTING = "routing policy"
    """A routing policy was written or deleted. `service_id` has its name, and `node` is empty."""
    QUERY = "prepared query"
    """A prepared query was written or deleted. `text` has its name, and `node` is empty."""
    AWAY = "agent away"
    """This agent was not running, and observed nothing."""
    TALLY = "tally"
    """An inventory entry: a service's instance count per version, or a node's presence.

    It is used for comparisons (`diagnostics/history/inventory.py`) and not reported as a change.
    """
    HOSTED = "hosted"
    """An instance was on a host that failed. This is in the file, but not the log (`hosted.py`)."""


class Delay(IntEnum):
    """How late an agent learned of a change. The later, the less it knows about time and reason."""

    NONE = 0
    """The agent received the broadcast."""
    FETCHED = 1
    """The agent fetched the change from a peer, as after packet loss or behind a firewall."""
    OUT_OF_CONTACT = 2
    """The agent was paused, or had lost contact with the agent that made the change."""


class Change(Struct, frozen=True, array_like=True, gc=False):
    """One change, or several merged changes to one subject. Unused fields are empty.

    The field order is the on-disk format: add new fields last, with a default.
    """

    at_utc: float
    """Unix time by this agent's clock. For merged changes, the time of the last one."""
    what: ChangeKind
    node: str
    node_id: str = ""
    """Empty for an external node."""
    service: str = ""
    service_id: str = ""
    check_id: str = ""
    check: str = ""
    """The check's name."""
    old: str = ""
    """The previous check status or service version; empty if there was none."""
    new: str = ""
    text: str = ""
    """The check's output, the service fields that changed, or the reason for a deregistration."""
    is_new: bool = True
    """Whether the entry is listed in recent changes, rather than only in a check's history."""
    was_present: bool = False
    """Whether the state already existed when first observed, at `at_utc`."""
    count: int = 1
    """The number of changes merged into this entry."""
    began_utc: float = 0.0
    """The time of the first merged change, or the start of the agent's downtime."""
    out_s: float = 0.0
    """How long the check was critical between the merged changes."""
    edits: tuple[Edit, ...] = ()
    """The old and new values of a service or node. Empty in entries of earlier releases."""
    writer: str = ""
    """The agent that wrote a routing policy, a prepared query or an external node's record.

    This is its node name, or its node ID if it is not a member. Records are not signed, so a
    modified agent can write under another's ID.
    """
    lost_tags: tuple[str, ...] = ()
    """The tags that an instance had before this change, but not after it."""
    has_failed: bool | None = None
    """Whether an instance was failing, outside maintenance, when it was removed or lost tags.

    None in other entries, and in those of releases before 1.4.0.
    """
    maintenance_utc: float | None = None
    """If that instance, or a check's, was in maintenance, since when; 0 if that is not known."""
    is_starting: bool = False
    """Whether a new instance's check is critical, and has had no other status yet.

    The check's next entry has no `old` status, because the instance did not recover from anything.
    """
    served_id: str = ""
    """If the instance, or the check's, is a sidecar, the ID of the instance that it serves."""
    stands_for: str = ""
    """If a sidecar was removed and the instance that it served remains, that instance's service."""
    has_answered: bool = True
    """False in an instance's entry if it has not been healthy since it was registered."""
    delay: Delay = Delay.NONE
    """In an instance's entry, how late this agent learned of the change."""
    leaves_none: bool = False
    """Whether a removed instance's service had no other healthy instance."""
    last_created: int = 0
    """In an entry for this agent's downtime, the highest `create_index` before it; 0 if unknown."""

    @property
    def first_utc(self) -> float:
        """The Unix time of the first change in this entry."""
        return self.began_utc or self.at_utc

    @property
    def may_be_starting(self) -> bool:
        """Whether a check was critical before this agent saw it run or pass."""
        is_critical = self.new == HealthStatus.CRITICAL and not is_maintenance(self.check_id)
        return bool(self.check_id) and is_critical and (self.is_starting or not self.is_new)

    @property
    def is_registration(self) -> bool:
        """Whether an instance joined its service, as a new one or from another service."""
        is_renamed = self.what is ChangeKind.REDEFINED and "name" in self.text.split(", ")
        return is_renamed or self.what is ChangeKind.REGISTERED

    def precedes(self, instance: ServiceRecord) -> bool:
        """Return whether this agent's downtime is known to predate an instance."""
        return 0 < self.last_created < instance.create_index


Subject = tuple[str, str, str]
"""What a change applies to: the node ID or name, a letter for the type, and the object's ID."""
InstanceKey = tuple[str, str]
"""Identifies an instance by its node's ID (or name, if external) and its service ID.

With an empty service ID, it identifies the node itself.
"""


def node_key(owner: Owner) -> str:
    """Return a node's ID, or its name if it is external."""
    return owner.node_id if isinstance(owner, OwnNode) else owner.name


def subject_at(owner: Owner, letter: str, id_: str) -> Subject:
    """Return the subject for a node ("n"), or for one of its services ("s") or checks ("c")."""
    return node_key(owner), letter, id_


def instance_key(change: Change) -> InstanceKey:
    return change.node_id or change.node.lower(), change.service_id


def subject_of(change: Change) -> Subject:
    owner = change.node_id or change.node.lower()
    if change.what is ChangeKind.TALLY:
        return change.node, "t", change.service.lower()
    if change.what is ChangeKind.AWAY:
        return owner, "a", str(change.at_utc)
    if change.what is ChangeKind.ROUTING:
        return "", "r", change.service_id
    if change.what is ChangeKind.QUERY:
        return "", "q", change.service_id
    if change.check_id:
        return owner, "c", change.check_id
    return owner, "s" if change.service_id else "n", change.service_id


def can_merge(earlier: Change, later: Change) -> bool:
    """Return whether two changes of one subject in one hour lose nothing essential if merged."""
    return (
        earlier.service == later.service
        and earlier.at_utc // HOUR_S == later.at_utc // HOUR_S
        # Any number of agents may update a flapping external check.
        and (earlier.writer == later.writer or bool(later.check_id))
        # A query's name decides which tokens may read the entry.
        and (later.what is not ChangeKind.QUERY or earlier.text == later.text)
    )


def merged(earlier: Change, later: Change, critical_s: float = 0.0) -> Change:
    """Merge two entries. `critical_s` is how long their check was critical between them."""
    # The merged entry lacks the times that would show an overlap with maintenance. A sidecar
    # recovers only once the maintenance has ended.
    was_planned = earlier.maintenance_utc is not None and (
        later.maintenance_utc is not None or bool(later.served_id)
    )
    out_s = 0.0 if was_planned else critical_s
    return replace(
        later,
        old=earlier.old,
        text=later.text or earlier.text,
        is_new=earlier.is_new or later.is_new,
        has_answered=earlier.has_answered or later.has_answered,
        count=earlier.count + later.count,
        began_utc=earlier.first_utc,
        out_s=earlier.out_s + out_s + later.out_s,
        edits=merge_edits(earlier.edits, later.edits),
        lost_tags=tuple(dict.fromkeys(later.lost_tags + earlier.lost_tags))[:LOST_TAGS_MAX],
    )
