"""The choice of the checks that are sent before the page of their instance."""

import pytest
from msgspec.structs import replace

from svcmesh.catalog.replica.bodies import body_key
from svcmesh.catalog.replica.budget.early_checks import EarlyChecks
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.messages import Page
from tests.svcmesh.catalog.replica.budget.test_write_budget import (
    CRITICAL,
    MAINTENANCE,
    PASSING,
    check_of,
)
from tests.svcmesh.catalog.replica.rows import check, service

PASSING_A, FAILING_A, FAILING_B = check_of("a"), check_of("a", CRITICAL), check_of("b", CRITICAL)
PASSING_NODE, FAILING_NODE = check("node", PASSING), check("node", CRITICAL)


class Backlog(EarlyChecks):
    def __init__(self, *sent):
        self.entries, self.seq = {}, 0
        super().__init__(self.entries.get)
        self.write(*sent)
        self.clear()

    def write(self, *bodies, node="db", deletes=False):
        """Write or delete records, and return their page."""
        after, written = self.seq, []
        for body in bodies:
            self.seq += 1
            key = body_key(body, node=node)
            entry = Entry(key, self.seq, *((None, None) if deletes else (b"", body)))
            self.note_write(entry, self.entries.get(key))
            self.entries[key] = entry
            written.append(entry)
        return Page(True, Origin("writer", 1), 0, 0, after, self.seq, False, tuple(written))

    def sent_before(self, page):
        return [entry.body for entry in self.take(page)]


@pytest.mark.parametrize(
    ("sent", "in_page", "later", "early"),
    [
        ([], [service("a")], [PASSING_A, FAILING_B, MAINTENANCE], [MAINTENANCE, PASSING_A]),
        ([PASSING_NODE], [service("a")], [FAILING_NODE], [FAILING_NODE]),
        ([replace(FAILING_A, service_id="b")], [service("a")], [FAILING_A], [FAILING_A]),
        ([], [service("a")], [FAILING_NODE, FAILING_B, PASSING_NODE], [FAILING_B, PASSING_NODE]),
        ([], [service("a"), FAILING_A], [], []),
        ([FAILING_A], [service("a")], [replace(FAILING_A, output="new")], []),
        ([FAILING_A], [service("a")], [PASSING_A], []),
        ([FAILING_NODE, PASSING_NODE], [PASSING_NODE], [FAILING_A], []),
    ],
)
def test_only_the_new_or_worse_checks_that_a_page_needs_are_sent_early(sent, in_page, later, early):
    backlog = Backlog(*sent)
    page = backlog.write(*in_page)
    backlog.write(*later)
    backlog.write(FAILING_NODE, FAILING_A, node="other")
    assert (backlog.sent_before(page), backlog.sent_before(page)) == (early, [])


def test_end_of_maintenance_needs_the_check_that_failed_meanwhile():
    backlog = Backlog(service("a"), PASSING_A, MAINTENANCE)
    page = backlog.write(MAINTENANCE, deletes=True)
    backlog.write(FAILING_A)
    assert backlog.sent_before(page) == [FAILING_A]


def test_check_that_was_deleted_or_that_another_agent_has_replaced_is_not_sent_early():
    backlog = Backlog()
    page = backlog.write(service("a"))
    backlog.write(FAILING_A, MAINTENANCE)
    backlog.write(FAILING_A, deletes=True)
    del backlog.entries[body_key(MAINTENANCE, node="db")]
    assert backlog.sent_before(page) == []
