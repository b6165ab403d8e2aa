"""Deduplicates, applies and rebroadcasts Serf messages, using Lamport times (10.3-10.12).

Messages are rebroadcast as the original bytes, so members of any version see them unchanged.
`members.py` stores member statuses, and `machine.py` runs the graceful leave.
"""

from collections.abc import Callable

from gossip.errors import DecodeError, TooLargeError
from gossip.serf import drops
from gossip.serf.broadcasts import SerfBroadcasts
from gossip.serf.coalescing import EventCoalescer
from gossip.serf.dedup import DedupResult, EventBuffer, QueryBuffer
from gossip.serf.events import Effect, MemberStatus, UserEventReceived, UserPayloadReceived
from gossip.serf.internal_queries import InternalQueries
from gossip.serf.lamport import LamportClock, LamportTimes
from gossip.serf.members import Members
from gossip.serf.queries import NO_REBROADCAST, QueryResponder, QueryTracker
from gossip.swim.broadcasts import BroadcastQueue, RumorNo
from gossip.swim.context import SwimContext
from gossip.swim.effects import MessageDropped, SendPacket
from gossip.swim.ratelimit import TokenBucket
from gossip.types import Address, LamportTime, MemberName
from gossip.wire.codec import encode_message
from gossip.wire.messages import (
    JoinIntent,
    LeaveIntent,
    Query,
    QueryResponse,
    Relay,
    SerfState,
    UserEvent,
    UserMessage,
)
from gossip.wire.serf import decode_serf_untrusted, encode_serf

DIRECT_PAYLOAD_MIN = 0x80
"""User messages whose first byte is at least this belong to the application, not to Serf."""
RELAYS_PER_S = 2000
RELAYS_BURST = 10_000
"""Limits on the query responses that a hub forwards. The burst covers a query in a large pool."""
_MAY_HAVE_LEFT = (MemberStatus.LEAVING, MemberStatus.FAILED)


