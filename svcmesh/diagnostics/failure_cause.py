"""What became of a member that others accused, and what its host needs."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec import Struct

from gossip.swim.history import Reason, StateChange, Step
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.cluster.lan.suspicion_text import sentence
from svcmesh.diagnostics.redaction import node_called

RETURNS: Final = 2
"""Who was declared failed and has come back so often will be back: what matters is why he goes."""

GONE: Final = "If it is gone for good, run `svcmesh force-leave` for it."
_ADVICE: Final = {
    Reason.REFUSED: f"Its host answers, and no agent there. Start it again. {GONE}",
    Reason.TIMEOUT: (
        "See whether its host is up, and whether the network lets gossip through (`svcmesh doctor` "
        f"there). {GONE}"
    ),
}
UNSTEADY: Final = (
    "It keeps coming back, so it runs, and packets to it are lost: `svcmesh doctor` there says "
    "which."
)
RESTARTED: Final = (
    "Its agent ends and is started again, as by a service manager: its log there says why it ends."
)


class FailureCause(Struct, frozen=True):
    """Why a member is taken for failed."""

    text: str
    advice: str = f"See whether its host is up and its agent runs. {GONE}"


def verdict_of(steps: Sequence[StateChange], sight: ResultFilter) -> FailureCause:
    """By what is remembered of it, the oldest first, told to who sees so much."""
    if not steps:
        return FailureCause("with too many others to remember why")
    text = sentence(steps[-1], partial(node_called, sight=sight))
    if sum(one.step is Step.RETURNED for one in steps) >= RETURNS:
        return FailureCause(text, RESTARTED if Reason.REFUSED in _last_reasons(steps) else UNSTEADY)
    reasons = {one.reason for one in steps if one.step is not Step.RETURNED}
    # Who was refused once knows more than who waited in vain.
    found = next((reason for reason in _ADVICE if reason in reasons), None)
    return FailureCause(text) if found is None else FailureCause(text, _ADVICE[found])


def _last_reasons(steps: Sequence[StateChange]) -> set[Reason | None]:
    """What was said of it when it went last."""
    reasons = set[Reason | None]()
    for one in reversed(steps):
        if one.step is not Step.RETURNED:
            reasons.add(one.reason)
        elif reasons:
            break
    return reasons
