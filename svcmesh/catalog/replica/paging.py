"""Splitting one writer's catalog records into pages, and tracking which pages have arrived."""

from msgspec.structs import replace

from svcmesh.catalog.records import CheckRecord, Kind
from svcmesh.catalog.replica.entries import Entry
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Page

PAGE_BYTES = 64
"""Approximate encoded size of a page without its entries, a summary, or a want."""


def size_bytes(page: Page) -> int:
    """Return the approximate encoded size of a page."""
    return PAGE_BYTES + sum(entry.size_bytes for entry in page.entries)


def next_page(
    log: Log, after: int, budget_bytes: int, *, is_external: bool, is_full: bool = False
) -> Page:
    """Return a page of the records after sequence `after`, up to about `budget_bytes`.

    The first record is included whatever its size.
    """
    entries, through = log.page(after, budget_bytes)
    if len(entries) > 1 and through < log.through:
        following, _ = log.page(through, 0)
        if following and _belong_together(entries[-1], following[0]):
            entries.pop()
            through = entries[-1].seq
    page = Page(
        is_external, log.origin, log.base, log.floor, after, through, is_full, tuple(entries)
    )
    return with_head(page, log.through)


def with_head(page: Page, head: int) -> Page:
    """Set `Page.head` if later writes up to `head` may have replaced writes in the page's range."""
    has_every_write = len(page.entries) == page.through - page.after
    if page.is_external or has_every_write or head <= page.needs:
        return page
    return replace(page, head=head)


def _belong_together(first: Entry, second: Entry) -> bool:
    """Return whether `second` without `first` would leave a service without its check.

    Such a service appears healthy, and a page can be lost or overtaken by the next one.
    """
    if first.raw is None:
        is_deletion = second.raw is None
        return is_deletion and (first.key.kind, second.key.kind) == (Kind.SERVICE, Kind.CHECK)
    is_service = second.key.kind == Kind.SERVICE
    check = first.body
    return is_service and isinstance(check, CheckRecord) and check.service_id == second.key.id


def loose_pages(log: Log, after: int, budget_bytes: int, *, is_external: bool) -> list[Page]:
    """Return one page per out-of-order entry after `after`, up to about `budget_bytes`."""
    pages: list[Page] = []
    for entry in log.loose(after):
        if budget_bytes <= 0:
            break
        before = entry.seq - 1
        page = Page(
            is_external, log.origin, log.base, log.floor, before, entry.seq, False, (entry,)
        )
        pages.append(page)
        budget_bytes -= size_bytes(page)
    return pages


def covered_after(page: Page) -> int:
    """Return the sequence after which `page` has all of its sender's records and tombstones."""
    # A delta that starts below the sender's floor is missing the purged tombstones.
    return page.after if page.is_full else max(page.after, page.floor)


def advance(log: Log, page: Page) -> None:
    """Record in `log` that no catalog record is missing in the range that `page` fully covers."""
    log.advance(covered_after(page), page.through)
