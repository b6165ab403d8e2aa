"""Finds the KV entries that have changed in Consul since they were copied.

Consul has no change feed, but it reports the latest modify index under any prefix, including
deletions. This module lists all key names, groups them by prefix, and reads only the groups that
have changed.
"""

import asyncio
import re
from base64 import b64decode
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import takewhile
from typing import Any, Final, NamedTuple

from svcmesh.lib.golang.urls import key_path
from svcmesh.lib.loop.threads import in_thread
from svcmesh.lib.prefixes import common_prefix
from svcmesh.migration.cutover.consul import ConsulCluster
from svcmesh.migration.cutover.raw_names import find_rows
from svcmesh.net.http.encoding import REPLACEMENT_CHAR, replace_surrogates
from svcmesh.store.state import Row
from svcmesh.store.state.records import MODIFY_INDEX

GROUP_MIN: Final = 500
"""The lower bound on the size at which a prefix group is split."""
GROUPS_MAX: Final = 200
"""Groups grow to keep their number near this, because each costs at least one request."""
CONCURRENCY: Final = 8
_NOT_IN_URLS: Final = re.compile(rf"(?<![^/])(?:/|\.\.?(?:/|\Z))|{REPLACEMENT_CHAR}")
"""Matches a path segment that Consul redirects even if it is escaped, or an unknown byte."""


class Changes:
    """The KV writes and deletions that a copy is missing."""

    def __init__(self) -> None:
        self.written: list[Row] = []
        self.deleted: list[str] = []
        self.index = 0
        """The Consul index that the copy reaches once these changes are applied."""

    def __len__(self) -> int:
        return len(self.written) + len(self.deleted)


async def find_changes(
    consul: ConsulCluster, copied: Mapping[str, int], since: int, *, at: str
) -> Changes:
    """Return the KV changes in Consul after index `since`.

    Args:
        consul: The source cluster.
        copied: The modify index of each key in the copy.
        since: The Consul index up to which the copy is complete.
        at: The Consul server to query. Reads are stale, so they work without a leader.

    Raises:
        ConsulError: A request failed.
    """
    changes = Changes()
    # The index also covers deletions, so a shallow listing shows whether anything changed.
    first = await consul.get(key_path(""), "keys", "separator=/", "stale", at=at)
    if copied and first.index <= since:
        changes.index = since
        return changes
    listed = await consul.get(key_path(""), "keys", "stale", at=at)
    changes.index = listed.index
    names: list[str] = listed.value or []
    changes.deleted, groups = await in_thread(partial(_compare, copied, names))
    slots = asyncio.Semaphore(CONCURRENCY)

    lossy: dict[str, list[int]] = {}
    """Modify indexes of the keys whose names contain the Unicode replacement character."""

    async def read_group(group: _Group) -> None:
        path = key_path(group.prefix)
        async with slots:
            if group.is_key:
                response = await consul.get(path, "stale", at=at)
            # A shallow listing is cheap, and most groups are unchanged.
            elif (await consul.get(path, "keys", "separator=/", "stale", at=at)).index <= since:
                return
            else:
                response = await consul.get(path, "recurse", "stale", at=at)
        for entry in response.value or ():
            name, index = entry["Key"], entry["ModifyIndex"]
            if REPLACEMENT_CHAR in name:
                lossy.setdefault(name, []).append(index)
            # Most keys are unchanged, so their values are not decoded.
            elif copied.get(name) != index:
                changes.written.append(_row(entry))

    async def read(name: str) -> Row | None:
        async with slots:
            response = await consul.get(key_path(name), "stale", at=at)
        return _row({**response.value[0], "Key": name}) if response.value else None

    async def has_prefix(name: str) -> bool:
        async with slots:
            response = await consul.get(key_path(name), "keys", "separator=/", "stale", at=at)
        return bool(response.value)

    try:
        async with asyncio.TaskGroup() as tasks:
            for group in groups:
                tasks.create_task(read_group(group))
    except BaseExceptionGroup as errors:
        # The tasks usually all fail for the same reason.
        raise errors.exceptions[0] from None
    for name, row in (await find_rows(lossy, copied, read, has_prefix)).items():
        if row is None:
            changes.deleted.append(name)
        elif copied.get(name) != row[MODIFY_INDEX]:
            changes.written.append(row)
    return changes


class _Group(NamedTuple):
    """Keys that are read with one request."""

    prefix: str
    is_key: bool = False
    """Whether `prefix` is one exact key rather than a prefix."""


def _compare(copied: Mapping[str, int], names: Sequence[str]) -> tuple[list[str], list[_Group]]:
    """Compare the copied keys with `names`, the keys that Consul has now.

    Return the copied keys that no longer exist, and prefix groups that together cover `names`.
    """
    existing = set(names)
    size_max = max(GROUP_MIN, len(names) // GROUPS_MAX)
    groups: list[_Group] = []
    for group in sorted(set(_groups(sorted(names), size_max))):
        # A prefix that was shortened to fit in a URL can cover later groups.
        is_covered = groups and not groups[-1].is_key and group.prefix.startswith(groups[-1].prefix)
        if not is_covered:
            groups.append(group)
    deleted = [
        key for key in copied if key not in existing and replace_surrogates(key) not in existing
    ]
    return deleted, groups


def _groups(names: Sequence[str], size_max: int) -> Iterator[_Group]:
    """Split the sorted `names` into prefix groups, of at most `size_max` keys where possible."""
    if not names:
        return
    common = common_prefix((names[0], names[-1]))
    readable = "".join(takewhile(str.isprintable, _NOT_IN_URLS.split(common)[0]))
    if readable != common or len(names) == 1:
        yield _Group(readable, is_key=readable == common)
        return
    if len(names) <= size_max:
        yield _Group(common)
        return
    length, start = len(common) + 1, 0
    for end in range(1, len(names) + 1):
        if end == len(names) or names[end][:length] != names[start][:length]:
            yield from _groups(names[start:end], size_max)
            start = end


def _row(entry: Mapping[str, Any]) -> Row:
    return (
        entry["Key"], b64decode(entry["Value"] or b""), entry["Flags"], entry["LockIndex"],
        entry.get("Session", ""), entry["CreateIndex"], entry["ModifyIndex"],
    )  # fmt: skip
