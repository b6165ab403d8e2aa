"""Reports a lasting write loop, and the service or node that it writes most."""

from collections import Counter
from math import inf
from typing import Final

from svcmesh.catalog.records import CheckRecord, QueryRecord, RoutingRecord, ServiceRecord
from svcmesh.catalog.replica.entries import Entry
from svcmesh.catalog.replica.fields import NAME_LENGTH_MAX
from svcmesh.catalog.replica.messages import Busiest
from svcmesh.lib.loop.streak import Streak

SUSTAINED_S: Final = 7.0
PAUSE_S: Final = 5.0
"""A loop is reported once it has lasted `SUSTAINED_S` without a pause of this length."""
REPORT_S: Final = 2.0
COUNTED_MAX: Final = 1024
"""The most services and nodes that are counted at once."""
SAMPLE_MIN: Final = 200
"""The total count that can change the name. Writes between a job's passes must not change it."""


class BusiestTracker:
    def __init__(self) -> None:
        self.report_at = inf
        """When `take_report` is due, or infinity if there is no loop."""
        self._loop = Streak(pause_s=PAUSE_S)
        self._counts: Counter[Busiest] = Counter()
        self._busiest: Busiest | None = None
        self._has_new_write = False

    def note_write(self, entry: Entry, old: Entry | None, *, now: float) -> None:
        """Count a write of a loop, which has replaced `old`."""
        if not self._loop.is_active(now=now):
            self._counts, self._busiest, self.report_at = Counter(), None, now + REPORT_S
        self._loop.note(now=now)
        self._has_new_write = True
        subject = _subject(old if old is not None and entry.body is None else entry)
        if subject in self._counts or len(self._counts) < COUNTED_MAX:
            # An external registration also writes its node, but the service says more.
            self._counts[subject] += (2 if subject.service else 1) + entry.size_bytes // 1024

    def take_report(self, *, has_bytes: bool, now: float) -> Busiest | None:
        """Return what was written most, if the loop has lasted long enough.

        While the bytes are used up, a loop lasts even without writes, as a periodic job does.
        """
        is_looping, self._has_new_write = self._has_new_write or not has_bytes, False
        if is_looping:
            self._loop.note(now=now)
        self.report_at = now + REPORT_S if self._loop.is_active(now=now) else inf
        if not is_looping or self._loop.length_s(now=now) < SUSTAINED_S:
            return None
        if self._busiest is None or self._counts.total() >= SAMPLE_MIN:
            self._choose_busiest()
        return self._busiest

    def _choose_busiest(self) -> None:
        counts, self._counts = self._counts, Counter()
        for subject, count in counts.most_common(1):
            # Among about equal counts, keep the name, so that the warning's text is stable.
            if self._busiest is None or count > 2 * counts[self._busiest] + 2:
                self._busiest = subject


def _subject(entry: Entry) -> Busiest:
    match entry.body:
        case (
            ServiceRecord(name=name)
            | CheckRecord(service_name=name)
            | QueryRecord(service=name)
            | RoutingRecord(service=name)
        ) if name:
            return Busiest(service=name[:NAME_LENGTH_MAX])
        case _:
            return Busiest(node=entry.key.node[:NAME_LENGTH_MAX])
