"""Lists the keys that have changed since a given time, each only once."""

from typing import Final, NamedTuple

from svcmesh.lib.loop.steps import Steps
from svcmesh.store.state.key_audit import KeyAudit
from svcmesh.store.state.keys import KeySpace
from svcmesh.store.state.records import CREATE_INDEX

KEYS_MAX: Final = 10_000
"""Only the most recently changed keys are returned."""
KEYS_PER_STEP: Final = 500

CREATED: Final = "created"
CHANGED: Final = "changed"
DELETED: Final = "deleted"
CREATED_AND_CHANGED: Final = "created and changed"
"""The key is new in the period, but its last change is not its creation."""


class RecentKeys(NamedTuple):
    """The most recent change to one key."""

    key: str
    kind: str
    changed_ms: int
    """Wall-clock time of the change."""
    accessor: str
    """The accessor ID of the token that made the change, or empty if none was used."""
    changed_at: int
    """The index of that change."""


def find_recent_changes(
    keys: KeySpace, key_audit: KeyAudit, since_ms: int
) -> Steps[list[RecentKeys]]:
    """Return the last change to each key modified since the Unix time `since_ms`, newest first.

    At most `KEYS_MAX` keys are returned. Changes that `key_audit` no longer retains are omitted.
    """
    found: list[RecentKeys] = []
    newest = key_audit.since(since_ms, count_max=KEYS_MAX)
    for count, (key, index, changed_ms, accessor) in enumerate(newest):
        row = keys.row(key)
        if row is None:
            kind = DELETED
        else:
            created_ms, _ = key_audit.find("", row[CREATE_INDEX])
            kind = CHANGED
            if created_ms >= since_ms:
                kind = CREATED if row[CREATE_INDEX] == index else CREATED_AND_CHANGED
        found.append(RecentKeys(key, kind, changed_ms, accessor, index))
        if count % KEYS_PER_STEP == 0:
            yield
    # Keys removed by a large recursive delete have no per-key metadata.
    known = {change.key for change in found}
    for key, index in reversed(keys.deletions()):
        changed_ms, accessor = key_audit.find("", index)
        if changed_ms < since_ms or len(found) >= KEYS_MAX:
            break
        if key not in known:
            found.append(RecentKeys(key, DELETED, changed_ms, accessor, index))
        if len(found) % KEYS_PER_STEP == 0:
            yield
    found.sort(key=lambda change: -change.changed_ms)
    return found
