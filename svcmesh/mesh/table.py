"""All records of the mesh in memory, and which intention decides. No I/O.

Servers have one as a part of their store, other agents as a copy.

Service names are case-insensitive, as in DNS and the catalog; records keep their original spelling.
The API rejects a second spelling of the same names, but earlier releases stored both. If two such
intentions conflict, the denial takes precedence.
"""

from bisect import insort
from collections.abc import Iterable
from itertools import chain, takewhile
from operator import attrgetter
from typing import Final, TypeVar

from msgspec import Struct

from svcmesh.acl.token_sync import Edition
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.mesh.records import (
    AUTHORITY,
    CertificateAuthority,
    ConfigEntry,
    Intention,
    Key,
    Record,
    key_of,
)
from svcmesh.services.definitions.config_entries import ALL, ALLOW

CHANGES_MAX: Final = 1000
"""The latest that are remembered."""

_R = TypeVar("_R", Intention, ConfigEntry)


class Decision(Struct, frozen=True):
    """Whether a service may call another, and why."""

    is_allowed: bool
    intention: Intention | None
    """None: there is none for the two, and the default counts."""


class MeshTable:
    """Records by tag and id, and intentions by the services they are about."""

    def __init__(self, edition: Edition = (0, 0), records: Iterable[Record] = ()) -> None:
        self.edition = edition
        self._records: dict[Key, Record] = {}
        self._by_pair: dict[str, dict[str, list[Intention]]] = {}
        """By lowercase destination and source: every spelling, in order of precedence."""
        self._entries: dict[str, list[ConfigEntry]] = {}
        """By lowercase ID: every spelling, sorted by name."""
        self._changes: BoundedDict[Edition, list[Key]] = BoundedDict(CHANGES_MAX)
        """By the edition that came of them; first, where we began."""
        self._changes[edition] = []
        for record in records:
            self._put(record)

    # -- reading --------------------------------------------------------------------------------

    @property
    def index(self) -> int:
        """Of the last change of anything here; 0: there was none."""
        return self.edition[0]

    @property
    def authority(self) -> CertificateAuthority | None:
        """Who signs certificates; None: nobody has needed one yet."""
        found = self._records.get(AUTHORITY)
        return found if isinstance(found, CertificateAuthority) else None

    def every(self) -> list[Record]:
        """All records."""
        return [*self._records.values()]

    def get(self, key: Key) -> Record | None:
        """One record."""
        return self._records.get(key)

    def intention(self, id_: str) -> Intention | None:
        """One by its id."""
        found = self._records.get(("intention", id_.lower()))
        return found if isinstance(found, Intention) else None

    def between(self, source: str, destination: str) -> Intention | None:
        """Return the intention for two names, preferring their exact spelling.

        `*` matches only itself.
        """
        found = self._by_pair.get(destination.lower(), {}).get(source.lower(), ())
        exact = (one for one in found if (one.source, one.destination) == (source, destination))
        return next(chain(exact, found), None)

    def intentions(self) -> list[Intention]:
        """All of them, the one that decides first."""
        return _ordered(found for sources in self._by_pair.values() for found in sources.values())

    def about(self, *, source: str = "", destination: str = "") -> list[Intention]:
        """Those that may decide about calls of one service or to it, the one that does first."""
        if destination:
            both = (self._by_pair.get(name, {}) for name in {destination.lower(), ALL})
            return _ordered(found for sources in both for found in sources.values())
        names = {source.lower(), ALL}
        return _ordered(
            sources.get(name, ()) for sources in self._by_pair.values() for name in names
        )

    def decide(self, source: str, destination: str, *, default: bool) -> Decision:
        """Whether one service may call another; `default` is what counts without an intention."""
        for target in (destination.lower(), ALL):
            sources = self._by_pair.get(target)
            found = sources and (sources.get(source.lower()) or sources.get(ALL))
            if found:
                return Decision(found[0].action == ALLOW, found[0])
        return Decision(default, None)

    def entry(self, kind: str, name: str) -> ConfigEntry | None:
        """Return the configuration entry that applies to `name`."""
        return next(iter(self.entry_spellings(kind, name)), None)

    def entry_spellings(self, kind: str, name: str) -> list[ConfigEntry]:
        """Return the entries for every spelling of `name`, an exact match first."""
        found = self._entries.get(f"{kind}/{name}".lower(), ())
        return sorted(found, key=lambda one: one.name != name)

    def entries(self, kind: str) -> list[ConfigEntry]:
        """All settings of a kind, by name."""
        found = (one for one in self._records.values() if isinstance(one, ConfigEntry))
        return sorted((one for one in found if one.kind == kind), key=lambda one: one.name)

    def changed_since(self, edition: Edition) -> set[Key] | None:
        """What may not be as it was then; None: nobody here remembers."""
        if edition not in self._changes:
            return None
        later = takewhile(lambda made: made != edition, reversed(self._changes))
        return {key for made in later for key in self._changes[made]}

    # -- changing -------------------------------------------------------------------------------

    def change(self, edition: Edition, written: Iterable[Record], gone: Iterable[Key]) -> None:
        """Take out and put in; `edition` is what came of it."""
        changed = self._changes.setdefault(edition, [])
        for key in gone:
            self._drop(key)
            changed.append(key)
        for record in written:
            self._put(record)
            changed.append(key_of(record))
        self.edition = edition

    def _put(self, record: Record) -> None:
        key = key_of(record)
        self._drop(key)
        self._records[key] = record
        if isinstance(record, Intention):
            sources = self._by_pair.setdefault(record.destination.lower(), {})
            insort(sources.setdefault(record.source.lower(), []), record, key=_rank)
        elif isinstance(record, ConfigEntry):
            insort(self._entries.setdefault(record.id.lower(), []), record, key=attrgetter("name"))

    def _drop(self, key: Key) -> None:
        before = self._records.pop(key, None)
        if isinstance(before, Intention):
            sources = self._by_pair[before.destination.lower()]
            _remove(sources, before.source.lower(), before)
            if not sources:
                del self._by_pair[before.destination.lower()]
        elif isinstance(before, ConfigEntry):
            _remove(self._entries, before.id.lower(), before)


def _remove(index: dict[str, list[_R]], name: str, record: _R) -> None:
    index[name].remove(record)
    if not index[name]:
        del index[name]


def _rank(one: Intention) -> tuple[int, str, str, bool, str]:
    """Return a sort key that puts the intention that takes precedence first."""
    return -one.precedence, one.destination.lower(), one.source.lower(), one.action == ALLOW, one.id


def _ordered(groups: Iterable[Iterable[Intention]]) -> list[Intention]:
    return sorted(chain.from_iterable(groups), key=_rank)
