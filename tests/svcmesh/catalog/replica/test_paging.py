"""How records are split into pages. No page boundary separates a service from its check."""

import pytest

from svcmesh.catalog.records import Body, CheckRecord, NodeId, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.messages import Page
from svcmesh.catalog.replica.paging import advance, loose_pages, next_page, size_bytes


def page_sizes(bodies: list[Body], *, per_page: int, are_deleted: bool = False) -> list[int]:
    """Return the entry counts of the pages for `bodies`, with room for `per_page` and a half."""
    log = Log(Origin(NodeId("n1"), 1))
    for seq, body in enumerate(bodies, 1):
        content = (None, None) if are_deleted else (encode_body(body), body)
        log.put(Entry(body_key(body), seq, *content))
        log.advance(seq - 1, seq)
    budget_bytes = int((per_page + 0.5) * next(log.entries()).size_bytes)
    sizes, after = [], 0
    while after < log.through:
        page = next_page(log, after, budget_bytes, is_external=False)
        sizes.append(len(page.entries))
        after = page.through
    return sizes


def instance(name: str, *, checked: str = "") -> list[Body]:
    check = CheckRecord(name, "x" * 200, "critical", service_id=checked or name)
    return [check, ServiceRecord(name, "x" * 200)]


@pytest.mark.parametrize(("per_page", "sizes"), [(3, [2, 2]), (1, [1, 1, 1, 1])])
def test_check_travels_with_its_service_if_both_fit(per_page: int, sizes: list[int]) -> None:
    assert page_sizes(instance("a") + instance("b"), per_page=per_page) == sizes


def test_deletion_of_a_service_travels_with_that_of_its_check() -> None:
    bodies = instance("a")[::-1] + instance("b")[::-1]
    assert page_sizes(bodies, per_page=3, are_deleted=True) == [2, 2]


def test_unrelated_records_fill_the_page() -> None:
    assert page_sizes(instance("a") + instance("b", checked="c"), per_page=3) == [3, 1]


def log_of(*records: Body | tuple[Body], loose: int = 0) -> Log:
    """Return a log in which a tuple is a tombstone, and the last `loose` entries follow a gap."""
    log = Log(Origin(NodeId("n1"), 1))
    log.advance(0, len(records) - loose)
    for seq, record in enumerate(records, 1):
        body = record[0] if isinstance(record, tuple) else record
        content = (encode_body(body), body) if body is record else (None, None)
        log.put(Entry(body_key(body), seq + (seq > log.through), *content))
    return log


CHECK, SERVICE = instance("a")
FILLER, OTHER_CHECK = ServiceRecord("filler", "x"), CheckRecord("other", "x", "critical")


@pytest.mark.parametrize(
    ("first", "second", "are_together"),
    [
        (CHECK, SERVICE, True),
        ((SERVICE,), (CHECK,), True),
        ((SERVICE,), CHECK, False),
        ((CHECK,), (SERVICE,), False),
        (SERVICE, CHECK, False),
        (SERVICE, ServiceRecord("b", "x"), False),
        (CheckRecord("b", "x", "critical", service_id="other"), OTHER_CHECK, False),
    ],
)
def test_page_ends_early_only_to_keep_a_check_with_its_service(first, second, are_together) -> None:
    log = log_of(FILLER, first, second)
    budget_bytes = sum(entry.size_bytes for entry in log.entries()) - 1
    page = next_page(log, 0, budget_bytes, is_external=False)
    assert page.through == len(page.entries) == (1 if are_together else 2)


def test_size_of_a_page_includes_all_of_its_records() -> None:
    log = log_of(*instance("a"), *instance("b"))
    assert size_bytes(next_page(log, 0, 10_000, is_external=False)) > log.size_bytes


def test_out_of_order_records_get_a_page_each_within_the_budget() -> None:
    log = log_of(FILLER, CHECK, SERVICE, OTHER_CHECK, loose=3)
    pages = loose_pages(log, 0, 10_000, is_external=False)
    assert [(page.after, page.through) for page in pages] == [(2, 3), (3, 4), (4, 5)]
    assert loose_pages(log, 0, size_bytes(pages[0]), is_external=False) == pages[:1]
    assert loose_pages(log, 3, 10_000, is_external=False) == pages[1:]


@pytest.mark.parametrize(
    ("after", "floor", "is_full", "through"),
    [(0, 2, False, 9), (0, 3, False, 2), (3, 0, False, 2), (0, 3, True, 9)],
)
def test_delta_does_not_cover_its_senders_purged_tombstones(after, floor, is_full, through) -> None:
    log = log_of(CHECK, SERVICE)
    advance(log, Page(False, log.origin, 0, floor, after, 9, is_full, ()))
    assert log.through == through
