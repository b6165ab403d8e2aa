"""Pages of one node's records that cannot be shown yet, and the changes that need not wait. No I/O.

A log keeps only the latest write of each key, so an update moves a record to the end. A page can
therefore have a service whose check is on a later page, or was on a lost one. Such a page waits
until the pages around it add up to a state that the writer really had.
"""

from collections.abc import Iterable, Sequence
from math import inf
from operator import attrgetter
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import CheckRecord, HealthStatus, Kind, ServiceRecord
from svcmesh.catalog.replica.entries import Entry
from svcmesh.catalog.replica.messages import Page

PAGES_MAX: Final = 64
"""With more waiting pages than this, those without a gap between them are merged."""


class WaitingPages(Struct, frozen=True):
    """An immutable collection of pages of one log."""

    pages: tuple[Page, ...] = ()
    """Sorted by `after`. Their ranges may overlap."""

    def has(self, page: Page) -> bool:
        """Return whether a waiting page covers `page`, and needs no later writes than it does."""
        return any(
            one.after <= page.after and page.through <= one.through and one.needs <= page.needs
            for one in self.pages
        )

    def with_page(self, page: Page, *, entries_max: int) -> WaitingPages:
        """Add a page. Beyond the limits, the last pages are left for anti-entropy to refetch."""
        pages = sorted([*self.pages, page], key=attrgetter("after"))
        if len(pages) > PAGES_MAX or _entry_count(pages) > entries_max:
            pages = _merge_adjacent(pages)[: PAGES_MAX // 2]
            while len(pages) > 1 and _entry_count(pages) > entries_max:
                pages.pop()
            if _entry_count(pages) > entries_max:
                pages = [page]
        return WaitingPages(tuple(pages))

    def beyond(self, through: int) -> WaitingPages:
        """Return the pages that a copy which is complete up to `through` still needs."""
        return WaitingPages(tuple(page for page in self.pages if page.through > through))

    def reach(self, through: int, needs_max: float = inf) -> tuple[int, int]:
        """Return where the first gap after `through` begins, and the highest `head` before it.

        Pages that need writes beyond sequence `needs_max` count as missing.
        """
        chain = _chain(self.pages, through, needs_max)
        return (chain[-1].through, max(page.head for page in chain)) if chain else (through, 0)

    def complete_page(self, through: int) -> Page | None:
        """Return one page that leads from `through` to the latest state that has fully arrived."""
        chain = _chain(self.pages, through, inf)
        while any(page.head > chain[-1].through for page in chain):
            chain = _chain(self.pages, through, chain[-1].through)
        return _merge(chain) if chain else None


def may_overtake(entry: Entry, old: Entry | None) -> bool:
    """Return whether `entry` may replace `old` although other writes of its node are missing.

    It may unless it could make an instance look healthier than it is: by adding the instance, or by
    improving or removing a check.
    """
    match entry.body, None if old is None else old.body:
        case ServiceRecord() as new, ServiceRecord() as known:
            # An instance that was deregistered and registered again can have other checks.
            return (new.name, new.create_index) == (known.name, known.create_index)
        case ServiceRecord(), _:
            return False
        case CheckRecord(status=HealthStatus.PASSING), _:
            return False
        case CheckRecord() as check, CheckRecord() as former:
            has_improved = former.status == HealthStatus.CRITICAL and check.status != former.status
            return check.service_id == former.service_id and not has_improved
        case None, _:
            return entry.key.kind != Kind.CHECK
        case _:
            return True


def _chain(pages: Iterable[Page], through: int, needs_max: float) -> list[Page]:
    """Return the pages that continue from `through` without a gap, each further than the last."""
    chain: list[Page] = []
    for page in pages:
        if page.after <= through < page.through and page.needs <= needs_max:
            chain.append(page)
            through = page.through
    return chain


def _merge_adjacent(pages: list[Page]) -> list[Page]:
    merged: list[Page] = []
    while pages:
        merged.append(_merge(_chain(pages, pages[0].after, inf)))
        pages = [page for page in pages if page.through > merged[-1].through]
    return merged


def _merge(chain: Sequence[Page]) -> Page:
    """Return one page with the latest entry of each key in pages that have no gap between them."""
    if len(chain) == 1:
        return chain[0]
    by_seq = attrgetter("seq")
    entries = sorted([entry for page in chain for entry in page.entries], key=by_seq)
    latest = {entry.key: entry for entry in entries}
    return replace(
        chain[0],
        through=chain[-1].through,
        head=max(page.head for page in chain),
        entries=tuple(sorted(latest.values(), key=by_seq)),
    )


def _entry_count(pages: Iterable[Page]) -> int:
    return sum(len(page.entries) for page in pages)
