"""Groups KV changes by key prefix for the change history. No I/O."""

from collections.abc import Generator, Iterable
from typing import Final

from msgspec import Struct, field

from svcmesh.store.state.recent_keys import CHANGED, CREATED, CREATED_AND_CHANGED, RecentKeys

NAMED_MAX: Final = 5
"""The most keys listed per group. Larger groups are shown by their prefix."""


class KeyGroup(Struct):
    """Changes of the same type to keys under one prefix."""

    kind: str
    folder: str
    """The prefix including its trailing slash; empty for the root."""
    changed_ms: int
    """When the last key was changed."""
    began_ms: int
    author: str
    """The accessor ID of the token that made the changes; empty if none or several."""
    keys: list[str] = field(default_factory=list)
    """The most recently changed keys, at most `NAMED_MAX`."""
    count: int = 0


def group_key_changes(
    changes: Iterable[RecentKeys], *, window_ms: float | None
) -> Generator[None, None, list[KeyGroup]]:
    """Group KV changes, given newest first, by prefix and type, with gaps of up to `window_ms`.

    If `window_ms` is None, the groups are the net difference of the period. A key that was created
    and then changed is new in that difference, but otherwise its change is what is listed.
    """
    groups: dict[tuple[str, str], KeyGroup] = {}
    found: list[KeyGroup] = []
    kinds = {CREATED_AND_CHANGED: CREATED if window_ms is None else CHANGED}
    for key, last_kind, changed_ms, author, _ in changes:
        yield
        kind = kinds.get(last_kind, last_kind)
        prefix = key[: key.rstrip("/").rfind("/") + 1]
        group = groups.get((prefix, kind))
        if group is None or (window_ms is not None and group.began_ms - changed_ms > window_ms):
            group = KeyGroup(kind, prefix, changed_ms, changed_ms, author)
            groups[prefix, kind] = group
            found.append(group)
        group.began_ms = changed_ms
        group.count += 1
        if group.author != author:
            group.author = ""
        if len(group.keys) < NAMED_MAX:
            group.keys.append(key)
    return found
