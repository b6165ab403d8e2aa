"""Tracks node name conflicts. Gossip repeats a conflict for as long as both members exist.

The agent that had the name first keeps it (`catalog/replica/identity.py`), and stopping the second
does not affect the first. The second gets the name when the first leaves, or `DEAD_NODE_RECLAIM_S`
(`lan.py`) after the first is declared failed. If both start at once, each can be hidden in turn,
and `?consistent` reads on some agents are stale until one is renamed.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from gossip.serf.events import Member, MemberStatus
from gossip.swim.effects import NameConflict
from gossip.types import Address
from svcmesh.lib.loop.bounded_dict import BoundedDict

SILENT_S: Final = 120.0
"""A conflict that is not repeated for this long is considered resolved."""
CONNECT_S: Final = 0.5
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

    def forget(self, name: str) -> None:
        self._claims.pop(name, None)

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


async def ended_conflicts(
    claims: Sequence[NameClaim], members: Callable[[], Iterable[Member]]
) -> set[str]:
    """Return the names whose second agent has stopped, or has joined under another name.

    Gossip does not announce either, so the conflict would otherwise be reported for `SILENT_S`.
    """
    if not claims:
        return set()
    taken = {one.address for one in members() if one.status is MemberStatus.ALIVE}
    refusals = await asyncio.gather(*(_refuses_connections(one.claimant) for one in claims))
    return {
        claim.name
        for claim, is_refused in zip(claims, refusals, strict=True)
        if is_refused or claim.claimant in taken
    }


async def _refuses_connections(address: Address) -> bool:
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(CONNECT_S):
            transport, _ = await loop.create_connection(
                asyncio.Protocol, address.host, address.port
            )
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    transport.close()
    return False
