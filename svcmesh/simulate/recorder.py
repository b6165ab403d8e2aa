"""Records a run's measurements: reported failures, detection times and convergence.

A reported failure is a *detection* if the member's process has ended, and *unresponsive* if the
member is affected by another fault, such as a pause, partition or bad link. Anything else is a
*false positive*. As in the Lifeguard paper, false positives reported by healthy members are also
counted separately.
"""

from dataclasses import dataclass, field
from enum import StrEnum

from gossip.serf.events import Event, MemberFailed, UserEventReceived
from svcmesh.simulate.member import SimulatedMember
from svcmesh.simulate.pool import SimulatedPool
from svcmesh.simulate.views import Views

FAILURES_KEPT_MAX = 100_000
"""Maximum number of false positives stored individually. All of them are counted."""


class FailureKind(StrEnum):
    """The true state of a member that was reported as failed."""

    DETECTION = "detection"
    UNRESPONSIVE = "unresponsive"
    FALSE_POSITIVE = "false-positive"


@dataclass(frozen=True, slots=True)
class FalsePositive:
    """A report by `viewer` that `subject` failed, although no fault affected `subject`."""

    at: float
    viewer: str
    subject: str
    viewer_is_healthy: bool


@dataclass(slots=True)
class Outage:
    """A period in which a member was crashed, paused or blocked. Times are simulated seconds."""

    subject: str
    cause: str
    began_at: float
    first_at: float | None = None
    """When the first healthy member reported the failure."""
    all_at: float | None = None
    """When all healthy members had reported the failure."""
    ended_at: float | None = None
    reported_by: int = 0
    """Bitmask of the healthy members that have reported the failure."""


@dataclass(slots=True)
class Rumor:
    """The propagation of one user event through the pool."""

    name: str
    began_at: float
    wanted: int
    """Bitmask of the members that were running when the event was sent."""
    heard_at: list[float] = field(default_factory=list)
    heard: int = 0


@dataclass(frozen=True, slots=True)
class Sample:
    """The pool's state at one point in time. Rates are measured since the previous sample."""

    at: float
    members: int
    right_share: float
    false_dead: int
    """The number of (viewer, running member) pairs in which the member is not seen as alive."""
    packets_per_member_s: float
    bytes_per_member_s: float


class Recorder:
    """Observes a simulated pool and records failures, outages, user events and samples.

    Invariant: `_open` holds an outage from its start until the member recovers.
    """

    def __init__(self, pool: SimulatedPool, *, views: Views) -> None:
        self.samples: list[Sample] = []
        self.failures: list[FalsePositive] = []
        self.counts: dict[str, int] = {kind.value: 0 for kind in FailureKind}
        self.false_at_healthy = 0
        self.outages: list[Outage] = []
        self.rumors: dict[str, Rumor] = {}
        self._pool, self._views = pool, views
        self._open: dict[int, Outage] = {}
        self._partitions: dict[int, int] = {}
        self._last = (pool.clock.now, 0, 0)
        pool.observers.append(self._note)

    def set_partitions(self, partitions: dict[int, int]) -> None:
        """Set the partition of each member, by member number. Empty means no partition."""
        self._partitions = partitions

    def begin_outage(self, number: int, cause: str) -> None:
        """Record the start of an outage of member `number`."""
        subject = self._views.members[number].name
        self._open[number] = outage = Outage(subject, cause, self._pool.clock.now)
        self.outages.append(outage)

    def end_outage(self, number: int) -> None:
        """Record that the outage of member `number`, if any, has ended."""
        outage = self._open.pop(number, None)
        if outage is not None:
            outage.ended_at = self._pool.clock.now

    def begin_rumor(self, name: str) -> None:
        """Start tracking a user event that is about to be sent."""
        self.rumors[name] = Rumor(name, self._pool.clock.now, self._views.running)

    def sample(self) -> Sample:
        """Record and return a sample of the current view accuracy and traffic."""
        pool, views = self._pool, self._views
        now, sent, sent_bytes = pool.clock.now, pool.network.sent, pool.sent_bytes
        last_at, last_sent, last_bytes = self._last
        member_s = max(1e-9, (now - last_at) * max(1, views.running.bit_count()))
        sample = Sample(
            at=now,
            members=views.running.bit_count(),
            right_share=views.right_share(),
            false_dead=views.false_dead_pairs(),
            packets_per_member_s=(sent - last_sent) / member_s,
            bytes_per_member_s=(sent_bytes - last_bytes) / member_s,
        )
        self._last = (now, sent, sent_bytes)
        self.samples.append(sample)
        return sample

    def _note(self, member: SimulatedMember, event: Event) -> None:
        viewer = self._views.number(member.name)
        self._views.note(viewer, event)
        if isinstance(event, MemberFailed):
            self._note_failure(viewer, self._views.number(event.member.name))
        elif isinstance(event, UserEventReceived):
            self._note_heard(viewer, event.name)

    def _note_failure(self, viewer: int, subject: int) -> None:
        views, now = self._views, self._pool.clock.now
        is_healthy = not views.disturbed >> viewer & 1
        if not views.running >> subject & 1:
            kind = FailureKind.DETECTION
        elif views.disturbed >> subject & 1 or self._are_partitioned(viewer, subject):
            kind = FailureKind.UNRESPONSIVE
        else:
            kind = FailureKind.FALSE_POSITIVE
        self.counts[kind] += 1
        if kind == FailureKind.FALSE_POSITIVE:
            self.false_at_healthy += is_healthy
            if len(self.failures) < FAILURES_KEPT_MAX:
                names = (views.members[viewer].name, views.members[subject].name)
                self.failures.append(FalsePositive(now, *names, is_healthy))
        outage = self._open.get(subject)
        if outage is not None and is_healthy:
            outage.reported_by |= 1 << viewer
            if outage.first_at is None:
                outage.first_at = now
            missing = views.running & ~views.disturbed & ~outage.reported_by & ~(1 << subject)
            if outage.all_at is None and not missing:
                outage.all_at = now

    def _note_heard(self, viewer: int, name: str) -> None:
        rumor = self.rumors.get(name)
        if rumor is not None and (rumor.wanted & ~rumor.heard) >> viewer & 1:
            rumor.heard |= 1 << viewer
            rumor.heard_at.append(self._pool.clock.now - rumor.began_at)

    def _are_partitioned(self, first: int, second: int) -> bool:
        here, there = self._partitions.get(first), self._partitions.get(second)
        return here is not None and there is not None and here != there
