"""Tracks the logs whose writers report that their budget delays broadcasts.

The writer and the servers are ahead of those broadcasts. If other agents fetched the difference in
every anti-entropy round, the budget would save nothing.
"""

from math import inf
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.messages import Busiest, Page, Summaries, Summary
from svcmesh.lib.loop.bounded_dict import BoundedDict

DELAY_VALID_S: Final = 1.5
"""Anti-entropy resumes after this long without a `Delay`, as when the writer has crashed."""
BUSIEST_VALID_S: Final = 10.0
LOGS_MAX: Final = 1024
SEEN_PAGES_MAX: Final = 8192


class _DelayedLog(Struct):
    sent_through: int = 0
    heard_at: float = -inf
    busiest: Busiest | None = None
    busiest_at: float = -inf


class DelayedLogs:
    def __init__(self) -> None:
        self._logs: BoundedDict[tuple[bool, Origin], _DelayedLog] = BoundedDict(LOGS_MAX)
        self._seen: BoundedDict[int, None] = BoundedDict(SEEN_PAGES_MAX)

    def note(self, page: Page, *, now: float) -> bool:
        """Handle a broadcast page. Return True if it has a `Delay` that was not seen before."""
        delay, key = page.delay, (page.is_external, page.origin)
        if delay is None and (log := self._logs.get(key)) is not None:
            # The delay has ended, so it does not explain a gap before this page.
            log.sent_through = max(log.sent_through, page.needs)
        if delay is None or (identity := hash((key, delay.number))) in self._seen:
            return False
        self._seen[identity] = None
        log = self._logs[key] = self._logs.get(key) or _DelayedLog()
        log.sent_through, log.heard_at = max(log.sent_through, delay.sent_through), now
        if delay.busiest is not None:
            log.busiest, log.busiest_at = delay.busiest, now
        return True

    def note_announced(self, sender_id: NodeId, message: Summaries) -> None:
        """Count a writer's announcement of large records as their broadcast."""
        for summary in () if message.buckets else message.summaries:
            log = self._logs.get((summary.is_external, summary.origin))
            if log is not None and summary.origin.node_id == sender_id:
                log.sent_through = max(log.sent_through, summary.through)

    def is_caught_up(self, part: Summary | Page, through: int, *, now: float) -> bool:
        """Return whether the log of `part` is delayed, and `through` covers its broadcasts."""
        log = self._logs.get((part.is_external, part.origin))
        if log is None or now - log.heard_at >= DELAY_VALID_S:
            return False
        return through >= log.sent_through

    def external_writers(self, *, now: float) -> set[NodeId]:
        """Return the agents whose writes of external records are delayed."""
        return {
            origin.node_id
            for (is_external, origin), log in self._logs.items()
            if is_external and now - log.heard_at < DELAY_VALID_S
        }

    def as_broadcast(self, summary: Summary, *, now: float) -> Summary:
        """Return `summary` without delayed writes, because an agent that lacks them is not late."""
        if not self.is_caught_up(summary, summary.through, now=now):
            return summary
        log = self._logs[summary.is_external, summary.origin]
        return replace(summary, through=log.sent_through, hash=0)

    def at_budget(self, *, now: float) -> dict[NodeId, Busiest]:
        """Return the agents that stay at their budget, each with what it writes most."""
        return {
            origin.node_id: log.busiest
            for (_, origin), log in sorted(self._logs.items())
            if log.busiest is not None and now - log.busiest_at < BUSIEST_VALID_S
        }
