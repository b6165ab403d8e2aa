"""Finds the service or node that an agent writes most while it stays at its budget."""

from collections import Counter
from math import inf
from typing import Final

from svcmesh.catalog.records import CheckRecord, QueryRecord, RoutingRecord, ServiceRecord
from svcmesh.catalog.replica.entries import Entry
from svcmesh.catalog.replica.fields import NAME_LENGTH_MAX
from svcmesh.catalog.replica.messages import Busiest
from svcmesh.lib.loop.streak import Streak

SUSTAINED_S: Final = 8.0
PAUSE_S: Final = 5.0
"""An agent reports itself after delays for `SUSTAINED_S` without a pause of this length."""
REPORT_S: Final = 2.0
COUNTED_MAX: Final = 1024
"""The most services and nodes that are counted between two reports."""


class BusiestTracker:
    def __init__(self) -> None:
        self._delays = Streak(pause_s=PAUSE_S)
        self._counts: Counter[Busiest] = Counter()
        self._busiest: Busiest | None = None
        self._reported_at = -inf

    def note_delay(self, *, now: float) -> None:
        if not self._delays.is_active(now=now):
            self._counts, self._busiest = Counter(), None
        self._delays.note(now=now)

    def note_write(self, entry: Entry, old: Entry | None, *, now: float) -> None:
        written = old if entry.body is None else entry
        if written is None or written.body is None or not self._delays.is_active(now=now):
            return
        subject = _subject(written)
        if subject in self._counts or len(self._counts) < COUNTED_MAX:
            # An external registration also writes its node, but the service says more.
            self._counts[subject] += 2 if subject.service else 1

    def take_report(self, *, now: float) -> Busiest | None:
        """Return what was written most, if a report is due."""
        if self._delays.length_s(now=now) < SUSTAINED_S or now < self._reported_at + REPORT_S:
            return None
        counts, self._counts, self._reported_at = self._counts, Counter(), now
        for subject, count in counts.most_common(1):
            # Among about equal counts, keep the name, so that the warning's text is stable.
            if self._busiest is None or count > 2 * counts[self._busiest] + 2:
                self._busiest = subject
        return self._busiest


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
