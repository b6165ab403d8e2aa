"""What a folder of keys shows: of each key below it what a list has room for, of folders less."""

from typing import Final, NamedTuple

from svcmesh.store.state.key_audit import KeyAudit
from svcmesh.store.state.keys import KeySpace
from svcmesh.store.state.records import KvEntry
from svcmesh.store.state.steps import Steps

SEPARATOR: Final = "/"
PREVIEW_BYTES: Final = 160
COUNTED_MAX: Final = 1000
"""Keys that are counted of a folder; of a larger one it is known that there are more."""


class Listed(NamedTuple):
    """A key, or a folder, which ends in a slash, with all that is below."""

    name: str
    keys: int = 0
    """Of a folder, how many are in it, at most `COUNTED_MAX`; 0: it is a key."""
    preview: bytes = b""
    """How the value begins."""
    size_bytes: int = 0
    flags: int = 0
    session: str = ""
    modify_index: int = 0
    """Of a folder, that of the latest change of those that were counted."""
    changed_ms: int = 0
    """Wall clock; 0: nobody knows any more."""
    accessor: str = ""
    """Of the token that it was changed with; empty: of none, or nobody knows any more."""


def folder_of(name: str, prefix: str) -> str:
    """The folder below `prefix` that a key is in; empty: it is there itself."""
    at = name.find(SEPARATOR, len(prefix))
    return "" if at < 0 else name[: at + 1]


def find_listed(
    keys: KeySpace, marks: KeyAudit, prefix: str, *, is_folded: bool
) -> Steps[list[Listed]]:
    """All that begins so, by name; with `is_folded` what is in folders counts as one.

    Without it, keys in folders have no preview: nobody will see it.
    """
    found: list[Listed] = []
    walk = keys.walk(prefix)
    for rows in walk.parts():
        for row in rows:
            entry = KvEntry._make(row)
            folder = folder_of(entry.key, prefix)
            changed_ms, accessor = marks.find(entry.key, entry.modify_index)
            one = Listed(
                entry.key,
                0,
                b"" if folder else entry.value[:PREVIEW_BYTES],
                len(entry.value),
                entry.flags,
                entry.session,
                entry.modify_index,
                changed_ms,
                accessor,
            )
            if folder and is_folded:
                add_to_folder(found, folder, one)
            else:
                found.append(one)
        if is_folded and found and found[-1].keys >= COUNTED_MAX:
            walk.skip(found[-1].name)
        yield
    return found


def add_to_folder(found: list[Listed], folder: str, one: Listed) -> None:
    """Count a key in its folder, which is the last of those found, or the next."""
    if not found or found[-1].name != folder:
        found.append(Listed(folder))
    before = found[-1]
    number = min(COUNTED_MAX, before.keys + 1)
    latest = max(before, one, key=lambda each: each.modify_index)
    found[-1] = Listed(
        folder,
        number,
        modify_index=latest.modify_index,
        changed_ms=latest.changed_ms,
        accessor=latest.accessor,
    )
