"""Finds the recent changes of selected keys, with old and new values that are safe to display."""

import re
from typing import Final, NamedTuple

from svcmesh.lib.loop.steps import Steps
from svcmesh.store.state.key_audit import KeyAudit
from svcmesh.store.state.keys import KeySpace
from svcmesh.store.state.recent_keys import CHANGED, CREATED, DELETED, KEYS_PER_STEP
from svcmesh.store.state.records import CREATE_INDEX, KvEntry, Row

KEYS_MAX: Final = 1000
"""Only the most recently changed of the matching keys are examined."""
EDITS_PER_KEY_MAX: Final = 20
"""A key that changed more often in the period is omitted, because it holds runtime state."""
VALUE_LETTERS_MAX: Final = 40

_SECRET_NAME: Final = re.compile(
    r"secret|passw|passphrase|pwd|token|credential|private|cert|salt|dsn"
    r"|(?:api|access|auth|signing|encryption)key|(?:^|[^a-z])(?:pass|key|keys|auth|pin)(?:$|[^a-z])",
    re.IGNORECASE,
)
_CREDENTIALS: Final = re.compile(
    r":[^/\s:]*@|(?:passw\w{,80}|pwd|secret|token)\W{0,3}[=:]", re.IGNORECASE
)
"""Matches a password inside a value, as in a URL or a connection string."""


class KeyEdit(NamedTuple):
    """One change to a key."""

    key: str
    kind: str
    """`CREATED`, `CHANGED` or `DELETED`."""
    changed_ms: int
    """Wall-clock time of the change."""
    accessor: str
    """The accessor ID of the token that made the change, or empty if none was used."""
    old: str = ""
    new: str = ""
    """Both values are empty if either is unknown, long, binary or possibly a secret."""


def find_key_edits(
    keys: KeySpace, key_audit: KeyAudit, since_ms: int, until_ms: int, terms: frozenset[str]
) -> Steps[list[KeyEdit]]:
    """Return the changes to matching KV keys between the Unix times `since_ms` and `until_ms`.

    A key matches if its name or one of its path segments, in lowercase, is in `terms`. Only the
    `KEYS_MAX` most recently changed matches are examined. Keys used as locks and keys with more
    than `EDITS_PER_KEY_MAX` changes in the period are omitted.
    """
    latest: dict[str, int] = {}
    for count, (key, index, _, _) in enumerate(key_audit.since(since_ms), 1):
        name = key.lower()
        if name in terms or not terms.isdisjoint(name.split("/")):
            latest[key] = index
            if len(latest) == KEYS_MAX:
                break
        if count % KEYS_PER_STEP == 0:
            yield
    if not latest:
        return []
    # Read the current rows and the history in one step, so that they describe the same state.
    rows = {key: keys.row(key) for key in latest}
    history = keys.history()
    edits: dict[str, list[KeyEdit]] = {}
    locks = {key for key, row in rows.items() if _is_lock(row)}
    for count, (index, key, before) in enumerate(reversed(history), 1):
        if count % KEYS_PER_STEP == 0:
            yield
        if key not in rows:
            continue
        after, rows[key] = rows[key], before
        found = edits.setdefault(key, [])
        changed_ms, accessor = key_audit.find(key, index)
        if _is_lock(before):
            locks.add(key)
        elif since_ms <= changed_ms <= until_ms and len(found) <= EDITS_PER_KEY_MAX:
            old, new = (None if row is None else row[1] for row in (before, after))
            if old != new:
                kind = CREATED if old is None else DELETED if new is None else CHANGED
                found.append(KeyEdit(key, kind, changed_ms, accessor, *_shown(key, old, new)))
    for key in latest.keys() - edits.keys():
        # The previous value has left the history, but the time of the last change is known.
        row, (changed_ms, accessor) = rows[key], key_audit.find(key, latest[key])
        kind = DELETED if row is None else CREATED if row[CREATE_INDEX] == latest[key] else CHANGED
        if since_ms <= changed_ms <= until_ms:
            edits[key] = [KeyEdit(key, kind, changed_ms, accessor)]
    return [
        edit
        for key, found in sorted(edits.items())
        if key not in locks and len(found) <= EDITS_PER_KEY_MAX
        for edit in found
    ]


def _is_lock(row: Row | None) -> bool:
    """Return whether an entry is or has been locked, or coordinates a semaphore."""
    if row is None:
        return False
    entry = KvEntry(*row)
    return bool(entry.session or entry.lock_index) or entry.key.endswith("/.lock")


def _shown(key: str, old: bytes | None, new: bytes | None) -> tuple[str, str]:
    """Return both values as text, or two empty strings if either must not be displayed."""
    if _SECRET_NAME.search(key):
        return "", ""
    before, after = (_short_line(value or b"") for value in (old, new))
    return ("", "") if before is None or after is None else (before, after)


def _short_line(value: bytes) -> str | None:
    if len(value) > 4 * VALUE_LETTERS_MAX:
        return None
    text = value.decode(errors="surrogateescape").removesuffix("\n")
    is_short_line = len(text) <= VALUE_LETTERS_MAX and text.isprintable()
    return text if is_short_line and not _CREDENTIALS.search(text) else None
