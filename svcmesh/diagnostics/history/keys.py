"""Keys that have changed, told together where they are in one folder. No I/O."""

from collections.abc import Generator, Iterable
from typing import Final

from msgspec import Struct, field

from svcmesh.store.state.recent_keys import RecentKeys

NAMED_MAX: Final = 5
"""With more, a folder is told of in place of its keys."""


class KeyGroup(Struct):
    """Keys of one folder with which the same was done."""

    what: str
    folder: str
    """With its slash; empty: the root."""
    changed_ms: int
    """When the last one was changed."""
    began_ms: int
    author: str
    """The accessor of the token; empty: of none, or there were several."""
    keys: list[str] = field(default_factory=list)
    """The latest, at most `NAMED_MAX`."""
    count: int = 0


def in_groups(
    news: Iterable[RecentKeys], *, window_ms: float
) -> Generator[None, None, list[KeyGroup]]:
    """Put keys together whose changes, the latest first, are no more than `window_ms` apart."""
    groups: dict[tuple[str, str], KeyGroup] = {}
    found: list[KeyGroup] = []
    for key, what, changed_ms, author, _ in news:
        yield
        folder = key[: key.rstrip("/").rfind("/") + 1]
        group = groups.get((folder, what))
        if group is None or group.began_ms - changed_ms > window_ms:
            group = KeyGroup(what, folder, changed_ms, changed_ms, author)
            groups[folder, what] = group
            found.append(group)
        group.began_ms = changed_ms
        group.count += 1
        if group.author != author:
            group.author = ""
        if len(group.keys) < NAMED_MAX:
            group.keys.append(key)
    return found
