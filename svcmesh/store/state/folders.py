"""Lists a KV prefix for browsing, with a preview of each key and a summary of each folder."""

from typing import TYPE_CHECKING, Final, NamedTuple

from svcmesh.lib.loop.steps import Steps
from svcmesh.store.state.key_audit import KeyAudit
from svcmesh.store.state.records import KvEntry

if TYPE_CHECKING:
    from svcmesh.store.state.keys import KeySpace

SEPARATOR: Final = "/"
PREVIEW_BYTES: Final = 160
COUNTED_MAX: Final = 1000
"""Maximum number of keys counted per folder. Larger folders report this number."""


class ListingRow(NamedTuple):
    """A row of a KV listing: a key, or a folder (ending in a slash) and the keys under it."""

    name: str
    keys: int = 0
    """The number of keys in a folder, at most `COUNTED_MAX`. 0 for a key."""
    preview: bytes = b""
    """The first bytes of the value."""
    size_bytes: int = 0
    flags: int = 0
    session: str = ""
    modify_index: int = 0
    """For a folder, the highest modify index of the keys that were counted."""
    changed_ms: int = 0
    """Wall-clock time of the last change, or 0 if unknown."""
    accessor: str = ""
    """The accessor ID of the token that made the last change. Empty if none or unknown."""


def folder_of(name: str, prefix: str) -> str:
    """Return the immediate subfolder of `prefix` that contains the key `name`, or "" if none."""
    at = name.find(SEPARATOR, len(prefix))
    return "" if at < 0 else name[: at + 1]


def list_keys(
    keys: KeySpace, key_audit: KeyAudit, prefix: str, *, is_folded: bool
) -> Steps[list[ListingRow]]:
    """List the keys under `prefix` in order. With `is_folded`, each subfolder is one row.

    Keys in subfolders have no preview, because it is never displayed.
    """
    found: list[ListingRow] = []
    walk = keys.walk(prefix)
    for rows in walk.batches():
        for row in rows:
            entry = KvEntry._make(row)
            folder = folder_of(entry.key, prefix)
            changed_ms, accessor = key_audit.find(entry.key, entry.modify_index)
            listed = ListingRow(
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
                add_to_folder(found, folder, listed)
            else:
                found.append(listed)
        if is_folded and found and found[-1].keys >= COUNTED_MAX:
            walk.skip(found[-1].name)
        yield
    return found


def add_to_folder(rows: list[ListingRow], folder: str, listed: ListingRow) -> None:
    """Add a key to its folder's summary, which is the last row of `rows` or is appended."""
    if not rows or rows[-1].name != folder:
        rows.append(ListingRow(folder))
    before = rows[-1]
    number = min(COUNTED_MAX, before.keys + 1)
    latest = max(before, listed, key=lambda each: each.modify_index)
    rows[-1] = ListingRow(
        folder,
        number,
        modify_index=latest.modify_index,
        changed_ms=latest.changed_ms,
        accessor=latest.accessor,
    )
