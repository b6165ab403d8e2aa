"""The SWIM machine: one member's view of the pool, driven by packets, streams and time (8).

It puts the parts together, sends the gossip rounds and answers pings. What is to be done, and what
has become known, is emitted in order.
"""

from collections.abc import Iterable
from typing import assert_never

from gossip.swim import drops
from gossip.swim.awareness import stall_delta
from gossip.swim.broadcasts import RumorNo
from gossip.swim.context import SwimContext
from gossip.swim.delegate import Delegate
from gossip.swim.effects import MessageDropped, StallNoticed
from gossip.swim.events import Emit, UserMessageReceived
from gossip.swim.piggyback import PacketBuilder, packet_room_bytes
from gossip.swim.prober import Prober
from gossip.swim.push_pull import Expects, PushPullSync
from gossip.swim.ratelimit import TokenBucket
from gossip.swim.state_merge import StateMerger
from gossip.swim.table import MemberEntry
from gossip.swim.tcp_ping import TcpPinger
from gossip.types import Address, Incarnation, MemberName, MemberState
from gossip.wire.messages import (
    Ack,
    Alive,
    Dead,
    ErrorReply,
    IndirectPing,
    Nack,
    PacketMessage,
    Ping,
    PushPull,
    PushPullNode,
    Suspect,
    UserMessage,
    make,
)

STRANGER_ANSWERS_PER_S = 256.0
"""How many packets a second forged source addresses can make us send (14.3)."""


