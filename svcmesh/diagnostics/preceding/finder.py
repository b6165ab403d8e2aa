"""Finds the catalog and store changes that happened shortly before each diagnosed problem.

The web UI requests the problems every second, but what preceded a problem rarely changes. Results
are therefore cached, and the servers are queried only during a problem's first seconds.
"""

import asyncio
import time
from collections.abc import Generator, Hashable, Sequence
from itertools import groupby
from typing import Final

from msgspec import Struct

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.history.change_log import ChangeLog
from svcmesh.catalog.view import topics
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.history.store_edits import StoreEdits
from svcmesh.diagnostics.preceding.catalog import CatalogChanges
from svcmesh.diagnostics.preceding.changes import PrecedingChange, Window, rank
from svcmesh.diagnostics.preceding.store import StoreChanges, keys_named_by
from svcmesh.diagnostics.problems import Problem, Severity, Subject
from svcmesh.errors import SvcmeshError
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.time_slicing import run_sliced

ENTRIES_MAX: Final = 2000
"""The number of cached results, for all callers together."""
QUERY_S: Final = 0.8
"""How long a list of problems waits for the servers. After that, it has only catalog changes."""
RETRY_S: Final = 5.0
"""How long the servers are not queried after a failure."""
REPLICATION_S: Final = 3.0
"""How long a change may take to reach the server that responds."""

_SUBJECTS: Final = (Subject.SERVICE, Subject.NODE, Subject.AGENT, Subject.DNS)

Preceded = tuple[Problem, tuple[PrecedingChange, ...]]
"""A problem and the changes that preceded it, the most relevant first."""


class _Entry(Struct):
    """The cached preceding changes of one problem, for callers with the same read access."""

    problem: Problem
    watched: tuple[topics.Topic, ...]
    index: int
    """The catalog index of `watched` when `in_catalog` was computed."""
    window: Window
    dependencies: frozenset[str]
    named_keys: frozenset[str]
    in_catalog: list[PrecedingChange]
    in_store: Sequence[PrecedingChange] = ()
    is_complete: bool = False
    """Whether another query would return the same `in_store`."""
    ranked: tuple[PrecedingChange, ...] = ()


class PrecedingChanges:
    """Finds and caches the changes that preceded each problem."""

    def __init__(self, view: CatalogView, log: ChangeLog) -> None:
        self._view, self._log = view, log
        self._entries: BoundedDict[Hashable, _Entry] = BoundedDict(ENTRIES_MAX)
        self._retry_at: BoundedDict[Hashable, float] = BoundedDict(ENTRIES_MAX)

    async def find(
        self, problems: Sequence[Problem], result_filter: ResultFilter, store: StoreEdits
    ) -> list[Preceded]:
        """Pair each problem with the preceding changes that the caller can read."""
        visibility = store.visibility
        entries = await run_sliced(self._current_entries(problems, result_filter, visibility))
        incomplete = [entry for entry in entries if entry is not None and not entry.is_complete]
        if incomplete and time.monotonic() >= self._retry_at.get(visibility, 0.0):
            try:
                await _query(incomplete, store)
            except SvcmeshError, TimeoutError:
                self._retry_at[visibility] = time.monotonic() + RETRY_S
        return [
            (problem, () if entry is None else entry.ranked)
            for problem, entry in zip(problems, entries, strict=True)
        ]

    def _current_entries(
        self, problems: Sequence[Problem], result_filter: ResultFilter, visibility: Hashable
    ) -> Generator[None, None, list[_Entry | None]]:
        found: list[_Entry | None] = []
        for problem in problems:
            if (
                problem.since_utc is None
                or problem.subject not in _SUBJECTS
                or problem.severity is Severity.MAINTENANCE
            ):
                found.append(None)
                continue
            key = visibility, problem.subject, problem.name, problem.since_utc
            entry = self._entries.get(key)
            if (
                entry is None
                or entry.problem != problem
                or entry.index != self._view.topic_index(entry.watched)
            ):
                entry = self._entries[key] = yield from self._compute(problem, result_filter, entry)
            found.append(entry)
        return found

    def _compute(
        self, problem: Problem, result_filter: ResultFilter, previous: _Entry | None
    ) -> Generator[None, None, _Entry]:
        """Find the catalog changes that preceded `problem`, and return a new cache entry.

        The changes to keys and intentions are carried over from the `previous` entry.
        """
        own, is_service = problem.name.lower(), problem.subject is Subject.SERVICE
        names = frozenset(name.lower() for cause in problem.causes for name in cause.names) - {own}
        watched = (
            (topics.service_topic(own), topics.service_checks_topic(own))
            if is_service
            else (topics.node_topic(own), topics.node_checks_topic(own))
        ) + (topics.POLICIES, *map(topics.service_topic, names))
        index = self._view.topic_index(watched)
        catalog = CatalogChanges(self._view, self._log, result_filter, problem)
        found = yield from catalog.find(sorted(names))
        entry = _Entry(
            problem, watched, index, catalog.window, names, keys_named_by(problem), found
        )
        entry.is_complete = not is_service
        if previous is not None and is_service:
            entry.in_store = previous.in_store
            entry.is_complete = previous.is_complete and _terms(previous) == _terms(entry)
        entry.ranked = rank([*found, *entry.in_store])
        yield
        return entry


def _terms(entry: _Entry) -> frozenset[str]:
    return entry.dependencies | entry.named_keys | {entry.problem.name.lower()}


async def _query(entries: Sequence[_Entry], store: StoreEdits) -> None:
    """Query the servers for the key and intention changes that preceded the entries' problems.

    The results are stored in `entries`. One query of each type serves all of them.
    """
    since_utc = min(entry.window.history_since_utc for entry in entries)
    until_utc = max(entry.window.until_utc for entry in entries)
    queried_utc = time.time()
    async with asyncio.timeout(QUERY_S):
        keys = await store.keys(since_utc, until_utc, set[str]().union(*map(_terms, entries)))
        intentions, _ = await store.intentions(since_utc)

    def distribute() -> Generator[None]:
        changes = StoreChanges(keys, intentions)
        for entry in entries:
            yield
            name, window = entry.problem.name.lower(), entry.window
            entry.in_store = changes.find(name, entry.dependencies, entry.named_keys, window)
            entry.is_complete = queried_utc > window.until_utc + REPLICATION_S
            entry.ranked = rank([*entry.in_catalog, *entry.in_store])

    await run_sliced(distribute())


def changed_first(problems: Sequence[Preceded]) -> list[Preceded]:
    """Move problems with a preceding change ahead of their neighbors that have none.

    Only adjacent problems of equal severity, subject and size are reordered, and only if they are
    not linked to other problems by `under` or `repeats`.
    """
    is_attached = [problem.under is not None or problem.repeats for problem, _ in problems] + [
        False
    ]

    def run_of(position: int) -> object:
        problem, _ = problems[position]
        is_standalone = not (is_attached[position] or is_attached[position + 1])
        rank = problem.severity, problem.subject, problem.instance_count
        return rank if is_standalone else position

    return [
        problems[position]
        for _, run in groupby(range(len(problems)), key=run_of)
        for position in sorted(run, key=lambda position: not problems[position][1])
    ]
