"""Selects the changes to keys and intentions that preceded a service's problem. No I/O."""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from svcmesh.catalog.history.edits import Edit
from svcmesh.diagnostics.preceding.changes import PrecedingChange, Proximity, Window
from svcmesh.diagnostics.problems import Problem
from svcmesh.services.definitions.config_entries import ALL
from svcmesh.store.state.intention_edits import IntentionEdit
from svcmesh.store.state.key_edits import KeyEdit

_WORD: Final = re.compile(r"[\w./@+-]+")
_KEY_LIKE: Final = re.compile(r"[^a-z]*[a-z][^/._]*[/._].*\w")
"""Matches words that can only be names. A plain word such as `timeout` is probably prose."""


def keys_named_by(problem: Problem) -> frozenset[str]:
    """Return the lowercase words in a problem's check output that may be the names of keys."""
    words = (word for cause in problem.causes for word in _WORD.findall(cause.text.lower()))
    names = (word.rpartition("/v1/kv/")[2].strip("./") for word in words)
    return frozenset(filter(_KEY_LIKE.match, names))


class StoreChanges:
    """Changes to keys and intentions, indexed to find those that concern a given service."""

    def __init__(self, keys: Iterable[KeyEdit], intentions: Iterable[IntentionEdit]) -> None:
        self._by_key = defaultdict[str, list[KeyEdit]](list)
        for edit in keys:
            self._by_key[edit.key].append(edit)
        self._by_name = defaultdict[str, list[str]](list)
        self._by_segment = defaultdict[str, list[str]](list)
        for key in self._by_key:
            self._by_name[key.lower()].append(key)
            for segment in set(key.lower().split("/")):
                self._by_segment[segment].append(key)
        self._by_pair = defaultdict[tuple[str, str], list[IntentionEdit]](list)
        for intention in intentions:
            self._by_pair[intention.source.lower(), intention.destination.lower()].append(intention)

    def find(
        self, service: str, dependencies: Collection[str], named_keys: Iterable[str], window: Window
    ) -> list[PrecedingChange]:
        """Return the changes that concern a service or its dependencies. Names are in lowercase."""
        keys = {
            key: Proximity.DEPENDENCY
            for name in dependencies
            for key in self._by_segment.get(name, ())
        }
        keys |= dict.fromkeys(self._by_segment.get(service, ()), Proximity.STORE)
        keys |= {key: Proximity.STORE for name in named_keys for key in self._by_name.get(name, ())}
        found = [
            change
            for key, proximity in keys.items()
            for change in _key_changes(self._by_key[key], proximity, window)
        ]
        for (source, destination), edits in self._by_pair.items():
            if service in (source, destination) or (source == ALL and destination in dependencies):
                found += _intention_changes(edits, Proximity.STORE, window)
            elif source == destination == ALL:
                found += _intention_changes(edits, Proximity.CLUSTER, window)
        return found


def _key_changes(
    edits: Sequence[KeyEdit], proximity: Proximity, window: Window
) -> Iterator[PrecedingChange]:
    if window.is_volatile(edit.changed_ms / 1000 for edit in edits):
        return
    for key, kind, changed_ms, accessor, old, new in edits:
        if window.includes(at_utc := changed_ms / 1000):
            edit = Edit(kind, old, new)
            yield PrecedingChange(proximity, at_utc, "key", key, edit, accessor=accessor)


def _intention_changes(
    edits: Sequence[IntentionEdit], proximity: Proximity, window: Window
) -> Iterator[PrecedingChange]:
    for edit in edits:
        if window.includes(at_utc := edit.changed_ms / 1000):
            yield PrecedingChange(
                proximity,
                at_utc,
                "intention",
                edit.name,
                Edit("action", edit.old, edit.new),
                accessor=edit.accessor,
                note=edit.description,
            )
