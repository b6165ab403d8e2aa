"""The sender's side of full transfers of external records. No I/O.

A transfer sends one writer's log after another. A record that was already sent can meanwhile be
deleted by a writer whose log comes later. If that tombstone is purged before it is sent, the
receiver keeps the record, and cannot notice. The sender therefore postpones purges during a
transfer, and makes the receiver start again if it had to purge.
"""

from typing import Final

from svcmesh.catalog.replica.config import TRANSFER_FACTOR, ReplicaConfig
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.external.space import ExternalSpace
from svcmesh.catalog.replica.messages import ExternalPage, Page, WantExternal
from svcmesh.catalog.replica.paging import next_page, size_bytes
from svcmesh.lib.loop.bounded_dict import BoundedDict

RECEIVERS_MAX: Final = 8192


class OutgoingTransfers:
    def __init__(self, config: ReplicaConfig) -> None:
        self._config = config
        self._receivers: BoundedDict[str, None] = BoundedDict(RECEIVERS_MAX)
        """The peers that have started a transfer since the last `invalidate`."""
        self._is_active = False
        """Whether a part other than the last was sent since the last purge was due."""

    def next_part(
        self, space: ExternalSpace, peer: str, want: WantExternal, budget_bytes: int
    ) -> ExternalPage:
        """Return the part that `peer` wants, or a reply that makes it start again."""
        if want.cursor is None:
            self._receivers[peer] = None
        elif peer not in self._receivers:
            return _restart_reply(want.cursor)
        part = _read_part(space, want, budget_bytes)
        self._is_active |= part.next_cursor is not None
        return part

    def postpone_purge(self, space: ExternalSpace) -> bool:
        """Return whether to skip the purge that is due, because a transfer is making progress."""
        was_active, self._is_active = self._is_active, False
        per_writer_max = TRANSFER_FACTOR * self._config.tombstones_max
        return (
            was_active
            and space.tombstones <= TRANSFER_FACTOR * self._config.external_records_max
            and all(log.tombstones <= per_writer_max for log in space.logs.values())
        )

    def invalidate(self) -> None:
        """Make all transfers start again, because records are gone without a tombstone."""
        self._receivers.clear()


def _read_part(space: ExternalSpace, want: WantExternal, budget_bytes: int) -> ExternalPage:
    pages: list[Page] = []
    for origin in space.origins_from(want.cursor):
        if pages and budget_bytes <= 0:
            return ExternalPage(tuple(pages), origin, 0)
        log = space.logs[origin]
        after = want.after if origin == want.cursor else 0
        page = next_page(log, after, budget_bytes, is_external=True)
        pages.append(page)
        if page.through < log.through:
            return ExternalPage(tuple(pages), origin, page.through)
        budget_bytes -= size_bytes(page)
    return ExternalPage(tuple(pages), None, 0)


def _restart_reply(origin: Origin) -> ExternalPage:
    """Return two empty pages of a log whose floor differs, as if a purge came between them.

    The protocol has no message for a restart, but receivers of all releases react to this with one.
    """
    pages = tuple(
        Page(True, origin, base=0, floor=floor, after=1, through=1, is_full=False, entries=())
        for floor in (0, 1)
    )
    return ExternalPage(pages, origin, 0)
