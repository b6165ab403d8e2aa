"""Tracks node name conflicts. Gossip repeats a conflict for as long as both members exist."""

from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from gossip.swim.effects import NameConflict
from gossip.types import Address
from svcmesh.lib.loop.bounded_dict import BoundedDict

SILENT_S: Final = 120.0
"""A conflict that is not repeated for this long is considered resolved."""
NAMES_MAX: Final = 64


class NameClaim(Struct, frozen=True):
    """The addresses of two agents that use the same node name."""

    name: str
    holder: Address
    claimant: Address
    since_utc: float
    heard_at: float
    """Monotonic seconds."""


class NameClaims:
    """The most recent node name conflicts in one gossip pool."""

    def __init__(self) -> None:
        self._claims: BoundedDict[str, NameClaim] = BoundedDict(NAMES_MAX)

    def note(self, conflict: NameConflict, *, now: float, now_utc: float) -> None:
        """Record a new name conflict, or refresh a known one."""
        name, other = conflict.name, conflict.claimant
        claimant = Address.from_packed(other.addr, other.port)
        old = self._claims.get(name)
        if old is not None and old.claimant == claimant and now - old.heard_at < SILENT_S:
            self._claims[name] = replace(old, heard_at=now)
            return
        self._claims[name] = NameClaim(name, conflict.holder, claimant, now_utc, now)

    def current(
        self, *, now: float, place_of: Callable[[str], Address | None]
    ) -> Sequence[NameClaim]:
        """Return the unresolved name conflicts. `place_of` returns a member's current address.

        A member that changed its address looks like a conflict until the pool notices the change.
        """
        return [
            one
            for one in self._claims.values()
            if now - one.heard_at < SILENT_S and place_of(one.name) == one.holder
        ]
