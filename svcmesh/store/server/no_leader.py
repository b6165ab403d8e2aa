"""What has become of a group that has no leader here, by all that is seen of its other servers.

Two ways lead to them, gossip and their port for calls, and each may be closed while they are well.
So only who is found on neither is missing, and of missing ones it is said that they are down only
if somebody can tell: their host, which says that nothing listens there, or other agents, which are
heard and hear nothing of them either. Rules only, no I/O: `peer_discovery.py` asks.
"""

from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Final

from msgspec import Struct

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.cluster.lan.tags import STATE_WITHOUT_GROUP
from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.raft.types import ServerId
from svcmesh.store.server.status import LogEnd, ServerStatus, StatusUnavailable


class NoLeaderCause(Enum):
    """What has become of the group."""

    LED = "it has a leader, which this server does not hear"
    CUT_OFF = "a majority is alive, and this agent does not reach it"
    OUTSIDE = "this server takes no part in it"
    UNDECIDED = "a majority is alive and answers, and yet nobody leads"
    UNCERTAIN = "nobody can tell whether a majority is down or this server is cut off"
    DOWN = "a majority is down"


class PeerObservation(Struct, frozen=True):
    """One of the other servers of a group, as it is seen from here."""

    server: KnownServer
    answer: ServerStatus | StatusUnavailable
    """What it says on its port for calls."""

    def is_here_for(self, own: ClusterMeta) -> bool:
        """Whether it is alive and has what our group has."""
        if isinstance(self.answer, ServerStatus):
            return self.answer.has_state and self.answer.charter.group == own.group
        if self.server.presence is not ServerLiveness.ALIVE and not self.answer.listens:
            return False
        tag = self.server.store
        # A release without the tag may have anything.
        return not tag.reads or tag.group == (own.group or STATE_WITHOUT_GROUP)

    def may_be_here(self, *, hears_most: bool) -> bool:
        """Whether it is found on no way, and nobody can tell that it is down."""
        return (
            isinstance(self.answer, StatusUnavailable)
            and self.answer.listens is None
            and self.server.presence is ServerLiveness.FAILED
            and not hears_most
        )


class NoLeaderDiagnosis(Struct, frozen=True):
    """Why an agent has no leader to ask."""

    fate: NoLeaderCause
    why: str
    """What is seen."""
    advice: str
    """What to do, in whole sentences."""
    cause: str = ""
    """Why this agent does not reach others that are alive, or may be."""
    rest: tuple[PeerObservation, ...] = ()
    """Who is alive of the group besides this server."""

    @property
    def may_be_well_elsewhere(self) -> bool:
        """Whether it may be only from here that the store cannot be used."""
        return self.fate in (
            NoLeaderCause.LED,
            NoLeaderCause.CUT_OFF,
            NoLeaderCause.OUTSIDE,
            NoLeaderCause.UNCERTAIN,
        )

    @property
    def text(self) -> str:
        """All of it."""
        return f"{self.why}. {self.advice}"


TOLD: Final = (
    "The group's leader tells it. If there is no other server, the file raft/snapshot of its data "
    "directory was deleted: put that back."
)
RETURNS: Final = "This server takes part again when that is mended, and nothing is lost."
SEE_LOGS: Final = "The log of each says why."
REACH: Final = (
    "Start them, or mend the network between them and this agent: then it goes on by itself."
)
RECOVER: Final = (
    "Start them again: then the group goes on by itself. If their disks are lost for good, run "
    "svcmesh operator raft recover on one server that is left."
)


def outlook(
    own_id: ServerId,
    own: ClusterMeta,
    wanted: int,
    others: Sequence[PeerObservation],
    *,
    hears_most: bool,
) -> NoLeaderDiagnosis:
    """What has become of the group.

    Args:
        own_id: Ours.
        own: The group's.
        wanted: How many of the others are a majority with us.
        others: All voters but us.
        hears_most: Whether other agents are heard that would know of those who are silent.
    """
    if len(others) < wanted:
        why = "this server does not know who belongs to its group"
        return NoLeaderDiagnosis(NoLeaderCause.OUTSIDE, why, TOLD)
    here = tuple(one for one in others if one.is_here_for(own))
    missing = [one for one in others if one not in here]
    cause = "; ".join(one.answer.why for one in here if isinstance(one.answer, StatusUnavailable))
    if (leader := _leader(own_id, here, others)) is not None:
        why = cause or "is this server's port for calls open to it, and its certificate accepted?"
        why = f"{leader} leads the group, and this server does not hear it: {why}"
        return NoLeaderDiagnosis(NoLeaderCause.LED, why, RETURNS, cause, here)
    if len(here) >= wanted:
        if cause:
            why = f"this server has no part in its group, though {_alive(here)}: {cause}"
            return NoLeaderDiagnosis(NoLeaderCause.CUT_OFF, why, RETURNS, cause, here)
        why = f", though {_alive(here)}, and with this server a majority" if here else " yet"
        return NoLeaderDiagnosis(NoLeaderCause.UNDECIDED, f"nobody leads{why}", SEE_LOGS, rest=here)
    doubtful = [one for one in missing if one.may_be_here(hears_most=hears_most)]
    if len(here) + len(doubtful) >= wanted:
        return uncertain([one.server.name for one in missing], here)
    why = f"nobody leads, as {_silent([one.server.name for one in missing])}"
    return NoLeaderDiagnosis(NoLeaderCause.DOWN, why, RECOVER, rest=here)


def uncertain(missing: Sequence[str], rest: tuple[PeerObservation, ...] = ()) -> NoLeaderDiagnosis:
    """Servers are silent, and nobody else is there who would know of them."""
    cause = _silent(missing)
    why = f"{cause}, and no other agent can tell whether they are down or this one is cut off"
    return NoLeaderDiagnosis(NoLeaderCause.UNCERTAIN, why, REACH, cause, rest)


def renamed(former: ServerId) -> NoLeaderDiagnosis:
    """The group waits for this server, and knows it by the id that it had."""
    why = f"this server has lost its node id, by which its group knows it: {former}"
    advice = "Write that into the file node-id of its data directory, and restart it."
    return NoLeaderDiagnosis(NoLeaderCause.OUTSIDE, why, f"{advice} Nothing is lost.")


def _leader(
    own_id: ServerId, here: Iterable[PeerObservation], others: Iterable[PeerObservation]
) -> str | None:
    """The name of whom another server of the group takes for its leader."""
    names = {one.server.id: one.server.name for one in others}
    led = (one.answer.leader for one in here if isinstance(one.answer, ServerStatus))
    return next((names.get(id_, id_) for id_ in led if id_ and id_ != own_id), None)


def further(own_end: LogEnd, rest: Iterable[PeerObservation]) -> str | None:
    """Whose log goes further than ours, or may: there is more to go on with; None: nobody's."""
    for one in rest:
        if isinstance(one.answer, StatusUnavailable):
            return (
                f"{one.server.name} is alive and may have more than this server, but cannot be "
                f"asked: {one.answer.why}"
            )
        if one.answer.end > own_end:
            return f"{one.server.name} has more than this server: run it there"
    return None


def _names(servers: Iterable[PeerObservation]) -> str:
    return ", ".join(sorted(one.server.name for one in servers))


def _silent(names: Sequence[str]) -> str:
    return f"{', '.join(sorted(names))} {'do' if len(names) > 1 else 'does'} not answer"


def _alive(servers: Sequence[PeerObservation]) -> str:
    return f"{_names(servers)} {'are' if len(servers) > 1 else 'is'} alive"
