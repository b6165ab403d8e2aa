"""The choice of the changes that overtake a backlog."""

from itertools import count

import pytest

from svcmesh.catalog.records import QueryRecord
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.catalog.replica.budget import urgent
from svcmesh.catalog.replica.entries import Entry
from tests.svcmesh.catalog.replica.budget.test_write_budget import CRITICAL, check_of
from tests.svcmesh.catalog.replica.rows import service

QUERY = QueryRecord(id="q", name="q", claim=1, service="web")


class Changes(urgent.UrgentChanges):
    def __init__(self, *sent):
        self.entries, self.seqs, self.sent_through = {}, count(1), len(sent)
        super().__init__(self.entries.get, now=0.0)
        for body in sent:
            self.write(body)
        self.note_sent_through(self.sent_through)

    def write(self, body, *, deletes=False):
        key = body_key(body)
        entry = Entry(key, next(self.seqs), *((None, None) if deletes else (b"", body)))
        old, self.entries[key] = self.entries.get(key), entry
        self.note_write(entry, old, sent_through=self.sent_through)
        return entry

    def ids(self, now=0.0):
        return [entry.key.id for entry in self.take(now=now)]


@pytest.mark.parametrize("all_fit", [True, False])
@pytest.mark.parametrize(
    ("before", "after", "overtakes"),
    [
        (service("a"), None, "alone"),
        (check_of("a"), check_of("a", "warning"), "alone"),
        (check_of("a", "warning"), check_of("a", CRITICAL), "alone"),
        (check_of("a", CRITICAL), check_of("a"), "with all"),
        (check_of("a", CRITICAL), None, "with all"),
        (QUERY, QueryRecord(id="q", name="q", claim=1, service="db"), "with all"),
        (QUERY, QUERY, "never"),
        (service("a"), service("a", 2), "never"),
        (check_of("a"), check_of("a", output="new"), "never"),
    ],
)
def test_only_withdrawals_overtake_unless_all_urgent_changes_fit(before, after, overtakes, all_fit):
    changes = Changes(before)
    for number in range(0 if all_fit else urgent.URGENT_BURST + 1):
        changes.write(service(str(number)))
    changes.write(after or before, deletes=after is None)
    is_sent = overtakes == "alone" or (overtakes == "with all" and all_fit)
    assert (changes.ids(), changes.ids()) == ([before.id] * is_sent, [])


def test_first_withdrawals_of_known_instances_leave_first_and_within_the_rate(monkeypatch):
    monkeypatch.setattr(urgent, "URGENT_BURST", 1)
    changes = Changes(service("flaps"), service("recovers"), service("fails"))
    for name in "new", "flaps", "recovers", "fails":
        changes.write(check_of(name, CRITICAL))
    for body in check_of("recovers"), check_of("flaps"), check_of("flaps", CRITICAL):
        changes.write(body)
    taken = [changes.ids(now) for now in (0, 0, 1, 2)]
    assert taken == [["service:fails"], [], ["service:flaps"], ["service:new"]]


@pytest.mark.parametrize("additions", [0, urgent.URGENT_BURST])
def test_sending_an_older_version_does_not_cancel_a_withdrawal(additions):
    changes = Changes()
    packed = [changes.write(service(name)) for name in "ab"]
    changes.write(service("a"), deletes=True)
    changes.note_sent(packed)
    changes.note_sent_through(1)
    for number in range(additions):
        changes.write(service(str(number)))
    assert changes.ids() == ["a"]
