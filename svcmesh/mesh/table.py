"""The in-memory table of mesh records, and intention matching. No I/O.

On servers it is part of the store; on client agents it is a replica.

Service names are case-insensitive, as in DNS and the catalog; records keep their original spelling.
The API rejects a second spelling of the same names, but earlier releases stored both. If two such
intentions conflict, the denial takes precedence.
"""

from bisect import insort
from collections.abc import Iterable
from itertools import chain, takewhile
from operator import attrgetter
from typing import Final

from msgspec import Struct

from svcmesh.acl.token_sync import StateRevision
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
"""The number of recent revisions whose changed keys are retained."""


class Decision(Struct, frozen=True):
    """Whether a service is allowed to connect to another, and by which intention."""

    is_allowed: bool
    intention: Intention | None
    """None if no intention matches and the default policy applies."""


class MeshTable:
    """Mesh records by key, with intentions also indexed by destination and source."""

    def __init__(self, revision: StateRevision = (0, 0), records: Iterable[Record] = ()) -> None:
        self.revision = revision
        self._records: dict[Key, Record] = {}
        self._by_pair: dict[str, dict[str, list[Intention]]] = {}
        """By lowercase destination and source: every spelling, in order of precedence."""
        self._entries: dict[str, list[ConfigEntry]] = {}
        """By lowercase ID: every spelling, sorted by name."""
        self._changes: BoundedDict[StateRevision, list[Key]] = BoundedDict(CHANGES_MAX)
        """The keys changed by each revision, starting with the initial revision."""
        self._changes[revision] = []
        for record in records:
            self._put(record)

    # -- reading --------------------------------------------------------------------------------

    @property
    def index(self) -> int:
        """The Raft index of the last change to any record; 0 if there was none."""
        return self.revision[0]

    @property
    def authority(self) -> CertificateAuthority | None:
        """The CA, or None if it has not been created yet."""
        found = self._records.get(AUTHORITY)
        return found if isinstance(found, CertificateAuthority) else None

    def every(self) -> list[Record]:
        """Return all records."""
        return [*self._records.values()]

    def get(self, key: Key) -> Record | None:
        return self._records.get(key)

    def intention(self, id_: str) -> Intention | None:
        """Return the intention with this case-insensitive ID, or None."""
        found = self._records.get(("intention", id_.lower()))
        return found if isinstance(found, Intention) else None

    def between(self, source: str, destination: str) -> Intention | None:
        """Return the intention from the service `source` to `destination`, or None.

        Names are compared ignoring case. If several intentions differ only in case, the one that
        is spelled like the arguments is returned. `*` is an ordinary name here, not a wildcard.
        """
        found = self._by_pair.get(destination.lower(), {}).get(source.lower(), ())
        exact = (one for one in found if (one.source, one.destination) == (source, destination))
        return next(chain(exact, found), None)

    def intentions(self) -> list[Intention]:
        """Return all intentions, highest precedence first."""
        return _ordered(found for sources in self._by_pair.values() for found in sources.values())

    def about(self, *, source: str = "", destination: str = "") -> list[Intention]:
        """Return the intentions that match `destination` or, if it is empty, `source`.

        Wildcard intentions are included. The highest precedence comes first.
        """
        if destination:
            both = (self._by_pair.get(name, {}) for name in {destination.lower(), ALL})
            return _ordered(found for sources in both for found in sources.values())
        names = {source.lower(), ALL}
        return _ordered(
            sources.get(name, ()) for sources in self._by_pair.values() for name in names
        )

    def decide(self, source: str, destination: str, *, default: bool) -> Decision:
        """Decide whether `source` may connect to `destination`, by intention or `default`."""
        for target in (destination.lower(), ALL):
            sources = self._by_pair.get(target)
            found = sources and (sources.get(source.lower()) or sources.get(ALL))
            if found:
                return Decision(found[0].action == ALLOW, found[0])
        return Decision(default, None)

    def entry(self, kind: str, name: str) -> ConfigEntry | None:
        """Return the configuration entry of `kind` for `name`, in any case, or None."""
        return next(iter(self.entry_spellings(kind, name)), None)

    def entry_spellings(self, kind: str, name: str) -> list[ConfigEntry]:
        """Return the entries of `kind` whose name is `name` in any case, an exact match first."""
        found = self._entries.get(f"{kind}/{name}".lower(), ())
        return sorted(found, key=lambda one: one.name != name)

    def entries(self, kind: str) -> list[ConfigEntry]:
        """Return all configuration entries of one kind, sorted by name."""
        found = (one for one in self._records.values() if isinstance(one, ConfigEntry))
        return sorted((one for one in found if one.kind == kind), key=lambda one: one.name)

    def changed_since(self, revision: StateRevision) -> set[Key] | None:
        """Return the keys changed since `revision`, or None if it is not retained."""
        if revision not in self._changes:
            return None
        later = takewhile(lambda made: made != revision, reversed(self._changes))
        return {key for made in later for key in self._changes[made]}

    # -- changing -------------------------------------------------------------------------------

    def change(
        self, revision: StateRevision, written: Iterable[Record], gone: Iterable[Key]
    ) -> None:
        """Delete the keys in `gone`, store `written`, and advance to `revision`."""
        changed = self._changes.setdefault(revision, [])
        for key in gone:
            self._drop(key)
            changed.append(key)
        for record in written:
            self._put(record)
            changed.append(key_of(record))
        self.revision = revision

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


def _remove[R: (Intention, ConfigEntry)](index: dict[str, list[R]], name: str, record: R) -> None:
    index[name].remove(record)
    if not index[name]:
        del index[name]


def _rank(intention: Intention) -> tuple[int, str, str, bool, str]:
    """Return a sort key that puts the intention that takes precedence first."""
    names = intention.destination.lower(), intention.source.lower()
    return -intention.precedence, *names, intention.action == ALLOW, intention.id


def _ordered(groups: Iterable[Iterable[Intention]]) -> list[Intention]:
    return sorted(chain.from_iterable(groups), key=_rank)
