"""Detects a silent host within a bounded time, alongside SWIM's random probes.

Members form a ring by the hash of their names, and each pings its successor in every probe
interval. With the default `probe_timeout_s`, a probe that gets no ack continues like this:

     50 ms   open a TCP connection; also probe the next successor, whose own monitor may be dead
     70 ms   if the TCP handshake got no response, open a second connection, and start to retry:
             ping eight times, 50 ms apart, both directly and through relays
    170 ms   also ping through the hubs, if the pool has any (`swim/hubs/`)
    420 ms   if that handshake got no response either, warn the host (`announcer.py`)
    470 ms   if a relay has sent a nack, ping a last time

If the last ping fails too, the monitor suspects the host in its own name and the relay's, and
`announcer.py` tells every member. Any response ends the probe. That includes a TCP handshake, which
the kernel completes for a slow or paused process, so such a member is left to Lifeguard.

A host is reported again only after it has responded to a probe. If it refuted the last report but
still does not respond, the fault is in the path from this member, such as a firewall.
"""

from collections.abc import Iterator
from functools import partial
from typing import Final

from msgspec import Struct, field

from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.effects import OpenTcpPing
from gossip.swim.events import Emit
from gossip.swim.extensions.announcer import Announcer
from gossip.swim.extensions.slow_members import SlowMembers
from gossip.swim.hubs.paths import PathTester
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.prober import Prober
from gossip.swim.relays import choose_hubs, note_ack, ping_indirectly, ping_through
from gossip.swim.state_merge import StateMerger
from gossip.swim.table import MemberEntry
from gossip.swim.tcp_ping import NO_RESPONSE, TIMEOUT, TcpPinger
from gossip.types import Address, Incarnation, MemberName, SeqNo
from gossip.wire.messages import Suspect

STEPS_PER_TIMEOUT: Final = 10
"""The monitor measures time in steps, which are this fraction of the probe timeout."""
RETRIES: Final = 8
HUB_RETRY: Final = 3
"""The retry that also goes through the hubs. Packet loss alone rarely gets this far."""
PROBES_MAX: Final = 64
"""A hub examines no further dependent while this many probes are running."""
DIAL_STEPS: Final = (0.4, 7)
"""The timeout of each TCP connection, in steps.

The first is short, because the retries wait for it. The second covers a lost or delayed SYN.
"""
RTT_DECAY: Final = 0.9
LAST_PING_S_MIN: Final = 0.01
REST_INTERVALS: Final = 4
"""Intervals without ring or random probes, after the local process was late to read an ack.

This makes up for the pings of its own monitor, so a starved process has no more work than without
the ring. Lifeguard likewise lengthens the probe interval of an unhealthy member.
"""
HEALTH_SCORE_MAX: Final = 2
"""The monitor pauses while the local Lifeguard health score is worse than this."""


class _RingProbe(Struct, eq=False):
    target: MemberEntry
    incarnation: Incarnation
    first_seq_no: SeqNo
    retry_seq_no: SeqNo
    """Differs from `first_seq_no`, so that retries give no round-trip samples (Karn's rule)."""
    begun_at: float
    timer: Deadline
    stream_id: int | None = None
    unanswered_dial_count: int = 0
    relays: dict[Address, MemberName] = field(default_factory=dict)
    witness: MemberName | None = None
    """The first relay that sent a nack."""


