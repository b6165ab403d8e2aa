"""Requests lost broadcast pages as soon as a later page reveals the gap. No I/O.

Withdrawals apply despite a gap, so until it is filled, a service can lack both its old instance and
its new one. An agent asks the peer that sent it the later page. If many agents miss one datagram,
each peer is therefore asked only by the agents that it sends to. Anti-entropy repairs the rest.
"""

from collections import defaultdict
from collections.abc import Callable
from math import inf
from typing import Final

from msgspec import Struct

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.local_state import ReplicaState
from svcmesh.catalog.replica.messages import Page, Summary
from svcmesh.catalog.replica.repair.anti_entropy import AntiEntropy
from svcmesh.lib.loop.bounded_dict import BoundedDict

REORDERING_S: Final = 0.005
"""How long a missing page may still arrive after a later one. Each further wait doubles."""
NEXT_PAGE_S: Final = 0.05
"""How long to wait for the next page of a batch, if the earlier ones cannot be shown without it."""
WAIT_S_MAX: Final = 1.0
"""A gap that cannot be requested for about this long is left to anti-entropy."""
TREE_REQUESTS: Final = 4
"""A parent in the tree may have the same gap, and does not pass on what it fetches."""
GAPS_MAX: Final = 64


class _Gap(Struct):
    sender: str | None
    requests_left: int
    after: int = 0
    """The sequence number at which the furthest page begins."""
    through: int = 0
    """The sequence number that the log must reach to show all pages."""
    wait_s: float = REORDERING_S
    due_at: float = inf


class Gaps:
    """The logs with a gap. `source_of(sender, writer)` returns the peer to ask, if there is one."""

    def __init__(
        self,
        state: ReplicaState,
        anti_entropy: AntiEntropy,
        source_of: Callable[[str | None, NodeId], str | None],
    ) -> None:
        self.has_backlog: Callable[[], bool] = lambda: False
        """Whether broadcasts wait in the inbox. They may fill a gap, and a reply would add work."""
        self._state, self._anti_entropy, self._source_of = state, anti_entropy, source_of
        self._gaps: BoundedDict[tuple[bool, Origin], _Gap] = BoundedDict(GAPS_MAX)

    @property
    def deadline_at(self) -> float:
        """When `handle_timer` is due, or infinity."""
        return min(gap.due_at for gap in self._gaps.values()) if self._gaps else inf

    def note_page(self, sender: str | None, page: Page, *, by_tree: bool, now: float) -> None:
        """Handle a broadcast page that was just applied. `sender` is None at the tree's root."""
        key = page.is_external, page.origin
        gap = self._gaps.pop(key, None) or _Gap(sender, TREE_REQUESTS if by_tree else 1)
        gap.after = max(gap.after, page.after)
        gap.through = max(gap.through, page.needs)
        received_through = self._received_through(*key)
        if received_through >= gap.through:
            return
        if received_through < gap.after:
            gap.due_at = min(gap.due_at, now + gap.wait_s)
        else:
            gap.due_at = now + NEXT_PAGE_S
        self._gaps[key] = gap

    def handle_timer(self, *, now: float) -> None:
        """Request the gaps that are due, in one message for each peer."""
        if not self._gaps:
            return
        due = [(key, gap) for key, gap in self._gaps.items() if now >= gap.due_at]
        wanted: defaultdict[str, list[Summary]] = defaultdict(list)
        for key, gap in due:
            is_external, origin = key
            peer = self._source_of(gap.sender, origin.node_id)
            if peer is None or self._received_through(*key) >= gap.through:
                del self._gaps[key]
                continue
            version = Summary(is_external, origin, gap.through, 0, 0, 0)
            if not self.has_backlog() and self._anti_entropy.may_fetch(peer, version, now=now):
                wanted[peer].append(version)
                gap.requests_left -= 1
            gap.wait_s *= 2
            gap.due_at = now + gap.wait_s
            if not gap.requests_left or gap.wait_s > WAIT_S_MAX:
                del self._gaps[key]
        for peer, versions in wanted.items():
            self._anti_entropy.fetch(peer, tuple(versions), now=now)

    def _received_through(self, is_external: bool, origin: Origin) -> float:
        """Return where the first gap in a log begins, or infinity if readers do not see the log."""
        state = self._state
        log = state.external.log(origin) if is_external else state.own.log(origin.node_id)
        if log is None or log.origin != origin or not log.has_base:
            return inf
        return log.received_through
