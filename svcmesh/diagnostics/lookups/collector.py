"""The lookup statistics of all agents, as a server keeps them in memory. No I/O.

The rows of an agent that has failed or left are kept until they expire, because its host may need
the same services when it returns. They are stored encoded, which takes a sixth of the memory.
"""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from svcmesh.diagnostics.lookups.demand import asking_until_utc
from svcmesh.diagnostics.lookups.messages import LookupReport
from svcmesh.diagnostics.lookups.table import RETENTION_S, LookupTable, Result, Row, Snapshot
from svcmesh.errors import SvcmeshError

REPORTS_BYTES_MAX: Final = 64 * 1024 * 1024
"""The limit for all agents together."""
OVERHEAD_BYTES: Final = 512
"""Charged for each agent, which also limits their number."""
SILENT_S: Final = 75.0
"""An agent counts as not reporting after this long, in which it has missed two heartbeats."""
CLOCK_TOLERANCE_S: Final = 1
"""A smaller difference between two clocks cannot be told from rounding and network delay."""

_ROWS: Final = msgspec.msgpack.Decoder(list[Row])


class ReportsFullError(SvcmeshError):
    """The reports of the agents that are still reporting use all of `REPORTS_BYTES_MAX`."""


class AgentRows(Struct, frozen=True, gc=False):
    """One agent's lookup statistics, as stored on a server. Times are on the server's clock."""

    table_id: int
    number: int
    """The number of the latest report."""
    received_at: float
    known_since_utc: int
    packed: bytes
    packed_failing: bytes
    """The rows whose latest lookup failed, or was for a service that was down."""
    packed_asking: bytes
    """The failing rows whose clients were still asking at the time of the report."""
    asking_until_utc: int
    """When the last of those clients stops counting as asking."""

    @staticmethod
    def of(snapshot: Snapshot, *, number: int, now: float, now_utc: int) -> AgentRows:
        """Encode a snapshot that has all of an agent's rows."""
        packed = msgspec.msgpack.encode(snapshot.rows)
        failing = msgspec.msgpack.encode([*filter(_is_failing, snapshot.rows)])
        asking = [row for row in snapshot.rows if asking_until_utc(row) > now_utc]
        return AgentRows(
            snapshot.table_id,
            number,
            now,
            snapshot.known_since_utc,
            packed,
            failing,
            msgspec.msgpack.encode(asking),
            max(map(asking_until_utc, asking), default=0),
        )

    @property
    def size_bytes(self) -> int:
        return OVERHEAD_BYTES + sum(
            map(len, (self.packed, self.packed_failing, self.packed_asking))
        )

    def rows(self) -> list[Row]:
        return _ROWS.decode(self.packed)

    def failing_rows(self) -> list[Row]:
        return _ROWS.decode(self.packed_failing)

    def asking_rows(self, now_utc: int) -> list[Row]:
        return _ROWS.decode(self.packed_asking) if now_utc < self.asking_until_utc else []

    def is_reporting(self, now: float) -> bool:
        return now - self.received_at < SILENT_S


class LookupCollector:
    """Merges the agents' reports."""

    def __init__(self) -> None:
        self._agents: dict[str, AgentRows] = {}
        """By node name, the least recently heard from first."""
        self._size_bytes = 0
        self.dropped_utc = 0
        """When the rows of a silent agent were last dropped for lack of room."""

    def agents(self, *, now: float) -> Mapping[str, AgentRows]:
        """Return the rows of each agent. Later reports do not change the result."""
        for node, agent in [*self._agents.items()]:
            if now - agent.received_at < RETENTION_S:
                break
            self.remove(node)
        return dict(self._agents)

    def remove(self, node: str) -> None:
        if (agent := self._agents.pop(node, None)) is not None:
            self._size_bytes -= agent.size_bytes

    def accept_untrusted(self, report: LookupReport, *, now: float, now_utc: int) -> bool:
        """Apply a report. Return False, and change nothing, if an earlier one is missing.

        Raises:
            DecodeError: The report is malformed. Nothing was changed.
            ReportsFullError: There is no room for the report.
        """
        if not report.packed:
            self.remove(report.node)
            return True
        snapshot = Snapshot.unpack_untrusted(report.packed)
        old = self._agents.get(report.node)
        if old is not None and old.table_id != snapshot.table_id:
            old = None
        if not report.is_complete and (old is None or old.number != report.number - 1):
            return False
        offset_s = now_utc - report.now_utc
        snapshot.shift(offset_s if abs(offset_s) > CLOCK_TOLERANCE_S else 0, now_utc=now_utc)
        if old is not None and not snapshot.rows:
            since_utc = snapshot.known_since_utc
            new = replace(old, number=report.number, received_at=now, known_since_utc=since_utc)
        else:
            # Even a complete report is merged, because an agent that crashes loses its newest rows.
            table = LookupTable(snapshot.rows if old is None else old.rows() + snapshot.rows)
            snapshot.rows = [row for row in table if row.last_utc >= now_utc - RETENTION_S]
            new = AgentRows.of(snapshot, number=report.number, now=now, now_utc=now_utc)
        self._store(report.node, new, now_utc)
        return True

    def _store(self, node: str, new: AgentRows, now_utc: int) -> None:
        while self._size_with(node, new) > REPORTS_BYTES_MAX:
            name, oldest = next(iter(self._agents.items()))
            if oldest.is_reporting(new.received_at):
                raise ReportsFullError(f"cannot store the lookup statistics of {node}: no room")
            self.remove(name)
            self.dropped_utc = now_utc
        self.remove(node)
        self._agents[node] = new
        self._size_bytes += new.size_bytes

    def _size_with(self, node: str, new: AgentRows) -> int:
        old = self._agents.get(node)
        return self._size_bytes + new.size_bytes - (0 if old is None else old.size_bytes)


def _is_failing(row: Row) -> bool:
    is_typo = row.result is Result.UNKNOWN and not row.has_existed
    return not (row.is_remote or is_typo) and row.is_failing
