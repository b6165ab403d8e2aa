"""Records when this agent last saw each ACL token. No I/O.

The record is only shown to operators (`usage_reports.py`), and no decision depends on it.
"""

from typing import Annotated, Final

from msgspec import Meta, Struct

TOKENS_MAX: Final = 1000
"""The size of each table. The token that was seen longest ago is evicted first."""
PRECISION_S: Final = 60
"""Times are rounded down to this, so that most uses leave the record unchanged."""

type UnixTime = Annotated[int, Meta(ge=0, lt=2**37)]
"""Wall-clock seconds, up to a year that can still be formatted."""
type LastSeen = dict[str, UnixTime]
"""The time of each token's last use, by accessor ID, the least recent use first."""


class SavedUsage(Struct, frozen=True):
    """The part of the record that survives a restart."""

    since_utc: UnixTime
    direct: LastSeen


class TokenUsage:
    """The last use of each token, other than the agent's own."""

    def __init__(self, *, now_utc: float) -> None:
        self.pending_direct: set[str] = set()
        self.pending_forwarded: set[str] = set()
        """The accessor IDs that were used since the last `collect`.

        The resolver adds to these itself, because a call or a clock would slow cached responses.
        """
        self.since_utc = int(now_utc)
        """`direct` has every token that was used since this time."""
        self.direct: LastSeen = {}
        """The uses by this agent's own clients."""
        self.forwarded: LastSeen = {}
        """The uses in RPCs. They are not saved, because idle agents send RPCs too."""

    def collect(self, configured: frozenset[str], *, now_utc: float) -> None:
        """Record the pending uses as happening now, except those of the `configured` tokens."""
        minute_utc = int(now_utc // PRECISION_S * PRECISION_S)
        _record(self.forwarded, self.pending_forwarded - configured, minute_utc)
        for evicted_utc in _record(self.direct, self.pending_direct - configured, minute_utc):
            self.since_utc = max(self.since_utc, evicted_utc + PRECISION_S)
        self.pending_direct.clear()
        self.pending_forwarded.clear()

    def saved(self) -> SavedUsage:
        return SavedUsage(self.since_utc, self.direct)

    def restore(self, saved: SavedUsage) -> None:
        """Continue the record of an earlier run. Call this before the first `collect`."""
        self.since_utc, self.direct = saved.since_utc, saved.direct


def _record(table: LastSeen, accessors: set[str], at_utc: int) -> list[int]:
    """Add uses to a table, and return the times of the tokens that no longer fit into it."""
    for accessor in sorted(accessors):
        if table.get(accessor) != at_utc:
            table.pop(accessor, None)
            table[accessor] = at_utc
    return [table.pop(next(iter(table))) for _ in range(len(table) - TOKENS_MAX)]
