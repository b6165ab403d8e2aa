"""Times DNS lookups that overlap, so that a slow one does not delay or hide the next."""

from typing import NamedTuple

from tests.simulation.clients import DNS_TIMEOUT_S, Query
from tests.simulation.kernel.scheduler import scheduler

RESOLUTION_S = 0.02


class _Pending(NamedTuple):
    query: Query
    sent_at: float
    on_answer: object


class TimedLookups:
    def __init__(self):
        self._pending = []

    def send(self, agent, name, on_answer):
        """Start a lookup. `on_answer` gets its set of ports or error, and its duration."""
        query = Query(agent, f"{name}.consul", "SRV")
        self._pending.append(_Pending(query, scheduler.now, on_answer))

    def advance(self, duration_s):
        ends_at = scheduler.now + duration_s
        while self._pending and scheduler.now < ends_at:
            self._collect()
        scheduler.run(max(0, ends_at - scheduler.now))

    def finish(self):
        """Advance the clock until each lookup has been answered or has timed out."""
        while self._pending:
            self._collect()

    def _collect(self):
        scheduler.run(RESOLUTION_S)
        pending, self._pending = self._pending, []
        for lookup in pending:
            took_s = scheduler.now - lookup.sent_at
            if lookup.query.is_done():
                code, ports = lookup.query.wait()
                lookup.on_answer(set(ports) or {code}, took_s)
            elif took_s >= DNS_TIMEOUT_S:
                lookup.query.cancel()
                lookup.on_answer({"TIMEOUT"}, took_s)
            else:
                self._pending.append(lookup)
