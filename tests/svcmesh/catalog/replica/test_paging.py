"""No page boundary separates a service from its check."""

import pytest

from svcmesh.catalog.records import Body, CheckRecord, NodeId, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.log import Log
from svcmesh.catalog.replica.paging import next_page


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
