"""Describes a member's suspicion history in text for operators."""

import time
from collections.abc import Callable
from typing import Final

from gossip import Gossip
from gossip.swim.extensions.history import Reason, StateChange, Step
from gossip.types import MemberName

_BECAUSE: Final = {
    None: "",
    Reason.TIMEOUT: ": no answer",
    Reason.REFUSED: ": its host refused the connection",
    Reason.HEARSAY: ": learned from another member's state",
    Reason.LEAVE: ": on purpose",
}

PROBE_S: Final = 1.0
"""How long a member waits for a probe response before it reports a timeout."""
_SILENT: Final = frozenset({Step.SUSPECTED, Step.CONFIRMED, Step.ANSWERED, Step.FAILED})


def verdict(gossip: Gossip, name: MemberName) -> str:
    """Describe the latest state change of the failed member `name`: who declared it and why."""
    steps = gossip.accusations(name)
    return sentence(steps[-1][1]) if steps else "reason not retained: too many members failed"


def silent_s(gossip: Gossip, name: MemberName) -> float:
    """Return the seconds since a suspected member stopped responding, or 0 if unknown."""
    since_utc = now_utc = time.time()
    for at_utc, accusation in reversed(gossip.accusations(name)):
        if accusation.step not in _SILENT:
            break
        since_utc = at_utc - (PROBE_S if accusation.reason is Reason.TIMEOUT else 0.0)
    return max(0.0, now_utc - since_utc)


def sentence(step: StateChange, call: Callable[[str], str] = str) -> str:
    """Describe one step of a member's suspicion history, such as "suspected by web1: no answer".

    `call` maps a member's name to the name to display.
    """
    because, by = _BECAUSE[step.reason], call(step.by)
    match step.step:
        case Step.SUSPECTED:
            return f"suspected by {by}{because}"
        case Step.CONFIRMED:
            return f"suspected by {by} too{because}"
        case Step.ANSWERED:
            return f"not refused when {by} redialed: the full suspicion timeout applies"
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
