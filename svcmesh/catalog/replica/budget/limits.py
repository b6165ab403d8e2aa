"""The broadcasts and bytes that the writes in one log may use before they are coalesced.

A start, an import or a rollout writes each record a few times, however many there are, whereas a
loop never ends. The allowed burst therefore grows with the log, and the sustained rate does not.
"""

from typing import Final

from svcmesh.catalog.replica.entries import Entry
from svcmesh.catalog.replica.log import Log
from svcmesh.lib.loop.bounded_dict import BoundedDict

BROADCASTS_PER_S: Final = 5
BYTES_PER_S: Final = 50_000
DEBT_S_MAX: Final = 60
"""The bytes stay used up for at most about this long after the last write."""

BURST_BROADCASTS: Final = 200
BURST_BYTES: Final = 1024 * 1024
BURST_WRITES_PER_RECORD: Final = 4
"""Both bursts grow by the cost of writing every record of the log this often."""
RECORD_OVERHEAD_BYTES: Final = 64
"""The approximate size of a record's key and version."""

HOT_WRITES: Final = 8
HOT_PAUSE_S: Final = 5.0
"""A record is *hot* after `HOT_WRITES` writes without a pause of this length."""
HOT_RECORDS_MAX: Final = 256
"""A loop over more records than this makes none of them hot."""
HOT_BURST_BROADCASTS: Final = 50
"""The burst for broadcasts that have only hot records. It does not grow with the log."""


class _Meter:
    """A leaky bucket: the amount spent beyond a sustained rate."""

    def __init__(self, rate_per_s: float, *, now: float) -> None:
        self._rate_per_s = rate_per_s
        self._level, self._updated_at = 0.0, now
        self._log_size_max = 0
        """The peak since the bucket was last empty, so that deletions do not shrink the burst."""

    def level(self, *, now: float) -> float:
        return max(0.0, self._level - (now - self._updated_at) * self._rate_per_s)

    def add(self, amount: int, *, now: float) -> None:
        self._level, self._updated_at = self.level(now=now) + amount, now

    def note_log_size(self, size: int, *, is_idle: bool, now: float) -> None:
        is_new_burst = is_idle and not self.level(now=now)
        self._log_size_max = size if is_new_burst else max(size, self._log_size_max)

    def exceeds_log(self, size_min: int, *, now: float) -> bool:
        return self.level(now=now) > max(size_min, self._log_size_max)

    def exceeds(self, burst: int, *, now: float) -> bool:
        return self.level(now=now) > burst + BURST_WRITES_PER_RECORD * self._log_size_max


class WriteBudget:
    """The budget of one log. It allows or delays a broadcast, and never refuses a write."""

    def __init__(self, *, now: float) -> None:
        self._broadcasts = _Meter(BROADCASTS_PER_S, now=now)
        self._bytes = _Meter(BYTES_PER_S, now=now)
        self._recent: BoundedDict[int, tuple[int, float]] = BoundedDict(HOT_RECORDS_MAX)
        """Each record's number of consecutive writes and last write time, by the key's hash."""
        self._is_idle = self._has_only_hot = True

    def note_write(self, log: Log, entry: Entry, *, now: float) -> None:
        size_bytes = log.size_bytes + RECORD_OVERHEAD_BYTES * log.live
        self._bytes.note_log_size(size_bytes, is_idle=self._is_idle, now=now)
        self._broadcasts.note_log_size(log.live, is_idle=self._is_idle, now=now)
        self._is_idle = False
        # A debt of the log's size lasts from one pass of a periodic job to the next.
        debt_bytes_max = min(size_bytes, DEBT_S_MAX * BYTES_PER_S)
        if not self._bytes.exceeds(BURST_BYTES + debt_bytes_max, now=now):
            self._bytes.add(entry.size_bytes, now=now)
        if self._count_write(hash(entry.key), now) <= HOT_WRITES:
            self._has_only_hot = False

    def _count_write(self, key: int, now: float) -> int:
        count, written_at = self._recent.get(key, (0, now))
        count = count + 1 if now - written_at < HOT_PAUSE_S else 1
        self._recent[key] = count, now
        return count

    def has_broadcasts(self, *, now: float) -> bool:
        if self._has_only_hot:
            return self._broadcasts.level(now=now) <= HOT_BURST_BROADCASTS
        return not self._broadcasts.exceeds(BURST_BROADCASTS, now=now)

    def has_bytes(self, *, now: float) -> bool:
        return not self._bytes.exceeds(BURST_BYTES, now=now)

    def is_rewriting_log(self, *, now: float) -> bool:
        """Return whether the recent writes are large, and larger than an import of the log."""
        return self._bytes.exceeds_log(BURST_BYTES, now=now)

    def spend_broadcast(self, *, now: float) -> None:
        """Charge a broadcast after which no write is waiting."""
        self._broadcasts.add(1, now=now)
        self._is_idle = self._has_only_hot = True
