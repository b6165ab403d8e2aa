"""What members have said of another one that seemed to be dead, in sentences."""

import time
from collections.abc import Callable
from typing import Final

from gossip import Gossip
from gossip.swim.history import Reason, StateChange, Step
from gossip.types import MemberName

_BECAUSE: Final = {
    None: "",
    Reason.TIMEOUT: ": no answer",
    Reason.REFUSED: ": its host refused the connection",
    Reason.HEARSAY: ": another member's state had it so",
    Reason.LEAVE: ": on purpose",
}

PROBE_S: Final = 1.0
"""So long somebody waits for an answer before he says that there is none."""
_SILENT: Final = frozenset({Step.SUSPECTED, Step.CONFIRMED, Step.ANSWERED, Step.FAILED})


def verdict(gossip: Gossip, name: MemberName) -> str:
    """By whom and why a member was declared failed."""
    steps = gossip.accusations(name)
    return sentence(steps[-1][1]) if steps else "with too many others to remember why"


def silent_s(gossip: Gossip, name: MemberName) -> float:
    """How long ago somebody first missed a member that has not answered since; 0: nobody knows."""
    since_utc = now_utc = time.time()
    for at_utc, accusation in reversed(gossip.accusations(name)):
        if accusation.step not in _SILENT:
            break
        since_utc = at_utc - (PROBE_S if accusation.reason is Reason.TIMEOUT else 0.0)
    return max(0.0, now_utc - since_utc)


def sentence(step: StateChange, call: Callable[[str], str] = str) -> str:
    """One step of a timeline in words; `call` says how others may be called."""
    because, by = _BECAUSE[step.reason], call(step.by)
    match step.step:
        case Step.SUSPECTED:
            return f"suspected by {by}{because}"
        case Step.CONFIRMED:
            return f"suspected by {by} too{because}"
        case Step.ANSWERED:
            return f"answered or was silent when {by} dialled once more: full suspicion"
        case Step.REFUTED:
            return f"refuted by itself at incarnation {step.incarnation}"
        case Step.FAILED:
            return f"declared failed by {by}{because}"
        case Step.LEAVING:
            return "is leaving"
        case Step.LEFT:
            return f"left{because}"
        case Step.RETURNED:
            return f"returned at incarnation {step.incarnation}"
