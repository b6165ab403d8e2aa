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
OVERLOAD_REPORTED_S: Final = 60.0
REPORTERS: Final = 3
"""A member becomes a dependent once this many dependents declare that they cannot reach it."""
INBOUND: Final = "inbound"
"""The cause that such a member declares. Other dependents declare the result of `cause_for`."""
UNSERVED: Final = "unserved"
"""The cause that a dependent declares while the hubs are running, but it reaches none of them."""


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
        """The cause that each dependent declares, by name: `INBOUND`, `UNSERVED` or a hash."""
        self.direct: dict[str, MemberEntry] = {}
        """The members that answer directly, although they or the local member are dependents."""
        self.missing: set[str] = set()
        """The members that may be suspected because their path failed together with the hubs."""
        self.neighbors: list[MemberEntry] = []
        """The few members that the local one watches in place of a hub (`watch.py`)."""
        self.are_hubs_silent = False
        """Whether the local member is a dependent that has stopped getting the hubs' pings."""
        self.was_stop_announced = False
        """Whether the last hub to become unavailable has left, or has announced a restart."""
        self.is_hub = False
        self.hub_majority = 1
        """A majority of the most hubs that were ever present together.

        It never falls, because hubs that seem to have failed may only be cut off from this member.
        """
        self.revision = 0
        """Rises whenever `hubs`, `dependents`, `causes` or `are_hubs_silent` changes."""
        self.overloaded_at = -inf
        """When a limit last made this member skip relaying or probing, in monotonic seconds."""
        self._own_name = own_name
        self._all_hubs: set[str] = set()
        self._names_by_cause: dict[str, set[str]] = {}
        self._served: list[str] | None = None
        self._unserved: set[str] | None = None

    @property
    def is_dependent(self) -> bool:
        return self._own_name in self.dependents

    @property
    def has_hub(self) -> bool:
        """Whether the local member is a hub, or has reason to believe that one is relaying."""
        is_cut_off = self.are_hubs_silent and self._own_name not in self.unserved
        return self.is_hub or (bool(self.hubs) and not is_cut_off)

    @property
    def unserved(self) -> set[str]:
        """The dependents that are beyond `DEPENDENTS_MAX`, or declare that they reach no hub."""
        if self._unserved is None:
            self._unserved = set(self._names_by_cause.get(UNSERVED, ()))
            if len(self.dependents) > DEPENDENTS_MAX:
                self._unserved.update(sorted(self.dependents)[DEPENDENTS_MAX:])
        return self._unserved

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
        is_voluntary = entry.state in (MemberState.ALIVE, MemberState.LEFT)
        if name in self.hubs or (is_hub and is_voluntary):
            self.was_stop_announced = is_voluntary
        if entry.is_gone:
            self.direct.pop(name, None)
        is_available = role is Role.HUB and entry.state is MemberState.ALIVE
        has_changed = _include(self.hubs, entry, is_available and name != self._own_name)
        has_changed |= _include(
            self.dependents, entry, role is Role.DEPENDENT and not entry.is_gone
        )
        cause = self.cause_of(entry.meta) if name in self.dependents else None
        if cause != self.causes.get(name):
            self._set_cause(name, cause)
            if cause is None:
                self._forget_presumed_paths()
            has_changed = True
        if has_changed:
            self.revision += 1
            self._served = self._unserved = None
        return has_changed

    def set_hubs_silent(self, are_silent: bool) -> bool:
        """Set `are_hubs_silent`. Return True if `revision` has risen."""
        if are_silent == self.are_hubs_silent:
            return False
        self.are_hubs_silent = are_silent
        self.revision += 1
        return True

    def reporters(self, name: str) -> list[str]:
        """Return the first `REPORTERS` dependents that declare that they cannot reach `name`."""
        return nsmallest(REPORTERS, self._names_by_cause.get(cause_for(name), ()))

    def is_hub_name(self, name: str) -> bool:
        """Return whether the member `name` is a hub that is alive or suspect."""
        return name in self._all_hubs

    def declares_hub(self, meta: bytes) -> bool:
        """Return whether a member's metadata is that of a hub, which may be restarting."""
        return self.role_of is not None and self.role_of(meta) in _HUB_ROLES

    def is_served(self, name: str) -> bool:
        """Return whether the member `name` is a dependent for which a hub relays."""
        return name in self.dependents and self.has_hub and name not in self.unserved

    def is_bridged(self, name: str) -> bool:
        """Return whether the hubs can relay between the local member and the member `name`."""
        return self.has_hub and self.unserved.isdisjoint((name, self._own_name))

    def presumes_path(self, name: str) -> bool:
        """Return whether the roles alone imply a direct path to the member `name`."""
        if self.is_hub or name in self._all_hubs:
            return True
        return not (name in self.dependents or self._own_name in self.dependents)

    def has_path(self, name: str) -> bool:
        """Return whether the local member relies on reaching the member `name` directly."""
        return self.presumes_path(name) or (name in self.direct and not self.is_bridged(name))

    def may_suspect(self, name: str) -> bool:
        """Return whether no known firewall would explain the silence of the member `name`."""
        return self.has_path(name) or name in self.missing

    def served(self) -> Sequence[str]:
        """Return the dependents that the local member pings and relays for as a hub.

        Every hub serves the same dependents, because a dependent may reach only one of the hubs.
        """
        if self._served is None:
            self._served = sorted(self.dependents)[:DEPENDENTS_MAX] if self.is_hub else []
        return self._served

    def sync_partners(self) -> Sequence[str]:
        """Return the available hubs if the local member is a dependent that they serve."""
        return list(self.hubs) if self.is_served(self._own_name) else ()

    def _forget_presumed_paths(self) -> None:
        """Remove the paths from `direct` that are no longer checked, and so would become stale."""
        for name in list(filter(self.presumes_path, self.direct)):
            del self.direct[name]

    def _set_cause(self, name: str, cause: str | None) -> None:
        if (former := self.causes.pop(name, None)) is not None:
            self._names_by_cause[former].remove(name)
            if not self._names_by_cause[former]:
                del self._names_by_cause[former]
        if cause is not None:
            self.causes[name] = cause
            self._names_by_cause.setdefault(cause, set()).add(name)


def name_hash(name: str) -> int:
    return crc32(name.encode(errors="surrogateescape"))


def cause_for(unreachable: str) -> str:
    """Identify an unreachable member by a hash, since its name may not fit in the metadata."""
    return f"{name_hash(unreachable):08x}"


def _include(group: dict[str, MemberEntry], entry: MemberEntry, is_included: bool) -> bool:
    """Add a member to `group` or remove it. Return True if that changed the group."""
    if is_included == (entry.name in group):
        return False
    if is_included:
        group[entry.name] = entry
    else:
        del group[entry.name]
    return True
