"""The steps of a graceful leave (10.6).

step              ends when
SPREADING_INTENT  Serf's leave intent has been broadcast, or the broadcast times out
SPREADING_LEAVE   SWIM's leave message has been broadcast, or the broadcast times out
PROPAGATING       the propagation delay has elapsed; the member still responds until then
FINISHED          never; the driver may close
"""

from enum import IntEnum, auto

from gossip.config import SerfConfig


class LeaveStep(IntEnum):
    """The current step of a graceful leave. Steps only advance."""

    SPREADING_INTENT = auto()
    SPREADING_LEAVE = auto()
    PROPAGATING = auto()
    FINISHED = auto()


class GracefulLeave:
    """Tracks the steps and timeouts of one leave. `Serf` sends the messages.

    Invariant: `deadline_at` is None exactly when the leave has finished.
    """

    def __init__(self, config: SerfConfig, *, now: float) -> None:
        self._config = config
        self.step = LeaveStep.SPREADING_INTENT
        self.deadline_at: float | None = now + config.broadcast_timeout_s

    def advance(self, *, now: float, is_spread: bool) -> bool:
        """Advance if this step's broadcast is done or timed out. Return True if it advanced."""
        if self.deadline_at is None or (not is_spread and now < self.deadline_at):
            return False
        self.step = LeaveStep(self.step + 1)
        match self.step:
            case LeaveStep.SPREADING_LEAVE:
                self.deadline_at = now + self._config.broadcast_timeout_s
            case LeaveStep.PROPAGATING:
                self.deadline_at = now + self._config.leave_propagate_delay_s
            case _:
                self.deadline_at = None
        return True
