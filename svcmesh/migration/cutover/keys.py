"""Which keys have changed at Consul since they were copied.

It has no list of changes. But for all keys that begin alike it says when one of them changed last,
deletions included: so the names are read, and then only groups with something new.
"""

import asyncio
import os
from base64 import b64decode
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from svcmesh.lib.golang.urls import key_path
from svcmesh.lib.loop.threads import in_thread
from svcmesh.migration.cutover.consul import ConsulCluster
from svcmesh.migration.cutover.raw_names import find_rows
from svcmesh.net.http.encoding import MARK, marked
from svcmesh.store.state import Row
from svcmesh.store.state.records import MODIFY_INDEX

GROUP_MIN: Final = 500
"""So many keys are read at a time, or more ..."""
GROUPS_MAX: Final = 200
"""... if there would be more groups than that. Each is a question, also if it has nothing new."""
AT_ONCE: Final = 8


class Changes:
    """What a copy lacks."""

    def __init__(self) -> None:
        self.written: list[Row] = []
        self.gone: list[str] = []
        self.index = 0
        """As of which nothing is missing."""

    def __len__(self) -> int:
        return len(self.written) + len(self.gone)


async def find_changes(
    consul: ConsulCluster, copied: Mapping[str, int], since: int, *, at: str
) -> Changes:
    """What has changed since an index.

    Args:
        consul: Who is asked.
        copied: The keys that the copy has, and the index of each.
        since: What it lacks has changed later.
        at: The server of Consul's to ask: what it knows counts, also when nobody leads.

    Raises:
        ConsulError: It does not answer.
    """
    found = Changes()
    # Deletions count, too: all names need not be read to see that there is nothing new.
    first = await consul.get(key_path(""), "keys", "separator=/", "stale", at=at)
    if copied and first.index <= since:
        found.index = since
        return found
    listed = await consul.get(key_path(""), "keys", "stale", at=at)
    found.index = listed.index
    names: list[str] = listed.value or []
    found.gone, groups = await in_thread(partial(_compare, copied, names))
    turns = asyncio.Semaphore(AT_ONCE)

    shown: dict[str, list[int]] = {}
    """Names with marks."""

    async def look(group: _Group) -> None:
        path = key_path(group.prefix)
        async with turns:
            if group.is_key:
                answer = await consul.get(path, "stale", at=at)
            # A few names are quick, and most groups have nothing new.
            elif (await consul.get(path, "keys", "separator=/", "stale", at=at)).index <= since:
                return
            else:
                answer = await consul.get(path, "recurse", "stale", at=at)
        for one in answer.value or ():
            name, index = one["Key"], one["ModifyIndex"]
            if MARK in name:
                shown.setdefault(name, []).append(index)
            # Most have not changed, and their values are not looked at.
            elif copied.get(name) != index:
                found.written.append(_row(one))

    async def read(name: str) -> Row | None:
        async with turns:
            answer = await consul.get(key_path(name), "stale", at=at)
        return _row({**answer.value[0], "Key": name}) if answer.value else None

    async def begins_any(name: str) -> bool:
        async with turns:
            answer = await consul.get(key_path(name), "keys", "separator=/", "stale", at=at)
        return bool(answer.value)

    try:
        async with asyncio.TaskGroup() as tasks:
            for group in groups:
                tasks.create_task(look(group))
    except BaseExceptionGroup as errors:
        # They fail for one reason, mostly.
        raise errors.exceptions[0] from None
    for name, row in (await find_rows(shown, copied, read, begins_any)).items():
        if row is None:
            found.gone.append(name)
        elif copied.get(name) != row[MODIFY_INDEX]:
            found.written.append(row)
    return found


class _Group(NamedTuple):
    """Keys that are asked for together."""

    prefix: str
    is_key: bool = False
    """Whether it is one key, and not all that begin so."""


def _compare(copied: Mapping[str, int], names: Sequence[str]) -> tuple[list[str], list[_Group]]:
    """Copied keys that are gone, and how to ask for the others."""
    there = set(names)
    most = max(GROUP_MIN, len(names) // GROUPS_MAX)
    groups: list[_Group] = []
    for group in sorted(set(_groups(sorted(names), most))):
        # One that has to be wider than its keys has others in it.
        is_in = groups and not groups[-1].is_key and group.prefix.startswith(groups[-1].prefix)
        if not is_in:
            groups.append(group)
    gone = [key for key in copied if key not in there and marked(key) not in there]
    return gone, groups


def _groups(names: Sequence[str], most: int) -> Iterator[_Group]:
    """Groups that together have all names, and few each."""
    if not names:
        return
    common = os.path.commonprefix((names[0], names[-1]))  # noqa: RUF071  # no paths
    readable = common.partition(MARK)[0]
    if readable != common or len(names) == 1:
        yield _Group(readable, is_key=readable == common)
        return
    if len(names) <= most:
        yield _Group(common)
        return
    length, start = len(common) + 1, 0
    for end in range(1, len(names) + 1):
        if end == len(names) or names[end][:length] != names[start][:length]:
            yield from _groups(names[start:end], most)
            start = end


def _row(one: Mapping[str, Any]) -> Row:
    return (
        one["Key"], b64decode(one["Value"] or b""), one["Flags"], one["LockIndex"],
        one.get("Session", ""), one["CreateIndex"], one["ModifyIndex"],
    )  # fmt: skip
