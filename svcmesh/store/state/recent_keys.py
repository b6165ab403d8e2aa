"""Which keys have been changed since some time, each once, however often it was."""

from typing import Final, NamedTuple

from svcmesh.store.state.key_audit import KeyAudit
from svcmesh.store.state.keys import KeySpace
from svcmesh.store.state.records import CREATE_INDEX
from svcmesh.store.state.steps import Steps

KEYS_MAX: Final = 10_000
"""The latest."""
KEYS_PER_STEP: Final = 500

CREATED: Final = "created"
CHANGED: Final = "changed"
DELETED: Final = "deleted"


class RecentKeys(NamedTuple):
    """What has become of a key."""

    key: str
    what: str
    changed_ms: int
    """Wall clock, of the last change."""
    accessor: str
    """Of the token that it was changed with; empty: of none."""
    changed_at: int
    """The index of that change."""


def find_news(keys: KeySpace, marks: KeyAudit, since_ms: int) -> Steps[list[RecentKeys]]:
    """The keys that are different from then, as far as anybody remembers, the latest first."""
    found: list[RecentKeys] = []
    for count, (key, index, changed_ms, accessor) in enumerate(marks.since(since_ms)):
        row = keys.row(key)
        if row is None:
            what = DELETED
        else:
            created_ms, _ = marks.find("", row[CREATE_INDEX])
            what = CREATED if created_ms >= since_ms else CHANGED
        found.append(RecentKeys(key, what, changed_ms, accessor, index))
        if len(found) == KEYS_MAX:
            break
        if count % KEYS_PER_STEP == 0:
            yield
    # Those that went with a large folder have no marks of their own.
    known = {one.key for one in found}
    for key, index in reversed(keys.deletions()):
        changed_ms, accessor = marks.find("", index)
        if changed_ms < since_ms or len(found) >= KEYS_MAX:
            break
        if key not in known:
            found.append(RecentKeys(key, DELETED, changed_ms, accessor, index))
        if len(found) % KEYS_PER_STEP == 0:
            yield
    found.sort(key=lambda one: -one.changed_ms)
    return found
