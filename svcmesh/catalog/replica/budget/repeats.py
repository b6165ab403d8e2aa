"""Tells a write loop from a host that has many different changes, such as short jobs."""

from typing import Final

from svcmesh.catalog.records import Kind
from svcmesh.catalog.replica.budget.limits import BROADCASTS_PER_S
from svcmesh.catalog.replica.entries import Entry
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.send_budget import SendBudget

ORDINARY_REWRITES: Final = 3
"""A job's check passes, fails and is deleted. Further writes of a record are *repeats*."""
REPEATS_BURST: Final = 20
RECORDS_MAX: Final = 65_536


class RepeatDetector:
    def __init__(self, *, now: float) -> None:
        self._rewrites: BoundedDict[int, int] = BoundedDict(RECORDS_MAX)
        """How often each live record has been replaced, by the hash of its key."""
        self._allowance = SendBudget.full(BROADCASTS_PER_S, REPEATS_BURST, now=now)
        self._last_kind = ""

    def note_write(self, entry: Entry, old: Entry | None, *, sent_through: int, now: float) -> bool:
        """Return whether a write is a repeat, and the repeats alone exceed the rate of broadcasts.

        The write has replaced `old`. Its log has been broadcast up to `sent_through`.
        """
        last_kind, self._last_kind = self._last_kind, entry.key.kind
        # Every external registration also writes its node.
        if old is None or (entry.key.kind == Kind.NODE and last_kind != Kind.NODE):
            return False
        is_repeat = self._count_rewrite(entry, old) > ORDINARY_REWRITES
        # A loop that always uses new IDs removes instances before other agents have seen them.
        is_deregistration = entry.key.kind == Kind.SERVICE and entry.raw is None
        is_repeat |= is_deregistration and sent_through < old.seq < entry.seq
        if not is_repeat:
            return False
        if self._allowance.free_at(now=now) > now:
            return True
        self._allowance.spend(1, now=now)
        return False

    def _count_rewrite(self, entry: Entry, old: Entry) -> int:
        """Return how often the record was replaced. A deleted one has had its ordinary rewrites."""
        key = hash(entry.key)
        count = 1 + self._rewrites.pop(key, ORDINARY_REWRITES if old.raw is None else 0)
        if entry.raw is not None:
            self._rewrites[key] = count
        return count
