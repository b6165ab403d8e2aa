"""Sends this agent's lookup statistics to all servers.

A report has only the rows that changed, and goes out:

| when | with |
| --- | --- |
| `INTERVAL_S` after the last one, if a row is new or its result changed | all changed rows |
| the same, during a flood of names that never existed | the newest `FLOOD_ROWS_MAX` of them |
| every `HEARTBEAT_S` | the rows that were used after a long pause, or that failed again |
| every `REFRESH_S` | all changed rows |

A server that has missed a report, for example because it restarted, asks for all rows.
`acl/report_sync.py` is not used, because it sends all data every time.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from svcmesh.diagnostics.lookups.messages import LookupReport
from svcmesh.diagnostics.lookups.recorder import Change, LookupRecorder
from svcmesh.diagnostics.lookups.table import Row
from svcmesh.errors import SvcmeshError
from svcmesh.net.rpc import Address, RpcPool

logger = logging.getLogger("agent.lookups")

INTERVAL_S: Final = 10.0
HEARTBEAT_S: Final = 30.0
REFRESH_S: Final = 280.0
"""Leaves a margin to the documented five minutes."""
TIMEOUT_S: Final = 4.0
QUICK_RETRIES: Final = 3
"""After this many failed reports in a row, the next attempt waits for `HEARTBEAT_S`."""
UNKNOWN_BUDGET_ROWS: Final = 512
"""How many rows per `REFRESH_S` may be sent only because of names that never existed."""
FLOOD_ROWS_MAX: Final = 32


class LookupReporter:
    """Decides when to report which rows, and sends them."""

    def __init__(
        self,
        recorder: LookupRecorder,
        calls: RpcPool,
        servers: Callable[[], Sequence[Address]],
        *,
        node_name: str,
        first_number: int,
        wall_clock: Callable[[], float],
    ) -> None:
        """`servers` returns the other live servers that accept reports."""
        self._recorder, self._calls, self._servers = recorder, calls, servers
        self._node_name, self._number, self._wall_clock = node_name, first_number, wall_clock
        self._sent_at = self._refreshed_at = -inf
        self._budget_rows = float(UNKNOWN_BUDGET_ROWS)
        self._failures = 0
        self._reached: set[Address] = set()
        """The servers that accepted the last report."""
        self._table_id: int | None = None
        """The table that the servers may have rows of, or None."""

    def assume_reported(self, table_id: int) -> None:
        """Note that an earlier run of this agent may have reported the table with this ID."""
        self._table_id = table_id

    @property
    def has_news(self) -> bool:
        """Whether a change should reach the servers before the next refresh."""
        return self._recorder.counts.is_enabled and self._recorder.urgency > Change.COUNTS

    def is_due(self, now: float) -> bool:
        """Return whether `report` should be called."""
        recorder, waited_s = self._recorder, now - self._sent_at
        is_enabled = recorder.counts.is_enabled
        if waited_s < INTERVAL_S or (not is_enabled and self._table_id is None):
            return False
        if not (servers := self._servers()):
            return False
        if waited_s >= HEARTBEAT_S:
            return True
        if self._failures >= QUICK_RETRIES and not self._reached:
            return False
        return (
            not is_enabled
            or recorder.urgency is Change.RESULT
            or recorder.table_id != self._table_id
            or now - self._refreshed_at >= REFRESH_S
            or (self._failures < QUICK_RETRIES and not self._reached.issuperset(servers))
        )

    async def report(self, now: float) -> None:
        """Send a report to each server, with the current task's ACL token. Failures are logged."""
        recorder, servers = self._recorder, self._servers()
        is_enabled, packed = recorder.counts.is_enabled, b""
        if is_enabled:
            packed = recorder.snapshot(self._take_changes(now)).pack()
            self._table_id = recorder.table_id
        self._sent_at = now
        self._number += 1
        report = self._message(packed, is_complete=False)
        accepted = await asyncio.gather(*(self._send(server, report) for server in servers))
        self._reached = {server for server, is_ok in zip(servers, accepted, strict=True) if is_ok}
        self._failures = 0 if all(accepted) else self._failures + 1
        if not is_enabled and all(accepted):
            self._table_id = None

    def _take_changes(self, now: float) -> list[Row]:
        """Return the rows for the next report, and mark them as reported."""
        recorder, changes = self._recorder, self._recorder.changes
        earned_rows = UNKNOWN_BUDGET_ROWS * min(1.0, (now - self._sent_at) / REFRESH_S)
        self._budget_rows = min(self._budget_rows + earned_rows, UNKNOWN_BUDGET_ROWS)
        changed = [row for row in recorder.table if row.key in changes] if changes else []
        news = [row for row in changed if changes[row.key] is Change.RESULT]
        if now - self._refreshed_at >= REFRESH_S or any(row.has_existed for row in news):
            rows, self._refreshed_at = changed, now
        elif news and self._budget_rows > 0:
            rows, self._refreshed_at = changed, now
            self._budget_rows -= len(rows)
        else:
            resumed = [row for row in changed if changes[row.key] is Change.RESUMED]
            unknown = [row for row in resumed if not row.has_existed] + news
            rows = [row for row in resumed if row.has_existed] + unknown[-FLOOD_ROWS_MAX:]
        if rows is changed:
            changes.clear()
        else:
            for row in rows:
                del changes[row.key]
        recorder.urgency = Change.COUNTS
        return rows

    async def _send(self, server: Address, report: LookupReport) -> bool:
        """Send a report, then all rows if the server asks for them. Return True on success."""
        try:
            if await self._calls.call(server, report, timeout_s=TIMEOUT_S):
                return True
            if not self._recorder.counts.is_enabled:
                return False
            report = self._message(self._recorder.snapshot().pack(), is_complete=True)
            return await self._calls.call(server, report, timeout_s=TIMEOUT_S)
        except SvcmeshError as error:
            logger.debug("failed to report lookup statistics to a server: %s", error)
            return False

    def _message(self, packed: bytes, *, is_complete: bool) -> LookupReport:
        now_utc = round(self._wall_clock())
        return LookupReport(self._node_name, self._number, is_complete, now_utc, packed)