class Swim:
    """One member. Every method that takes `now` (monotonic seconds) emits effects in order.

    Inputs may come in any order after `start`; none of them raises for what a peer sent.
    """

    def __init__(
        self,
        shared: SwimContext,
        delegate: Delegate,
        *,
        keyring_overhead_bytes: int,
        emit: Emit,
        now: float,
    ) -> None:
        """Build a member that is not started.

        `keyring_overhead_bytes` is what encryption adds to a packet: 29 with a key, else 0.
        """
        self._shared, self._config = shared, shared.config.swim
        self._table, self._rumors, self._backlog = shared.table, shared.rumors, shared.backlog
        self._deadlines, self._hearing, self._rng = shared.deadlines, shared.hearing, shared.rng
        self._name, self._ack_payload = shared.name, delegate.ack_payload
        self._emit = emit
        self._stranger_answers = TokenBucket(
            rate_per_s=STRANGER_ANSWERS_PER_S, burst=STRANGER_ANSWERS_PER_S, now=now
        )
        self._gossip_at = now
        self._leave_rumor: RumorNo | None = None
        self._stalled_until = now
        room_bytes = packet_room_bytes(shared.config, keyring_overhead_bytes=keyring_overhead_bytes)
        carrier = PacketBuilder(shared, delegate.rumors, room_bytes=room_bytes, emit=emit)
        dialer = TcpPinger(shared, emit)
        claims = StateMerger(shared, delegate, carrier=carrier, dialer=dialer, emit=emit, now=now)
        self._carrier, self._dialer, self._claims = carrier, dialer, claims
        self._prober = Prober(
            shared, delegate, claims=claims, carrier=carrier, dialer=dialer, emit=emit
        )
        self._exchanges = PushPullSync(shared, delegate, claims=claims, emit=emit)

    @property
    def health_score(self) -> int:
        """How unwell this member is; 0 is healthy (Lifeguard)."""
        return self._shared.awareness.score

    def heed_refusals(self, *, is_heeded: bool) -> None:
        """Let refused connections shorten suspicions or not, unless the settings say never."""
        self._shared.heeds_refusals = is_heeded and self._config.crash_evidence

    @property
    def incarnation(self) -> Incarnation:
        """This member's incarnation."""
        return self._shared.local.incarnation

    @property
    def others_present(self) -> int:
        """How many other members are neither dead nor left."""
        return self._table.others_present

    @property
    def is_leave_spread(self) -> bool:
        """Whether nobody is left to tell that we leave, or it was told often enough."""
        rumor = self._leave_rumor
        return self.others_present <= 0 or rumor is None or rumor not in self._rumors

    @property
    def next_deadline_at(self) -> float:
        """When `handle_timer` is due; infinity while nothing is.

        Gossip rounds count only while there are rumors and somebody to tell, so an idle member
        wakes for its probes alone.
        """
        next_at = self._deadlines.next_at
        if self._backlog.count and self._gossip_at < next_at and len(self._table) > 1:
            return self._gossip_at
        return next_at

    def incarnation_of(self, name: MemberName) -> Incarnation | None:
        """The stored incarnation of a remembered member."""
        entry = self._table.get(name)
        return entry.incarnation if entry is not None else None

    def start(self, *, now: float) -> None:
        """Become a member and begin probing, gossiping and exchanging."""
        self._claims.announce(self._shared.local.meta, now=now)
        self._gossip_at = now + self._rng.random() * self._config.gossip_interval_s
        self._prober.start(now + self._rng.random() * self._config.probe_interval_s)
        self._exchanges.start(now=now)

    def adopt(self, nodes: Iterable[PushPullNode], *, now: float) -> None:
        """Know members as alive, as if we had heard it long ago; names that are known stay."""
        self._table.adopt(nodes, now=now)

    def handle_timer(self, *, now: float) -> None:
        """Do what is due. An early call does nothing."""
        late_s = now - self._deadlines.next_at
        if late_s >= self._config.stall_s_min:
            self._note_stall(late_s, now=now)
        self._deadlines.run_due(now)
        if self._backlog.count and now >= self._gossip_at and len(self._table) > 1:
            # Differs from memberlist: a tick that had nothing to send is taken as soon as there
            # is something. Rounds are never closer than the interval.
            self._gossip_at = now + self._config.gossip_interval_s
            self._gossip(now=now)

    def handle_stall(self, stalled_s: float, *, now: float) -> None:
        """Our process did not run for `stalled_s`, until now."""
        if stalled_s >= self._config.stall_s_min:
            self._note_stall(stalled_s, now=now)

    def handle_message(self, message: PacketMessage, *, source: Address, now: float) -> None:
        """Take one message of a datagram that came from `source`."""
        if silence_s := self._hearing.hear(now):
            self._handle_silence(silence_s, now=now)
        # What comes all the time goes first, and without `match`, which takes three times as long.
        if isinstance(message, Ping):
            self._handle_ping(message, source=source, now=now)
        elif isinstance(message, Ack):
            self._prober.handle_ack(message, now=now)
        elif isinstance(message, UserMessage):
            self._emit(UserMessageReceived(message.payload, source))
        else:
            self._handle_rare(message, source=source, now=now)

    def handle_tcp_ping(self, ping: Ping) -> Ack | None:
        """Answer a ping that came by stream; None closes it without an answer (6.2)."""
        return None if ping.node and ping.node != self._name else Ack(ping.seq_no)

    def handle_tcp_ack(self, stream_id: int, ack: Ack, *, now: float) -> None:
        """The answer to an `OpenTcpPing`."""
        self._hear(now)
        self._prober.handle_tcp_ack(stream_id, ack)
        self._dialer.handle_ack(stream_id, ack, now=now)
        self._claims.returns.handle_tcp_ack(stream_id, ack, now=now)

    def handle_refused(self, address: Address, *, now: float) -> None:
        """A datagram of ours reached a host where nobody listens (ICMP port unreachable)."""
        self._claims.handle_refused(address, now=now)

    def handle_push_pull(
        self, request: PushPull, *, source: Address, now: float
    ) -> PushPull | ErrorReply:
        """Answer a push/pull with our state from before merging it (6.1), or why it is refused."""
        self._hear(now)
        return self._exchanges.handle_request(request, source=source, now=now)

    def handle_push_pull_reply(self, stream_id: int, reply: PushPull, *, now: float) -> None:
        """Merge the answer to an `OpenPushPull`."""
        self._hear(now)
        self._exchanges.handle_reply(stream_id, reply, now=now)

    def handle_stream_failed(self, stream_id: int, reason: str, *, now: float) -> None:
        """A stream we asked for was refused, timed out or broke."""
        self._prober.handle_tcp_failure(stream_id, reason)
        self._dialer.handle_failure(stream_id, reason, now=now)
        self._exchanges.handle_failure(stream_id, reason)

    def push_pull(
        self, to: Address, *, own_join: bool, now: float, expects: Expects | None = None
    ) -> int:
        """Contact an address with the join flag: to join (`own_join`), or to reconnect.

        With `expects` our state is told only to whom it accepts.
        """
        return self._exchanges.open(to, join=True, own_join=own_join, now=now, expects=expects)

    def set_meta(self, meta: bytes, *, now: float) -> None:
        """Announce other metadata at the next incarnation (8.8)."""
        self._claims.announce(meta, now=now)

    def leave(self, *, now: float) -> None:
        """Tell the others that we leave; `is_leave_spread` says when they know (8.8)."""
        self._leave_rumor = self._claims.leave(now=now)

    def _note_stall(self, stalled_s: float, *, now: float) -> None:
        """Blame ourselves, and give the others the time that we did not have.

        Beyond Lifeguard, which notices a slow member by its missing acks and nacks only: after it
        has accused somebody.
        """
        # One stall is found twice, by the shell and by a deadline that was missed.
        if not self._config.own_stalls or now - stalled_s < self._stalled_until:
            return
        self._stalled_until = now
        interval_s = self._config.probe_interval_s
        self._shared.awareness.apply(stall_delta(stalled_s, probe_interval_s=interval_s))
        self._prober.handle_stall(now=now)
        self._claims.handle_stall(now=now)
        self._emit(StallNoticed(stalled_s))

    def _hear(self, now: float) -> None:
        if silence_s := self._hearing.hear(now):
            self._handle_silence(silence_s, now=now)

    def _handle_silence(self, lasted_s: float, *, now: float) -> None:
        if self._config.fair_hearing:
            self._claims.handle_silence(lasted_s, now=now)

    def _gossip(self, *, now: float) -> None:
        dead_since = now - self._config.gossip_to_the_dead_s

        def wants_rumors(entry: MemberEntry) -> bool:
            if entry.state == MemberState.DEAD:
                # Whoever is dead by mistake gets the chance to see it and refute.
                return entry.changed_at >= dead_since
            return entry.state != MemberState.LEFT and entry.name != self._name

        for entry in self._table.sample(self._config.gossip_nodes, wants_rumors):
            self._carrier.send_rumors(entry)

    def _handle_rare(
        self,
        message: Nack | IndirectPing | Alive | Suspect | Dead,
        *,
        source: Address,
        now: float,
    ) -> None:
        match message:
            case Nack():
                self._prober.handle_nack(message)
            case IndirectPing():
                self._handle_indirect_ping(message, source=source, now=now)
            case Alive():
                self._claims.handle_alive(message, now=now, source=source)
            case Suspect():
                self._claims.handle_suspect(message, now=now, source=source)
            case Dead():
                self._claims.handle_dead(message, now=now, source=source)
            case _:
                assert_never(message)

    def _handle_ping(self, ping: Ping, *, source: Address, now: float) -> None:
        seq_no, node, addr, port, sender = ping
        if node and node != self._name:
            self._emit(MessageDropped(drops.PING_FOR_ANOTHER_NAME, node))
            return
        to = self._answer_address(sender, addr, port, source, now=now)
        if to is not None:
            self._carrier.send(to, make(Ack, (seq_no, self._ack_payload())))

    def _handle_indirect_ping(self, request: IndirectPing, *, source: Address, now: float) -> None:
        requester = self._answer_address(
            request.source_node, request.source_addr, request.source_port, source, now=now
        )
        port = request.port or self._shared.local.port
        target = Address.from_packed(request.target, port)
        if requester is not None and self._may_send_to(target, now=now):
            self._prober.handle_indirect_ping(request, target=target, requester=requester, now=now)

    def _answer_address(
        self, name: MemberName, addr: bytes, port: int, source: Address, *, now: float
    ) -> Address | None:
        """Where an answer goes: the advertised source where there is one (5.1).

        None: nowhere, because strangers have been answered too much.
        """
        sender = self._table.get(name)
        if sender is not None and sender.addr == addr and sender.port == port:
            return sender.address  # nearly always; a member is no stranger
        to = Address.from_packed(addr, port) if addr and port else source
        return to if self._may_send_to(to, now=now) else None

    def _may_send_to(self, address: Address, *, now: float) -> bool:
        if self._table.has_address(address) or self._stranger_answers.take(now=now):
            return True
        self._emit(MessageDropped(drops.ANSWER_RATE, str(address)))
        return False
