"""Types for the changes that preceded a problem, and their ranking by relevance."""

from collections.abc import Iterable
from enum import IntEnum
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from svcmesh.catalog.history.edits import Edit

BEFORE_S: Final = 300.0
AFTER_S: Final = 2.0
"""A change can arrive after the failure that followed it, because they take different routes."""
VOLATILE_S: Final = 3600.0
VOLATILE_CHANGES: Final = 3
"""A value that changed more often than this within `VOLATILE_S` is ignored as runtime state."""


class Proximity(IntEnum):
    """How closely a change concerns a problem. Lower values are listed first."""

    DISTINGUISHING = 0
    """All failing instances have the change, and no healthy one does."""
    INSTANCE = 1
    SERVICE = 2
    HOST = 3
    STORE = 4
    """One of the service's keys or intentions."""
    DEPENDENCY = 5
    """A service that the check output refers to."""
    CLUSTER = 6
    REGISTRATION = 7
    """A registration without a changed value. Every new service has one, so it says the least."""


class PrecedingChange(Struct, frozen=True):
    """A change to a service, node, key or intention that preceded a problem.

    The same change on several nodes is represented once, with the nodes listed in `nodes`.
    """

    proximity: Proximity
    at_utc: float
    """When it happened; for several nodes, the latest time."""
    subject: Literal["service", "node", "key", "intention"]
    name: str
    edit: Edit
    """The first changed value. For an event such as `registered`, the values may be empty."""
    more_edits: tuple[Edit, ...] = ()
    """Other values that the same registration changed."""
    nodes: tuple[str, ...] = ()
    accessor: str = ""
    """The token that changed a key or intention; empty if unknown."""
    note: str = ""
    """How the healthy instances differ, or an intention's description."""


class Window(NamedTuple):
    """The period in which a change counts as preceding a problem."""

    began_utc: float
    """When the problem began."""
    detection_s: float = 0.0
    """How long the failing check can take to notice a failure."""

    @property
    def since_utc(self) -> float:
        return self.began_utc - self.detection_s - BEFORE_S

    @property
    def until_utc(self) -> float:
        return self.began_utc + AFTER_S

    @property
    def history_since_utc(self) -> float:
        """The earliest time whose changes `includes` and `is_volatile` consider."""
        return min(self.since_utc, self.began_utc - VOLATILE_S)

    def includes(self, at_utc: float) -> bool:
        return self.since_utc <= at_utc <= self.until_utc

    def is_volatile(self, times_utc: Iterable[float]) -> bool:
        """Return whether a value that changed at these times is runtime state, like a counter."""
        since_utc, until_utc = self.began_utc - VOLATILE_S, self.until_utc
        return sum(since_utc <= at_utc <= until_utc for at_utc in times_utc) > VOLATILE_CHANGES


def rank(changes: Iterable[PrecedingChange]) -> tuple[PrecedingChange, ...]:
    """Sort changes by proximity, and then the most recent first.

    A plain registration is retained only if nothing else changed.
    """
    ranked = sorted(changes, key=lambda change: (change.proximity, -change.at_utc))
    return tuple([one for one in ranked if one.proximity < Proximity.REGISTRATION] or ranked)