class RingMonitor:
    """Probes this member's successors. Invariant: every running probe has an armed timer."""

    def __init__(
        self,
        context: SwimContext,
        *,
        announcer: Announcer,
        merger: StateMerger,
        packets: PacketBuilder,
        paths: PathTester,
        prober: Prober,
        tcp_pinger: TcpPinger,
        emit: Emit,
    ) -> None:
        self._context, self._config = context, context.config.swim
        self._table, self._deadlines = context.table, context.deadlines
        self._merger, self._packets, self._tcp_pinger = merger, packets, tcp_pinger
        self._paths, self._prober, self._emit = paths, prober, emit
        self._announcer = announcer
        self._step_s = self._config.probe_timeout_s / STEPS_PER_TIMEOUT
        self._timer = Deadline()
        self._probes: dict[MemberName, _RingProbe] = {}
        self._unprobed: Iterator[MemberEntry] = iter(())
        """The successors that have not been probed in this interval, nearest first."""
        self._reported: set[MemberName] = set()
        """The members that have not responded to a probe since they were reported."""
        self._rtt_s = 0.0
        """A decaying maximum of the successors' round-trip times."""
        self._slow = SlowMembers(self._config.probe_interval_s)

    def start(self, first_tick_at: float) -> None:
        """Probe the successor in every interval, beginning at `first_tick_at`."""
        if self._config.ring_pings:
            self._deadlines.arm(self._timer, first_tick_at, self._tick)

    def examine(self, dependent: MemberEntry, *, now: float) -> None:
        """Probe a member that has not answered `DependentWatch`, as if it were a successor."""
        if len(self._probes) >= PROBES_MAX:
            self._context.topology.overloaded_at = now
        elif self._is_active and not dependent.is_gone and self._should_probe(dependent, now):
            self._begin_probe(dependent, now)

    def note_response(self, name: MemberName) -> None:
        """Allow a member to be reported again, because it has responded."""
        self._reported.discard(name)

    def handle_stall(self) -> None:
        """Abandon all probes after a stall of the local process, since acks may be unread."""
        for probe in list(self._probes.values()):
            self._end(probe)

    def handle_ack(self, seq_no: SeqNo, source: Address, *, now: float) -> bool:
        """End the probe that an ack belongs to. Return False if there is none."""
        for probe in self._probes.values():
            if seq_no == probe.first_seq_no:
                self._record_round_trip(probe, now=now)
            elif seq_no == probe.retry_seq_no:
                note_ack(self._context, probe.target.name, source)
                self._paths.note_late_ack(probe.target, source, now=now)
            else:
                continue
            self._reported.discard(probe.target.name)
            self._end(probe)
            return True
        return False

    def handle_nack(self, seq_no: SeqNo, source: Address, *, now: float) -> None:
        """Record that the relay at `source` could not reach the target either."""
        for probe in self._probes.values():
            if seq_no == probe.retry_seq_no and probe.witness is None:
                probe.witness = probe.relays.get(source)
                self._conclude_if_silent(probe, now=now)

    def handle_tcp_result(self, stream_id: int, failure: str | None, *, now: float) -> None:
        """Record how a TCP ping ended. `failure` is None after an ack. Ignore other streams."""
        probe = next((one for one in self._probes.values() if one.stream_id == stream_id), None)
        if probe is None:
            return
        if failure != NO_RESPONSE:
            self._reported.discard(probe.target.name)
            self._end(probe)
            if failure == TIMEOUT:
                self._slow.record(probe.target.name, now=now)
            else:
                self._paths.check(probe.target, now=now)
            return
        probe.unanswered_dial_count += 1
        if probe.unanswered_dial_count < len(DIAL_STEPS):
            self._dial(probe, now=now)
            self._retry(probe, 1, now)
        elif self._may_report(probe):
            self._announcer.warn(probe.target)
        self._conclude_if_silent(probe, now=now)

    def _record_round_trip(self, probe: _RingProbe, *, now: float) -> None:
        """Update the round-trip time from a first ping's ack, or rest if this process is late."""
        if now - probe.timer.at <= self._step_s:
            sample_s = min(now - probe.begun_at, self._config.probe_timeout_s / 2)
            self._rtt_s = max(sample_s, RTT_DECAY * self._rtt_s)
        elif self._timer.at <= now + self._config.probe_interval_s:  # not resting yet
            tick_at = self._timer.at + REST_INTERVALS * self._config.probe_interval_s
            self.start(tick_at)
            self._prober.postpone(tick_at)

    @property
    def _is_active(self) -> bool:
        is_healthy = self._context.awareness.score <= HEALTH_SCORE_MAX
        return self._config.ring_pings and self._context.uses_crash_evidence and is_healthy

    def _successors(self) -> list[MemberEntry]:
        """Return the next members on the ring, without the dependents, which hubs watch."""
        successors, topology = self._table.successors(), self._context.topology
        if not topology.dependents:
            return successors
        in_mesh = [entry for entry in successors if entry.name not in topology.dependents]
        if topology.is_dependent or 2 * len(in_mesh) > len(successors):
            return in_mesh
        return self._table.successors_where(lambda entry: entry.name not in topology.dependents)

    def _tick(self, now: float) -> None:
        context, due_at, interval_s = self._context, self._timer.at, self._config.probe_interval_s
        self.start(due_at + ((now - due_at) // interval_s + 1) * interval_s)
        if not self._is_active:
            return
        successors = self._successors()
        if self._reported:
            topology = context.topology
            watched = topology.served(), topology.direct, topology.missing
            self._reported &= {entry.name for entry in successors}.union(*watched)
        if successors:
            self._tcp_pinger.check_reachability(successors[0], now=now)
            self._unprobed = iter(successors)
            self._probe_next(now)

    def _probe_next(self, now: float) -> None:
        target = next((one for one in self._unprobed if self._should_probe(one, now)), None)
        if target is not None:
            self._begin_probe(target, now)

    def _begin_probe(self, target: MemberEntry, now: float) -> None:
        seq_nos = self._context.seq_nos
        self._probes[target.name] = probe = _RingProbe(
            target, target.incarnation, next(seq_nos), next(seq_nos), now, Deadline()
        )
        self._packets.send(target.address, self._context.ping(probe.first_seq_no, target.name))
        retry_at = now + max(self._step_s, 2 * self._rtt_s)
        self._deadlines.arm(probe.timer, retry_at, partial(self._handle_missing_ack, probe))

    def _should_probe(self, entry: MemberEntry, now: float) -> bool:
        # Unless TCP has reached the member before, a firewall may be what drops the handshake.
        return entry.tcp_reached and not (
            entry.name in self._probes
            or not self._paths.can_judge(entry)
            or self._slow.is_spared(entry.name, now=now)
            or self._merger.is_confirmed(entry.name)
        )

    def _handle_missing_ack(self, probe: _RingProbe, now: float) -> None:
        self._dial(probe, now=now)
        self._arm_expiry(probe, now=now)
        self._probe_next(now)

    def _retry(self, probe: _RingProbe, number: int, now: float) -> None:
        target, seq_no = probe.target, probe.retry_seq_no
        if not self._paths.can_judge(target):
            self._end(probe)
            return
        self._packets.send(target.address, self._context.ping(seq_no, target.name))
        # The first retry uses several relays, because some may have failed along with the target.
        count = self._config.indirect_count if number == 1 else 1
        for relay in ping_indirectly(self._context, self._packets, target, seq_no, count=count):
            probe.relays[relay.address] = relay.name
        if number == HUB_RETRY:
            for hub in choose_hubs(self._context, target):
                ping_through(self._context, self._packets, hub, target, seq_no, wants_nack=True)
                probe.relays[hub.address] = hub.name
        if number < RETRIES:
            again = partial(self._retry, probe, number + 1)
            self._deadlines.arm(probe.timer, now + self._step_s, again)
        else:
            self._arm_expiry(probe, now=now)

    def _arm_expiry(self, probe: _RingProbe, *, now: float) -> None:
        """End the probe without a result if the awaited nack or TCP result does not arrive."""
        at = now + self._config.probe_timeout_s
        self._deadlines.arm(probe.timer, at, lambda _now: self._end(probe))

    def _dial(self, probe: _RingProbe, *, now: float) -> None:
        probe.stream_id = next(self._context.stream_ids)
        deadline_at = now + DIAL_STEPS[probe.unanswered_dial_count] * self._step_s
        ping = self._context.ping(probe.retry_seq_no, probe.target.name)
        self._emit(OpenTcpPing(probe.stream_id, probe.target.address, ping, deadline_at))

    def _conclude_if_silent(self, probe: _RingProbe, *, now: float) -> None:
        if probe.witness is None or probe.unanswered_dial_count < len(DIAL_STEPS):
            return
        # If a partition has just healed, this ping keeps the other side from being suspected.
        target = probe.target
        self._packets.send(target.address, self._context.ping(probe.retry_seq_no, target.name))
        wait_s = min(max(2 * self._rtt_s, LAST_PING_S_MIN), self._step_s)
        self._deadlines.arm(probe.timer, now + wait_s, partial(self._suspect, probe, probe.witness))

    def _may_report(self, probe: _RingProbe) -> bool:
        target = probe.target
        return (
            not target.is_gone
            and target.incarnation == probe.incarnation
            and target.name not in self._reported
            and self._paths.can_judge(target)
        )

    def _suspect(self, probe: _RingProbe, witness: MemberName, now: float) -> None:
        self._end(probe)
        if not self._may_report(probe):
            return
        target = probe.target
        self._reported.add(target.name)
        accusers = self._context.name, witness
        suspects = [Suspect(probe.incarnation, target.name, accuser) for accuser in accusers]
        for suspect in suspects:
            self._merger.handle_suspect(suspect, now=now)
        self._announcer.announce(target, *suspects, now=now)

    def _end(self, probe: _RingProbe) -> None:
        del self._probes[probe.target.name]
        self._deadlines.cancel(probe.timer)