class MessageHandler:
    """Processes Serf messages. Owns the Lamport clocks and the deduplication buffers.

    Invariant: only new messages are rebroadcast, so no rumor circulates twice.
    """

    def __init__(
        self,
        context: SwimContext,
        *,
        members: Members,
        rumors: SerfBroadcasts,
        query_tracker: QueryTracker,
        responder: QueryResponder,
        forward: Callable[[bytes, bool, float], None],
        emit: Callable[[Effect], None],
        now: float,
    ) -> None:
        """`forward(payload, is_own, now)` is called with each rumor that is queued."""
        self._forward = forward
        self.member_clock = LamportClock()
        self.event_clock = LamportClock()
        self.query_clock = LamportClock()
        self.is_leaving = False
        self._has_synced = False
        self._state = b""
        """Cached result of `local_state`. `_state_basis` holds the inputs it was built from."""
        self._state_basis: tuple[object, ...] | None = None
        self._config = config = context.config.serf
        self._own_name, self._deadlines = context.name, context.deadlines
        self._is_member_address = context.table.has_address
        self._topology = context.topology
        self._relay_budget = TokenBucket(rate_per_s=RELAYS_PER_S, burst=RELAYS_BURST, now=now)
        self._members, self._rumors, self._emit = members, rumors, emit
        self._query_tracker, self._responder = query_tracker, responder
        self._internal = InternalQueries(
            context.name, members=members, responder=responder, emit=emit
        )
        self._events = EventBuffer(config.event_buffer)
        self._coalescer: EventCoalescer | None = None
        if config.coalesce_period_s:
            self._coalescer = EventCoalescer(
                period_s=config.coalesce_period_s,
                quiet_s=config.coalesce_quiet_s,
                deadlines=context.deadlines,
                emit=emit,
            )
        self._queries = QueryBuffer(config.query_buffer)

    @property
    def clocks(self) -> LamportTimes:
        """The latest times seen by the three Lamport clocks."""
        return LamportTimes(self.member_clock.seen, self.event_clock.seen, self.query_clock.seen)

    def adopt(self) -> None:
        """Act as an established member, with its first push/pull done. Used by the simulator."""
        self._has_synced = True

    def resume(self, clocks: LamportTimes) -> None:
        """Restore the clocks after a restart, and ignore events and queries up to them (10.14)."""
        self._has_synced = True
        self.member_clock.resume(clocks.member)
        self.event_clock.resume(clocks.event)
        self.query_clock.resume(clocks.query)
        self._events.ignore_before(self.event_clock.time)
        self._queries.ignore_before(self.query_clock.time)

    def handle_user_message(self, payload: bytes, *, source: Address, now: float) -> None:
        """Dispatch a SWIM user message to Serf or the application, based on its first byte."""
        if not payload:
            self._drop(drops.EMPTY_USER_MESSAGE)
            return
        if payload[0] >= DIRECT_PAYLOAD_MIN:
            self._emit(UserPayloadReceived(payload, source))
            return
        try:
            message = decode_serf_untrusted(payload)
        except DecodeError as error:
            self._drop(error.reason, str(error))
            return
        match message:
            case JoinIntent():
                should_broadcast = self._handle_join_intent(message, now=now)
                self._rebroadcast_if_new(
                    self._rumors.intents, payload, is_new=should_broadcast, source=source, now=now
                )
            case LeaveIntent():
                should_broadcast = self._handle_leave_intent(message, now=now)
                self._rebroadcast_if_new(
                    self._rumors.intents, payload, is_new=should_broadcast, source=source, now=now
                )
            case UserEvent():
                should_broadcast = self._handle_event(message, now=now)
                self._rebroadcast_if_new(
                    self._rumors.events, payload, is_new=should_broadcast, source=source, now=now
                )
            case Query():
                is_new = self._handle_query(message, now=now)
                should_broadcast = is_new and not message.flags & NO_REBROADCAST
                self._rebroadcast_if_new(
                    self._rumors.queries, payload, is_new=should_broadcast, source=source, now=now
                )
            case QueryResponse():
                self._query_tracker.handle_response(message)
            case Relay():
                self._handle_relay(message, now=now)
            case _:
                self._drop(drops.UNEXPECTED_TYPE, type(message).__name__)

    def local_state(self) -> bytes:
        """Return Serf's encoded push/pull state (10.8). Equal states give equal bytes."""
        times = (self.member_clock.time, self.event_clock.time, self.query_clock.time)
        basis = (times, self._members.revision, self._events.slots())
        if basis != self._state_basis:
            state = SerfState(
                self.member_clock.time,
                self._members.status_ltimes(),
                self._members.left_names,
                self.event_clock.time,
                self._events.slots(),
                self.query_clock.time,
            )
            self._state_basis, self._state = basis, encode_serf(state)
        return self._state

    def merge_state(self, payload: bytes, *, ignore_old: bool, now: float) -> None:
        """Merge a peer's Serf state from a push/pull (10.8), without rebroadcasting it.

        With `ignore_old`, the peer's past events are never delivered. The same applies to the first
        push/pull, because a new member may be contacted before its own join completes.
        """
        if self._has_synced and not ignore_old and payload == self.local_state():
            return  # nothing new, as in most exchanges of a stable pool
        try:
            state = decode_serf_untrusted(payload)
        except DecodeError as error:
            self._drop(error.reason, str(error))
            return
        if not isinstance(state, SerfState):
            self._drop(drops.UNEXPECTED_TYPE, type(state).__name__)
            return
        for clock, time in (
            (self.member_clock, state.ltime),
            (self.event_clock, state.event_ltime),
            (self.query_clock, state.query_ltime),
        ):
            if time > 0:
                self._witness(clock, LamportTime(time - 1))
        left = set(state.left_members)
        for name in state.left_members:
            ltime = LamportTime(state.status_ltimes.get(name, 0) + 1)
            self._merge_leave(LeaveIntent(ltime, name), now=now)
        for name, ltime in self._members.newer_ltimes(state.status_ltimes):
            if name == self._own_name:
                # Differs from Serf: this may be the time of a leave intent that was never refuted.
                self._handle_leave_intent(LeaveIntent(ltime, name), now=now)
            elif name not in left:
                self._handle_join_intent(JoinIntent(ltime, name), now=now)
        self._members.confirm_restored(state.status_ltimes)
        is_first, self._has_synced = not self._has_synced, True
        if (ignore_old or is_first) and self.event_clock.allows(state.event_ltime):
            self._events.ignore_before(state.event_ltime)
        for slot in state.events:
            if not self._witness(self.event_clock, slot.ltime):
                continue
            for entry in slot.events:
                # Do not report rejected events as drops: a peer may retain older events than we
                # accept, and resends them in every exchange.
                event = UserEvent(slot.ltime, entry.name, entry.payload, False)
                if self._events.record(event, clock=self.event_clock.time).is_new:
                    self._deliver(event, now=now)

    def _merge_leave(self, intent: LeaveIntent, *, now: float) -> None:
        """Apply a peer's report that a member has left, unless that member may have returned.

        Differs from Serf, which also applies it to a member that is alive, or keeps it for one that
        is unknown. The report is not broadcast, so the member would never refute it, and would stay
        leaving. If the report is true, the member fails, and a later push/pull marks it as left.

        Serf also applies it to a left member. That raises the member's status time in every
        push/pull, so peers ignore a request to prune it from a member whose clock is behind.
        """
        record = self._members.get(intent.node)
        if record is None:
            self._members.lost.forget(intent.node)
        elif record.member.status in _MAY_HAVE_LEFT or intent.node == self._own_name:
            self._handle_leave_intent(intent, now=now)

    def broadcast_join(self, *, now: float) -> None:
        """Broadcast a join intent for the local member at the current member time (10.5)."""
        intent = JoinIntent(self.member_clock.time, self._own_name)
        self._handle_join_intent(intent, now=now)
        # The name makes this intent replace an earlier one that is still queued.
        self._broadcast(self._rumors.intents, encode_serf(intent), name=b"own join", now=now)

    def user_event(self, name: str, payload: bytes, *, coalesce: bool, now: float) -> LamportTime:
        """Broadcast a user event, deliver it locally and return its Lamport time (10.10).

        Raises:
            TooLargeError: The event exceeds the configured size limit or the packet size.
        """
        event = UserEvent(self.event_clock.time, name, payload, coalesce)
        encoded = encode_serf(event)
        # Differs from Serf, which queues events that are too large for any packet.
        bytes_max = min(self._config.event_bytes_max, self._rumors.rumor_bytes_max)
        if len(encoded) > bytes_max:
            raise TooLargeError(
                f"user event exceeds the limit of {bytes_max} bytes: {len(encoded)} encoded"
            )
        self.event_clock.increment()
        self._handle_event(event, now=now)
        self._broadcast(self._rumors.events, encoded, name=encoded, now=now)
        return event.ltime

    def encode_query(self, query: Query) -> bytes:
        """Encode an outgoing query and check its size.

        Raises:
            TooLargeError: The query exceeds the configured size limit or the packet size.
        """
        encoded = encode_serf(query)
        bytes_max = min(self._config.query_bytes_max, self._rumors.rumor_bytes_max)
        if len(encoded) > bytes_max:
            raise TooLargeError(
                f"query exceeds the limit of {bytes_max} bytes: {len(encoded)} encoded"
            )
        return encoded

    def send_query(self, query: Query, encoded: bytes, *, now: float) -> None:
        """Process a query locally, then broadcast it. It must have the current query time."""
        self.query_clock.increment()
        self._handle_query(query, now=now)
        self._broadcast(self._rumors.queries, encoded, name=encoded, now=now)

    def leave(self, *, spread: bool, now: float) -> RumorNo | None:
        """Mark the local member as leaving and, if `spread` is set, broadcast its leave intent.

        Return the number of the queued broadcast, or None if there is none.
        """
        self.is_leaving = True
        intent = LeaveIntent(self.member_clock.time, self._own_name)
        self.member_clock.increment()
        self._handle_leave_intent(intent, now=now)
        if not spread:
            return None
        return self._broadcast(self._rumors.intents, encode_serf(intent), is_urgent=True, now=now)

    def force_leave(self, name: MemberName, *, prune: bool, now: float) -> None:
        """Broadcast a leave intent for another member (10.6), which refutes it if alive."""
        intent = LeaveIntent(self.member_clock.time, name, prune)
        self.member_clock.increment()
        self._handle_leave_intent(intent, now=now)
        self._broadcast(self._rumors.intents, encode_serf(intent), now=now)

    def _handle_join_intent(self, intent: JoinIntent, *, now: float) -> bool:
        if not self._witness(self.member_clock, intent.ltime):
            return False
        return self._members.handle_join_intent(intent, now=now)

    def _handle_leave_intent(self, intent: LeaveIntent, *, now: float) -> bool:
        if not self._witness(self.member_clock, intent.ltime):
            return False
        if intent.node == self._own_name and not self.is_leaving:
            me = self._members.get(self._own_name)
            # Differs from Serf, which does not refute an intent with an equal time. A member that
            # receives it before our join intent would accept it and then ignore the join intent.
            if me is not None and intent.ltime >= me.status_ltime:
                self.broadcast_join(now=now)
            return False
        is_new = self._members.handle_leave_intent(intent, now=now)
        if is_new and intent.prune and self._members.get(intent.node) is not None:
            # The member is still alive, so allow the time that a graceful leave takes.
            delay_s = self._config.broadcast_timeout_s + self._config.leave_propagate_delay_s
            self._deadlines.call_at(
                now + delay_s, lambda now: self._members.prune(intent.node, now=now)
            )
        return is_new

    def _handle_event(self, event: UserEvent, *, now: float) -> bool:
        if not self._witness(self.event_clock, event.ltime):
            return False
        is_new = self._is_new(self._events.record(event, clock=self.event_clock.time), event.name)
        if is_new:
            self._deliver(event, now=now)
        return is_new

    def _deliver(self, event: UserEvent, *, now: float) -> None:
        received = UserEventReceived(event.name, event.payload, event.ltime)
        if event.coalesce and self._coalescer is not None:
            self._coalescer.add(received, now=now)
        else:
            self._emit(received)

    def _handle_query(self, query: Query, *, now: float) -> bool:
        if not self._witness(self.query_clock, query.ltime):
            return False
        is_new = self._is_new(self._queries.record(query, clock=self.query_clock.time), query.name)
        if is_new:
            internal = self._responder.handle_query(query, now=now)
            if internal is not None:
                self._internal.handle(internal, now=now)
        return is_new

    def _handle_relay(self, relay: Relay, *, now: float) -> None:
        """Forward a relayed query response, but only to a member's address (14.3)."""
        try:
            to = Address.from_packed(relay.dest_addr, relay.dest_port)
        except ValueError as error:
            self._drop(drops.RELAY_UNFIT, str(error))
            return
        if not self._is_member_address(to):
            self._drop(drops.RELAY_TO_NON_MEMBER, str(to))
        elif not self._rumors.fits(relay.inner) or relay.inner[0] >= DIRECT_PAYLOAD_MIN:
            self._drop(drops.RELAY_UNFIT, f"{len(relay.inner)} bytes")
        elif self._topology.is_hub and not self._relay_budget.try_acquire(now=now):
            self._topology.overloaded_at = now
            self._drop(drops.TOO_MANY_RELAYS, str(to))
        else:
            self._emit(SendPacket(to, (encode_message(UserMessage(relay.inner)),)))

    def _witness(self, clock: LamportClock, ltime: LamportTime) -> bool:
        if not clock.allows(ltime):
            self._drop(drops.LAMPORT_JUMP, str(ltime))
            return False
        clock.witness(ltime)
        return True

    def _is_new(self, seen: DedupResult, name: str) -> bool:
        if seen.drop_reason is not None:
            self._drop(seen.drop_reason, name)
        return seen.is_new

    def _rebroadcast_if_new(
        self, queue: BroadcastQueue, payload: bytes, *, is_new: bool, source: Address, now: float
    ) -> None:
        """Queue a new rumor for rebroadcast, and record that `source` already knows it."""
        if is_new:
            self._broadcast(queue, payload, name=payload, is_own=False, now=now)
        if self._is_member_address(source):
            queue.mark_known(payload, source)

    def _broadcast(
        self,
        queue: BroadcastQueue,
        payload: bytes,
        *,
        name: bytes | None = None,
        is_own: bool = True,
        is_urgent: bool = False,
        now: float,
    ) -> RumorNo | None:
        if not self._rumors.fits(payload):
            self._drop(drops.RUMOR_TOO_LARGE, f"{len(payload)} bytes")
            return None
        self._forward(payload, is_own, now)
        return queue.queue(payload, name=name, is_urgent=is_urgent)

    def _drop(self, reason: str, detail: str = "") -> None:
        self._emit(MessageDropped(reason, detail))
