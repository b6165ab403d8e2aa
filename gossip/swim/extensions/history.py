"""A bounded history of each member's suspicions, refutations and failures.

The history is for diagnostics only and does not affect the protocol.
"""

from collections import OrderedDict, deque
from collections.abc import Iterable
from enum import StrEnum
from itertools import islice
from typing import Final

from msgspec import Struct

from gossip.types import Incarnation, MemberName

MEMBERS_MAX: Final = 1024
"""Maximum members with a history. The least recently updated one is evicted first."""
STEPS_MAX: Final = 32
"""Maximum state changes retained per member. The oldest are evicted first."""


class Step(StrEnum):
    """The type of a state change in a member's history."""

    SUSPECTED = "suspected"
    CONFIRMED = "confirmed"
    """Another member confirmed the suspicion, or added crash evidence."""
    ANSWERED = "answered"
    """The final TCP ping was not refused, which voided the crash evidence."""
    REFUTED = "refuted"
    FAILED = "failed"
    """Declared dead."""
    LEAVING = "leaving"
    LEFT = "left"
    RETURNED = "returned"


class Reason(StrEnum):
    """Why a member was suspected, declared dead or marked as left."""

    TIMEOUT = "timeout"
    """The member did not respond to a probe."""
    REFUSED = "refused"
    """The member's host refused connections."""
    HEARSAY = "hearsay"
    """The state was learned indirectly, usually from a peer's push/pull."""
    LEAVE = "leave"
    """The member left gracefully, or an operator ran force-leave."""


class StateChange(Struct, frozen=True):
    """One entry in a member's history of suspicions, refutations and failures."""

    at: float
    """Monotonic seconds."""
    step: Step
    by: MemberName
    """The member that originated the change, which may be the subject itself."""
    reason: Reason | None
    incarnation: Incarnation


class History:
    """The recent state changes of each member, for diagnostics.

    Invariant: at most `MEMBERS_MAX` members, with at most `STEPS_MAX` changes each.
    """

    def __init__(self) -> None:
        self._steps: OrderedDict[MemberName, deque[StateChange]] = OrderedDict()
        self.noted = 0
        """Total number of state changes recorded."""

    def record(
        self,
        about: MemberName,
        step: Step,
        *,
        by: MemberName,
        incarnation: Incarnation,
        now: float,
        reason: Reason | None = None,
    ) -> None:
        """Append a state change to the history of the member `about`.

        A change that was learned indirectly is skipped if it repeats the member's last one.
        """
        steps = self._steps.get(about)
        last = steps[-1] if steps else None
        is_known = last is not None and (last.step, last.incarnation) == (step, incarnation)
        if is_known and reason is Reason.HEARSAY:
            return  # already observed directly, before a restart
        if steps is None:
            self._steps[about] = steps = deque(maxlen=STEPS_MAX)
            if len(self._steps) > MEMBERS_MAX:
                self._steps.popitem(last=False)
        else:
            self._steps.move_to_end(about)
        steps.append(StateChange(now, step, by, reason, incarnation))
        self.noted += 1

    def restore(self, name: MemberName, steps: Iterable[StateChange]) -> None:
        """Prepend state changes that were saved before a restart to a member's history."""
        known = self._steps.get(name, ())
        self._steps[name] = deque((*steps, *known), maxlen=STEPS_MAX)

    def latest(self, members: int) -> list[MemberName]:
        """Return the names of up to `members` members, most recently changed first."""
        return list(islice(reversed(self._steps), members))

    def of(self, name: MemberName) -> tuple[StateChange, ...]:
        """Return a member's recorded state changes, oldest first."""
        return tuple(self._steps.get(name, ()))
