"""Keeps long check outputs from delaying changes of status. No I/O.

When a shared dependency fails, thousands of checks return error pages at once. An agent therefore
publishes each new status with only the start of its output, and holds the whole record back.

All agents share one budget for the records that follow. Every agent receives every broadcast, so
each can charge the long outputs that it sees to its own copy of the budget. It publishes its own
at random times, and only while that copy is not used up.
"""

from collections.abc import Callable, Iterable
from math import inf
from random import Random
from typing import Final

from msgspec.structs import replace

from svcmesh.catalog.records import Body, CheckRecord
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry
from svcmesh.catalog.replica.messages import Page
from svcmesh.lib.loop.send_budget import SendBudget

SHORT_BYTES: Final = 256
"""The start of an output that is published with the status. The change history keeps less."""
LONG_BYTES_IN_TREE: Final = 384
"""A longer output is held back in a large pool, where changes share packets."""
LONG_BYTES_IN_SMALL_POOL: Final = 768
"""The same in a small pool, where a record only has to fit in a datagram."""

POOL_BYTES_PER_S: Final = 200_000
"""The rate at which all agents together publish long outputs, and the budget's burst."""
PAUSE_S_PER_PEER: Final = 0.002
"""The longest random pause before an agent's next turn. It grows with the pool, so that few agents
take a turn before they have seen each other's outputs."""
TURN_BYTES_MIN: Final = 2048
TURN_BYTES_MAX: Final = 32_768
"""An agent's turns double in size up to this, for as long as the budget lasts."""


class LongOutputs:
    """The local checks whose published record does not have their whole, current output yet."""

    def __init__(
        self, config: ReplicaConfig, *, peer_count: Callable[[], int], now: float, rng: Random
    ) -> None:
        self.turn_at = inf
        """When `take_turn` is due, or infinity."""
        self._config, self._peer_count, self._rng = config, peer_count, rng
        self._held: dict[str, CheckRecord] = {}
        """Keyed by check ID, oldest first. Only the output differs from the published record."""
        self._budget = SendBudget.full(POOL_BYTES_PER_S, POOL_BYTES_PER_S, now=now)
        self._turn_bytes = TURN_BYTES_MIN

    def hold(self, check: CheckRecord, published: Body | None, *, now: float) -> CheckRecord:
        """Return the record to publish now, and hold `check` back if its output is long.

        If nothing but the output has changed, the result is the `published` record.
        """
        if not self.is_long(check):
            self.discard(check.id)
            return check
        self._held[check.id] = check
        if self.turn_at == inf:
            self._turn_bytes = TURN_BYTES_MIN
            self._schedule(now)
        if isinstance(published, CheckRecord) and differs_only_in_output(check, published):
            return published
        return shortened(check)

    def discard(self, check_id: str) -> None:
        """Forget the held record of a check, if any, because a later write replaces it."""
        self._held.pop(check_id, None)

    def note_broadcast(self, pages: Iterable[Page], *, now: float) -> None:
        """Charge the long outputs in pages that came down the tree to the budget."""
        size_bytes = sum(
            len(entry.raw or b"")
            for page in pages
            for entry in page.entries
            if has_long_output(entry)
        )
        self._budget.spend(size_bytes, now=now)

    def take_turn(self, *, now: float) -> list[CheckRecord]:
        """Remove and return the records to publish now, and schedule the next turn."""
        due: list[CheckRecord] = []
        if self._budget.free_at(now=now) > now:
            self._turn_bytes = TURN_BYTES_MIN
        else:
            room_bytes = self._turn_bytes
            while self._held and room_bytes > 0:
                due.append(self._held.pop(next(iter(self._held))))
                room_bytes -= len(_encoded(due[-1].output))
            self._turn_bytes = min(2 * self._turn_bytes, TURN_BYTES_MAX)
        self._schedule(now)
        return due

    def is_long(self, check: CheckRecord) -> bool:
        """Return whether the output of `check` would delay its status in a pool of this size."""
        peers = self._peer_count()
        is_small = peers <= self._config.broadcast_peers_max
        bytes_max = LONG_BYTES_IN_SMALL_POOL if is_small else LONG_BYTES_IN_TREE
        return peers > 0 and len(_encoded(check.output)) > bytes_max

    def _schedule(self, now: float) -> None:
        pause_s = self._rng.random() * self._peer_count() * PAUSE_S_PER_PEER
        self.turn_at = self._budget.free_at(now=now) + pause_s if self._held else inf


def has_long_output(entry: Entry) -> bool:
    """Return whether `entry` is a check with an output that is long in a large pool."""
    body = entry.body
    return isinstance(body, CheckRecord) and len(_encoded(body.output)) > LONG_BYTES_IN_TREE


def differs_only_in_output(check: CheckRecord, other: CheckRecord) -> bool:
    return replace(other, output=check.output) == check


def shortened(check: CheckRecord) -> CheckRecord:
    """Return `check` with only the start of its output."""
    output = _encoded(check.output)
    start = output[:SHORT_BYTES].decode(errors="ignore")
    return replace(check, output=f"{start} ... (shortened from {len(output)} bytes)")


def _encoded(output: str) -> bytes:
    return output.encode(errors="replace")
