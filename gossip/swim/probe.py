"""One probe round: a direct ping, then indirect pings and a TCP ping in parallel (8.2; SWIM 3.1).

A round tracks its deadlines and responses. `prober.py` chooses the target, sends the messages and
acts on the result.
"""

from enum import Enum, auto

from gossip.swim.awareness import failed_probe_delta
from gossip.types import Incarnation, MemberName, SeqNo


class ProbeStep(Enum):
    """The next action or the result when a probe round's deadline expires."""

    PROBE_INDIRECTLY = auto()
    """No ack so far: send indirect pings and try TCP."""
    PASSED_BY_TCP = auto()
    """The member is alive, but responded only over TCP."""
    FAILED = auto()


class ProbeRound:
    """Waits for an ack from `target`. Create a new instance for each round.

    Invariant: `deadline_at` is the end of the direct phase until indirect probing starts, and the
    end of the round afterward.
    """

    # Class-level defaults: most rounds end with the first ack and never change them.
    tcp_stream_id: int | None = None
    tcp_refused = False
    """Whether the connection for the TCP fallback ping was refused."""
    holds_relays = False
    """Whether the indirect phase has begun, but its pings have not been sent yet."""
    is_target_slow = False
    """Whether the target's host accepted a TCP connection, but no ack followed."""
    _is_measured = True
    _is_indirect = False
    _tcp_acked = False
    _nacks_expected = 0
    _nacks_received = 0

    def __init__(
        self,
        target: MemberName,
        incarnation: Incarnation,
        seq_no: SeqNo,
        *,
        timeout_s: float,
        period_s: float,
        now: float,
    ) -> None:
        """Start the round at `now`. `period_s` is its total duration (8.2 step 1)."""
        self.target, self.incarnation, self.seq_no = target, incarnation, seq_no
        self.begun_at = now
        self.deadline_at = now + timeout_s
        self._timeout_s, self._indirect_s = timeout_s, period_s - timeout_s

    def is_direct(self) -> bool:
        """Return True if an ack received now would be a valid round-trip time sample."""
        return self._is_measured and not self._is_indirect

    @property
    def failure_delta(self) -> int:
        """The local health score penalty if this round fails."""
        if self.is_target_slow:
            return 0  # The handshake proves that the network works, and nacks would come too late.
        return failed_probe_delta(
            nacks_expected=self._nacks_expected, nacks_received=self._nacks_received
        )

    @property
    def has_nack(self) -> bool:
        """Whether a relay has responded, which shows that the local network works."""
        return self._nacks_received > 0

    @property
    def has_reached_host(self) -> bool:
        """Whether the target's host has accepted a TCP connection."""
        return self._tcp_acked or self.is_target_slow

    def expect_nacks(self, count: int) -> None:
        """Record how many relays will send a nack if the target does not respond."""
        self._nacks_expected = count

    def handle_nack(self) -> bool:
        """Count a nack from a relay. Return True if its absence is part of `failure_delta`."""
        self._nacks_received += 1
        return self._nacks_received <= self._nacks_expected and not self.is_target_slow

    def handle_tcp_ack(self) -> None:
        """Record a TCP ack. A UDP ack may still arrive before the round ends."""
        self._tcp_acked = True

    def handle_stall(self, *, now: float) -> None:
        """Allow at least a full probe timeout from `now`, after the local process stalled."""
        self.deadline_at = max(self.deadline_at, now + self._timeout_s)
        self._is_measured = False

    def handle_timer(self, *, now: float) -> ProbeStep:
        """Advance the round after `deadline_at` is reached, and return the next step."""
        assert now >= self.deadline_at
        if self._is_indirect:
            return ProbeStep.PASSED_BY_TCP if self._tcp_acked else ProbeStep.FAILED
        self._is_indirect = True
        # Measure from now rather than from the start of the round. If this process woke up late,
        # the relays still get their full time and the target is not blamed for it (Lifeguard).
        self.deadline_at = now + self._indirect_s
        return ProbeStep.PROBE_INDIRECTLY
