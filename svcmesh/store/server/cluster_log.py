"""What becomes of the group of servers, in the agent's log: who leads, who votes, by name."""

import logging
from collections.abc import Callable, Iterable
from typing import Final

from svcmesh.lib.loop.bounded_dict import RepeatSuppressor
from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.raft.effects import RoleChanged, StrangerHeard
from svcmesh.raft.types import Membership, ServerId

logger = logging.getLogger("raft")

STRANGER_S: Final = 60.0
"""A server whose messages are not taken is named once in this time."""


class ClusterLogger:
    """Writes a line for every change of leader or members, and for who is not heard."""

    def __init__(
        self, own_id: ServerId, members: Membership, name_of: Callable[[ServerId], str]
    ) -> None:
        """`members` are those in force now; `name_of` may give the id of a server without one."""
        self._id, self._members, self._name_of = own_id, members, name_of
        self._leader: ServerId | None = None
        self._strangers = RepeatSuppressor(STRANGER_S)

    def note_role(self, change: RoleChanged) -> None:
        """Somebody leads, or nobody does any more."""
        if change.leader == self._leader:
            return
        self._leader = change.leader
        if change.leader is None:
            logger.warning("nobody leads, keys and locks wait for a leader: term=%d", change.term)
        elif change.leader == self._id:
            logger.info("this server leads: term=%d", change.term)
        else:
            logger.info("%s leads: term=%d", self._name_of(change.leader), change.term)

    def note_stranger(self, heard: StrangerHeard, own: ClusterMeta, *, now: float) -> None:
        """Somebody who is not of our group has sent us something that was not taken."""
        if not self._strangers.is_due(heard.sender, now=now):
            return
        logger.warning(
            "messages of %.60s are not taken: it is of another group of servers: ours=%s its=%s",
            self._name_of(heard.sender),
            own.group or "(no name)",
            heard.heading.group if heard.heading else "(no name)",
        )

    def who_serves_without_us(self) -> str:
        """Who has keys, sessions and locks when this server takes no part."""
        others = len([server for server in self._members.voters if server != self._id])
        quorum = self._members.quorum
        if others < quorum:
            return "nobody has keys, sessions and locks until then: a majority needs it"
        return f"{quorum} of the {others} others have to serve keys, sessions and locks until then"

    def note_members(self, members: Membership) -> None:
        """Another membership is in force."""
        before, self._members = self._members, members
        changes = [
            (_new(members.learners, before.learners), "follows, and votes when it has caught up"),
            (_new(members.voters, before.voters), "votes"),
            (_new(before.servers, members.servers), "is no member any more"),
        ]
        said = [
            f"{self._name_of(server)} {what}" for servers, what in changes for server in servers
        ]
        if said:
            voters = ",".join(sorted(self._name_of(server) for server in members.voters))
            logger.info("%s: voters=%s", "; ".join(said), voters)


def _new(servers: Iterable[ServerId], before: Iterable[ServerId]) -> list[ServerId]:
    return [server for server in servers if server not in before]
