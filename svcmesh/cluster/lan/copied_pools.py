"""Keeps a pool of cloned hosts apart from the pool of their originals.

`duplicate_ids.py` makes a single copy give way. Copies that have found each other, and include a
server, cannot be told from hosts that were migrated by copying their disks. Neither side gives way
then, and the two pools refuse to merge. Nothing is saved, so the refusal of hosts that have merely
moved ends once their old addresses are declared failed.
"""

import asyncio
import logging
from collections.abc import Sequence
from typing import NamedTuple

from gossip.serf.events import Member, MemberStatus
from gossip.serf.restart_grace import AWAY_TAG
from svcmesh.cluster.common.pool import GossipPool
from svcmesh.cluster.common.tags import is_server
from svcmesh.cluster.lan.duplicate_ids import KEPT_OUT_S, NEW_ID_ADVICE

logger = logging.getLogger("agent.serf")


class _Refusal(NamedTuple):
    reason: str
    at: float
    members: Sequence[Member]
    """The members of the refused pool."""


class CopiedPools:
    """Refuses a merge if one of the two pools consists only of copies of the other one's hosts."""

    def __init__(self, pool: GossipPool) -> None:
        self._pool = pool
        self._latest: _Refusal | None = None

    def admit_pool(self, members: Sequence[Member]) -> str | None:
        """Return the reason not to merge with the pool that has these members, or None."""
        if len(members) < 2 or self._shares_host(members):
            return None
        own = self._pool.members()
        if (twins := find_twins(members, own) or find_twins(own, members)) is None:
            return None
        reason = (
            f"the agents at {twins[0].address} and {twins[1].address} have the same node ID, and "
            "one of their pools consists only of such copies, so the two stay apart. If the hosts "
            "have just moved, that ends by itself. Otherwise, stop the copies. To use one as a new "
            f"host, {NEW_ID_ADVICE}"
        )
        if not self.warnings():
            logger.warning("%s", reason)
        self._latest = _Refusal(reason, asyncio.get_running_loop().time(), members)
        return reason

    def warnings(self) -> dict[str, str]:
        """Return a recent refusal for `doctor`, unless the two pools have merged since."""
        if (latest := self._latest) is None:
            return {}
        is_recent = asyncio.get_running_loop().time() - latest.at < KEPT_OUT_S
        is_apart = is_recent and not self._shares_host(latest.members)
        return {"node ID": latest.reason} if is_apart else {}

    def _shares_host(self, members: Sequence[Member]) -> bool:
        """Return whether one of `members` runs in this agent's pool too, as is usual."""
        listed = ((one, self._pool.gossip.member(one.name)) for one in members)
        return any(
            known and known.address == one.address and _are_running(known, one)
            for one, known in listed
        )


def find_twins(pool: Sequence[Member], other: Sequence[Member]) -> tuple[Member, Member] | None:
    """Return a host that runs in both pools, if `other` lists all of `pool` at other addresses.

    Both pools must have a live server. Behind a firewall, clients without one list a moved client
    as alive indefinitely, and would refuse their own server permanently.
    """
    live = [one for one in pool if one.status is MemberStatus.ALIVE]
    if len(live) < 2 or not (_has_live_server(live) and _has_live_server(other)):
        return None
    by_id = {one.tags["id"]: one for one in other if "id" in one.tags}
    pairs = [(one, by_id.get(one.tags.get("id", ""))) for one in live]
    if any(twin is None or twin.address == one.address for one, twin in pairs):
        return None
    return next(((one, twin) for one, twin in pairs if twin and _are_running(one, twin)), None)


def _are_running(*members: Member) -> bool:
    return all(one.status is MemberStatus.ALIVE and AWAY_TAG not in one.tags for one in members)


def _has_live_server(members: Sequence[Member]) -> bool:
    return any(one.status is MemberStatus.ALIVE and is_server(one.tags) for one in members)
