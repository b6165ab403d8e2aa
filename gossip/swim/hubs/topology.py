"""The roles of a pool's members, as their metadata declares them. `__init__.py` has the terms."""

from collections.abc import Callable, Sequence
from enum import Enum, auto
from heapq import nsmallest
from math import inf
from typing import Final
from zlib import crc32

from gossip.swim.table import MemberEntry
from gossip.types import MemberState

HUB_DIALS_PER_S: Final = 50
"""The total rate at which members behind firewalls dial a hub that was lost or replaced."""
DEPENDENTS_MAX: Final = 500
"""The most dependents that the hubs of one pool serve: the first ones by name."""
HUBS_PER_DEPENDENT: Final = 2
"""With two, a dependent misses nothing while the failure of one hub is still unnoticed."""
OVERLOAD_REPORTED_S: Final = 60.0
REPORTERS: Final = 3
"""A member becomes a dependent once this many dependents declare that they cannot reach it."""
INBOUND: Final = "inbound"
"""The cause that such a member declares. Other dependents declare the result of `cause_for`."""


class Role(Enum):
    ORDINARY = auto()
    HUB = auto()
    RESTARTING_HUB = auto()
    DEPENDENT = auto()


_HUB_ROLES: Final = (Role.HUB, Role.RESTARTING_HUB)


class Topology:
    """One member's view of the hubs and dependents. Applications only read it."""

    def __init__(self, own_name: str) -> None:
        self.role_of: Callable[[bytes], Role] | None = None
        """Returns the role in a member's metadata. None in a pool without hubs."""
        self.cause_of: Callable[[bytes], str] = lambda _meta: ""
        """Returns the cause that a dependent declares in its metadata."""
        self.hubs: dict[str, MemberEntry] = {}
        """The available hubs other than the local member: alive, unsuspected and not restarting."""
        self.dependents: dict[str, MemberEntry] = {}
        """The dependents that are alive or suspect, which may include the local member."""
        self.causes: dict[str, str] = {}
        """The cause that each dependent declares, by name: `INBOUND` or a `cause_for` hash."""
        self.is_hub = False
        self.hub_majority = 1
        """A majority of the most hubs that were ever present together.

        It never falls, because hubs that seem to have failed may only be cut off from this member.
        """
        self.revision = 0
        """Rises whenever `hubs`, `dependents` or `causes` changes."""
        self.overloaded_at = -inf
        """When a limit last made this member skip relaying or probing, in monotonic seconds."""
        self._own_name = own_name
        self._all_hubs: set[str] = set()
        self._names_by_cause: dict[str, set[str]] = {}
        self._served: list[str] | None = None

    @property
    def is_dependent(self) -> bool:
        return self._own_name in self.dependents

    @property
    def is_first_hub(self) -> bool:
        """Whether the local member is a hub, and its name sorts before all available hubs."""
        return self.is_hub and all(self._own_name < name for name in self.hubs)

    @property
    def hub_count(self) -> int:
        """The number of hubs that are alive or suspect, including the local member."""
        return len(self._all_hubs)

    def is_overloaded(self, now: float) -> bool:
        """Return whether the local member is a hub that has recently exceeded a relaying limit."""
        is_recent = now < self.overloaded_at + OVERLOAD_REPORTED_S
        return self.is_hub and (is_recent or len(self.dependents) > DEPENDENTS_MAX)

    def update(self, entry: MemberEntry) -> bool:
        """Record a member's state and metadata. Return True if `revision` has risen."""
        if self.role_of is None:
            return False
        name, role = entry.name, self.role_of(entry.meta)
        is_hub = role in _HUB_ROLES
        if name == self._own_name:
            self.is_hub = is_hub
        if is_hub and not entry.is_gone:
            self._all_hubs.add(name)
            self.hub_majority = max(self.hub_majority, self.hub_count // 2 + 1)
        else:
            self._all_hubs.discard(name)
        is_available = role is Role.HUB and entry.state is MemberState.ALIVE
        has_changed = _include(self.hubs, entry, is_available and name != self._own_name)
        has_changed |= _include(
            self.dependents, entry, role is Role.DEPENDENT and not entry.is_gone
        )
        cause = self.cause_of(entry.meta) if name in self.dependents else None
        if cause != self.causes.get(name):
            self._set_cause(name, cause)
            has_changed = True
        if has_changed:
            self.revision += 1
            self._served = None
        return has_changed

    def reporters(self, name: str) -> list[str]:
        """Return the first `REPORTERS` dependents that declare that they cannot reach `name`."""
        return nsmallest(REPORTERS, self._names_by_cause.get(cause_for(name), ()))

    def is_hub_name(self, name: str) -> bool:
        """Return whether the member `name` is a hub that is alive or suspect."""
        return name in self._all_hubs

    def declares_hub(self, meta: bytes) -> bool:
        """Return whether a member's metadata is that of a hub, which may be restarting."""
        return self.role_of is not None and self.role_of(meta) in _HUB_ROLES

    def has_path(self, name: str) -> bool:
        """Return whether the local member can expect to reach the member `name` directly."""
        if self.is_hub or name in self._all_hubs:
            return True
        return not (name in self.dependents or self._own_name in self.dependents)

    def served(self) -> Sequence[str]:
        """Return the dependents that the local member serves as a hub."""
        if self._served is None:
            hubs = sorted([self._own_name, *self.hubs])
            admitted = self._admitted() if self.is_hub else []
            self._served = [name for name in admitted if self._own_name in _assign(name, hubs)]
        return self._served

    def sync_partners(self) -> Sequence[str]:
        """Return the available hubs if the local member is a dependent that they serve."""
        if not self.is_dependent:
            return ()
        is_served = len(self.dependents) <= DEPENDENTS_MAX or self._own_name in self._admitted()
        return list(self.hubs) if is_served else ()

    def own_hubs(self) -> list[MemberEntry]:
        """Return the hubs that serve the local member, or that would if it were a dependent."""
        return [self.hubs[name] for name in _assign(self._own_name, sorted(self.hubs))]

    def _set_cause(self, name: str, cause: str | None) -> None:
        if (former := self.causes.pop(name, None)) is not None:
            self._names_by_cause[former].remove(name)
            if not self._names_by_cause[former]:
                del self._names_by_cause[former]
        if cause is not None:
            self.causes[name] = cause
            self._names_by_cause.setdefault(cause, set()).add(name)

    def _admitted(self) -> list[str]:
        return sorted(self.dependents)[:DEPENDENTS_MAX]


def name_hash(name: str) -> int:
    return crc32(name.encode(errors="surrogateescape"))


def cause_for(unreachable: str) -> str:
    """Identify an unreachable member by a hash, since its name may not fit in the metadata."""
    return f"{name_hash(unreachable):08x}"


def _assign(dependent: str, hubs: Sequence[str]) -> list[str]:
    """Choose a dependent's hubs from the sorted names, in the same way on every member."""
    first, count = name_hash(dependent), min(HUBS_PER_DEPENDENT, len(hubs))
    return [hubs[(first + offset) % len(hubs)] for offset in range(count)]


def _include(group: dict[str, MemberEntry], entry: MemberEntry, is_included: bool) -> bool:
    """Add a member to `group` or remove it. Return True if that changed the group."""
    if is_included == (entry.name in group):
        return False
    if is_included:
        group[entry.name] = entry
    else:
        del group[entry.name]
    return True
