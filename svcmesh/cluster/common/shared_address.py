"""Detects that the two sides of a join advertise the same address and port.

Containers on different hosts often do. Their join succeeds, but each then sends the other's traffic
to itself. The member list alone is not proof, because this agent may have a dead member's address.
The other member must also answer to its name at an address that was joined.
"""

import asyncio
import logging
from collections.abc import Sequence
from itertools import islice, product
from typing import Final

from gossip.serf.events import Member, MemberStatus
from gossip.types import Address, MemberName, Peer
from svcmesh.cluster.common.pool import GossipPool

logger = logging.getLogger("agent.join")

PINGS_MAX: Final = 16


class SharedAddress:
    """Finds and reports the conflict in one pool. `setting` sets that pool's advertised address."""

    def __init__(self, pool: GossipPool, setting: str) -> None:
        self._pool, self._setting = pool, setting
        self._other: Peer | None = None
        """The other member's name, and the address at which it answered."""

    async def check(self, joined: Sequence[Address]) -> str | None:
        """Return the error if an agent at one of the addresses `joined` has the conflict."""
        names = [one.name for one in self._pool.members() if self._has_own_address(one)]
        candidates = [Peer(*pair) for pair in islice(product(reversed(names), joined), PINGS_MAX)]
        answers = await asyncio.gather(*(self._pool.gossip.ping(*one) for one in candidates))
        for other, has_answered in zip(candidates, answers, strict=True):
            if not has_answered or not self._is_listed_here(other.name):
                continue
            # If the two have swapped addresses, the join has moved the entry or made it suspect.
            if other != self._other and not self._pool.gossip.is_suspect(other.name):
                self._other = other
                logger.warning("%s", self._describe(other))
            if other == self._other:
                return self._describe(other)
        return None

    def failures(self) -> dict[str, str]:
        """Return the conflict for `svcmesh doctor`, until the other member has moved or left."""
        if self._other is None or not self._is_listed_here(self._other.name):
            return {}
        return {self._setting: self._describe(self._other)}

    def _is_listed_here(self, name: MemberName) -> bool:
        member = self._pool.gossip.member(name) if self._pool.is_started else None
        return member is not None and self._has_own_address(member)

    def _has_own_address(self, member: Member) -> bool:
        local = self._pool.gossip.local
        is_other = member.name != local.name and member.status is not MemberStatus.LEFT
        return is_other and member.address == local.address

    def _describe(self, other: Peer) -> str:
        return (
            f"this agent and the one at {other.address} both advertise "
            f"{self._pool.gossip.local.address}, so they cannot reach each other. On each, set "
            f"{self._setting} to an address that the other can reach, and restart it"
        )
