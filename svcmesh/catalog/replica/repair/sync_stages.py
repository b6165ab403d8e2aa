"""The stages through which the local catalog passes while it syncs, and their transitions.

`syncing.py` decides when a transition happens. svcmesh/catalog/README.md lists the same
table.
"""

from collections.abc import Mapping
from enum import Enum, auto
from functools import cached_property
from typing import Final


class Sync(Enum):
    """How much of the cluster's catalog this agent has. Readers need no more detail than this."""

    SYNCING = auto()
    PARTIAL = auto()
    """The agent has stopped waiting, but may lack records."""
    COMPLETE = auto()


class Stage(Enum):
    """The progress of the local catalog's sync with other agents."""

    STARTING = auto()
    """The agent expects peers, and has not served its catalog yet."""
    PARTIAL = auto()
    """It serves a catalog that it could not finish syncing."""
    CATCHING_UP = auto()
    """It has served its catalog, and now syncs with peers that may have records which it lacks."""
    STANDALONE = auto()
    """It has never synced, but knows of no agent that could have further records."""
    MEETING = auto()
    """It was standalone, and is comparing its catalog with the first peers that it found."""
    COMPLETE = auto()
    """It has synced."""
    RESYNCING = auto()
    """It had synced, and is fetching what was written while it had no contact."""

    @cached_property
    def sync(self) -> Sync:
        if self in (Stage.STANDALONE, Stage.COMPLETE):
            return Sync.COMPLETE
        return Sync.PARTIAL if self is Stage.PARTIAL else Sync.SYNCING

    @property
    def lacks_records(self) -> bool:
        """Whether the catalog may lack records that the cluster had before this agent joined."""
        return self in (Stage.STARTING, Stage.PARTIAL, Stage.CATCHING_UP)

    @property
    def has_synced(self) -> bool:
        """Whether a sync with peers has been completed since the agent started."""
        return self in (Stage.COMPLETE, Stage.RESYNCING)

    def after(self, transition: Transition) -> Stage:
        """Return the next stage, or this one if the transition does not apply to it."""
        return TRANSITIONS[transition].get(self, self)


class Transition(Enum):
    """An event that can change the stage."""

    RESUME = auto()
    """A peer appears after a period without any, or another agent claims this node's name or ID."""
    FIND_CLUSTER = auto()
    """A peer turns out to belong to a cluster that existed before this agent joined it."""
    START_OVER = auto()
    """The agent sets aside the external records that it saved in another cluster."""
    STOP_WAITING = auto()
    """No peer that is still reachable has further records, but the sync is not finished."""
    STAND_ALONE = auto()
    """No other agent is expected any longer."""
    FINISH = auto()
    """The agent has all records that it waited for."""


TRANSITIONS: Final[Mapping[Transition, Mapping[Stage, Stage]]] = {
    Transition.RESUME: {
        Stage.PARTIAL: Stage.CATCHING_UP,
        Stage.STANDALONE: Stage.MEETING,
        Stage.COMPLETE: Stage.RESYNCING,
    },
    Transition.FIND_CLUSTER: {Stage.MEETING: Stage.CATCHING_UP},
    Transition.START_OVER: dict.fromkeys(Stage, Stage.CATCHING_UP),
    Transition.STOP_WAITING: {
        Stage.STARTING: Stage.PARTIAL,
        Stage.CATCHING_UP: Stage.PARTIAL,
        Stage.MEETING: Stage.STANDALONE,
        Stage.RESYNCING: Stage.COMPLETE,
    },
    Transition.STAND_ALONE: {
        stage: Stage.COMPLETE if stage.has_synced else Stage.STANDALONE for stage in Stage
    },
    Transition.FINISH: dict.fromkeys(Stage, Stage.COMPLETE),
}
