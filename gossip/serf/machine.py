"""The outermost machine: SWIM's members with Serf's tags, statuses, intents and rumors (10).

The asyncio driver and the simulator drive this class only. It turns SWIM's facts into events, and
passes what belongs to intents, queries, lost peers or a leave to the parts that decide on them.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from random import Random
from typing import assert_never

from msgspec import Struct

from gossip.config import GossipConfig
from gossip.errors import ConfigError, DecodeError, StateError
from gossip.serf.broadcasts import SerfBroadcasts
from gossip.serf.coordinates import Coordinates
from gossip.serf.events import (
    Effect,
    IncomingQuery,
    KeyOperation,
    LeaveFinished,
    Member,
    MemberReaped,
    MemberStatus,
    QueryId,
)
from gossip.serf.keys import encode_answer
from gossip.serf.lamport import LamportTimes
from gossip.serf.leave import GracefulLeave, LeaveStep
from gossip.serf.members import MemberRecord, Members, as_member
from gossip.serf.message_handler import MessageHandler
from gossip.serf.outgoing_queries import OutgoingQueries
from gossip.serf.queries import INTERNAL_PREFIX, QueryOptions, QueryResponder, QueryTracker
from gossip.serf.reconnect import Reconnector
from gossip.serf.restart_grace import away_s
from gossip.swim import Swim, packet_room_bytes, user_rumor_bytes_max
from gossip.swim.broadcasts import RumorNo
from gossip.swim.context import U32_MAX, SwimContext
from gossip.swim.delegate import Admit, Delegate
from gossip.swim.effects import (
    MessageDropped,
    NameConflict,
    OpenPushPull,
    OpenTcpPing,
    PushPullFinished,
    SendPacket,
    StallNoticed,
)
from gossip.swim.events import (
    NodeGone,
    NodeJoined,
    NodeUpdated,
    SwimEffect,
    UserMessageReceived,
    UserStateReceived,
)
from gossip.swim.history import History, StateChange
from gossip.swim.push_pull import Expects
from gossip.swim.versions import own_vsn
from gossip.types import Address, Incarnation, LamportTime, MemberName, Peer
from gossip.wire.limits import NAME_BYTES_MAX
from gossip.wire.messages import (
    Ack,
    Alive,
    Coordinate,
    ErrorReply,
    KeyRequest,
    KeyResponse,
    PacketMessage,
    Ping,
    PushPull,
    PushPullNode,
)
from gossip.wire.serf import encode_serf
from gossip.wire.serf_values import decode_tags_untrusted, encode_tags


class LocalMember(Struct, frozen=True, kw_only=True):
    """Who we are, and what an earlier life under the same name left us."""

    name: MemberName
    """Unique in the pool, 1 to 255 bytes."""
    address: Address
    """Where the others reach us, by UDP and TCP."""
    tags: Mapping[str, str]
    """At most 512 bytes encoded."""
    identity_tag: str = ""
    """Which of the tags each host has to itself, and keeps. Who comes from another address with a
    dead member's name, the same such tag and a later incarnation is that member, and is back at
    once. Empty: none is, and `dead_node_reclaim_s` decides."""
    incarnation: Incarnation
    """The first to use, at least 1; above any used before."""
    known_peers: Iterable[Peer] = ()
    """Members that had not left; they are looked for."""
    clocks: LamportTimes | None = None
    """The `clocks` then; nothing from before them is told again."""


class Serf:
    """One member of a pool.

    Every input takes `now` (monotonic seconds, never falling) and returns effects in order: send
    what they ask for, report what has become known, then wait for `next_deadline_at` or the next
    input. Nothing a peer sends makes an input raise.
    """

    def __init__(
        self,
        config: GossipConfig,
        local: LocalMember,
        *,
        rng: Random,
        now: float,
        admit: Callable[[Sequence[Member]], str | None] | None = None,
        keyring_overhead_bytes: int = 0,
    ) -> None:
        """Build a member that is not started.

        Args:
            config: Settings of the pool and of this member.
            local: This member.
            rng: Chooses partners and phases, and nothing else.
            now: Monotonic seconds.
            admit: Given members that want to be known here, the reason to refuse them, or None.
            keyring_overhead_bytes: What encryption adds to a packet: 29 with a key, else 0.

        Raises:
            ConfigError: Others would refuse a member with this name, address, incarnation or tags.
        """
        _check(local)
        self._config, self._name, self._address = config, local.name, local.address
        self._tags = dict(local.tags)
        query_rng = Random(rng.getrandbits(64))
        self._effects: list[Effect] = []
        self._told: list[SwimEffect] = []
        """What SWIM has emitted since the last input."""
        self._own_joins: dict[int, bool] = {}
        """Whether earlier events are wanted, by stream."""
        self._replays = local.clocks is not None
        self._departure: GracefulLeave | None = None
        self._intent_rumor: RumorNo | None = None
        shared = SwimContext(config, self._first_claim(local), rng=rng, now=now)
        self._deadlines, self._backlog = shared.deadlines, shared.backlog
        self._history = shared.history
        self._members = Members(
            config.serf,
            members_max=config.swim.members_max,
            history=shared.history,
            emit=self._emit,
        )
        for peer in local.known_peers:
            if peer.name != local.name:
                self._members.lost.lose(peer.name, peer.address, now=now)
        self._coordinates = Coordinates(rng=Random(rng.getrandbits(64)), emit=self._emit)
        room_bytes = packet_room_bytes(config, keyring_overhead_bytes=keyring_overhead_bytes)
        self._rumors = SerfBroadcasts(
            shared.backlog,
            rumor_bytes_max=user_rumor_bytes_max(room_bytes),
            depth_max=config.serf.queue_depth_max,
            retransmit_mult=config.swim.retransmit_mult,
            member_count=self._members.__len__,
        )
        self._asker = QueryTracker(
            deadlines=shared.deadlines, members_max=config.swim.members_max, emit=self._emit
        )
        self._answerer = QueryResponder(
            shared,
            members=self._members,
            asker=self._asker,
            rng=query_rng,
            emit=self._emit,
            now=now,
        )
        self._intake = MessageHandler(
            shared,
            members=self._members,
            rumors=self._rumors,
            asker=self._asker,
            answerer=self._answerer,
            emit=self._emit,
        )
        if local.clocks is not None:
            self._intake.resume(local.clocks)
        self._redials = Reconnector(shared, self._members, dial=self._dial_lost, emit=self._emit)
        self._questions = OutgoingQueries(
            shared,
            members=self._members,
            intake=self._intake,
            asker=self._asker,
            rng=query_rng,
            emit=self._emit,
        )
        delegate = Delegate(
            rumors=self._rumors,
            local_state=self._intake.local_state,
            ack_payload=self._coordinates.ack_payload if config.serf.coordinates else _no_payload,
            ping_answered=self._handle_ping_answered,
            is_same_host=partial(_is_same_host, local.identity_tag),
            away_s=away_s,
            admit=None if admit is None else _node_hook(admit),
        )
        self._swim = Swim(
            shared,
            delegate,
            keyring_overhead_bytes=keyring_overhead_bytes,
            emit=self._told.append,
            now=now,
        )

    @property
    def incarnation(self) -> Incarnation:
        """Our own; to be stored, so that a restart can begin above it."""
        return self._swim.incarnation

    @property
    def clocks(self) -> LamportTimes:
        """The latest times seen; to be stored, so that a restart can go on from them."""
        return self._intake.clocks

    @property
    def local(self) -> Member:
        """This member; status none before `start`."""
        member = self.member(self._name)
        if member is not None:
            return member
        vsn = own_vsn(self._config.serf.delegate_version)
        tags, incarnation = dict(self._tags), self.incarnation
        return Member(self._name, self._address, tags, MemberStatus.NONE, incarnation, vsn)

    @property
    def next_deadline_at(self) -> float:
        """When `handle_timer` is due; infinity before `start`."""
        if not self._backlog.count:
            return self._deadlines.next_at  # as SWIM would say; it is asked after every input
        return self._swim.next_deadline_at

    def members(self) -> list[Member]:
        """Every member not yet forgotten, ourselves included, in the order they became known."""
        return [self._current(record) for record in self._members]

    def member(self, name: MemberName) -> Member | None:
        """The member of that name."""
        record = self._members.get(name)
        return None if record is None else self._current(record)

    @property
    def coordinate(self) -> Coordinate:
        """This member's place in the latency space."""
        return self._coordinates.own

    def cached_coordinate(self, name: MemberName) -> Coordinate | None:
        """Where a member said it was when we last probed it; None when it never said."""
        return self.coordinate if name == self._name else self._coordinates.cached(name)

    def coordinate_news(self, after: int) -> tuple[int, list[MemberName]]:
        """Whose cached coordinate may be another than after so many answers; how many there are."""
        return self._coordinates.news(after)

    def accusations(self, name: MemberName) -> tuple[StateChange, ...]:
        """What is remembered of a member's standing, oldest first."""
        return self._history.of(name)

    @property
    def history(self) -> History:
        """What is remembered of everybody's standing."""
        return self._history

    def failed(self) -> list[tuple[Member, float]]:
        """Members that failed, and when; to be stored for the next run."""
        return self._members.failed()

    def recall_failed(self, failed: Iterable[tuple[Member, float]]) -> None:
        """List those that an earlier run saw fail, until a peer knows better or they return."""
        self._members.recall(one for one in failed if one[0].name != self._name)

    def peers(self) -> list[Peer]:
        """Everybody else who has not left, found or lost; to be stored for the next run."""
        present = [
            Peer(member.name, member.address)
            for member in (record.member for record in self._members)
            if member.status is MemberStatus.ALIVE and member.name != self._name
        ]
        return [*present, *self._members.lost]

    def stats(self) -> dict[str, int]:
        """Figures for an operator, by name."""
        return {
            "health_score": self._swim.health_score,
            "member_time": self._intake.member_clock.time,
            "event_time": self._intake.event_clock.time,
            "query_time": self._intake.query_clock.time,
            "intent_queue": len(self._rumors.intents),
            "event_queue": len(self._rumors.events),
            "query_queue": len(self._rumors.queries),
            "members": len(self._members),
            "failed": self._members.failed_count,
            "left": self._members.left_count,
            "lost_peers": len(self._members.lost),
        }

    def start(self, *, now: float) -> list[Effect]:
        """Become a member, of a pool of one until a join."""
        self._swim.start(now=now)
        self._deadlines.call_at(now + self._config.serf.reap_interval_s, self._reap)
        self._redials.start(now=now)
        return self._take_effects(now=now)

    def adopt(self, known: Sequence[tuple[PushPullNode, Member]], *, now: float) -> None:
        """Know members as alive, as if we had heard it long ago: nothing is told, here or there.

        A simulated pool begins with it that has stood for long; `as_member` makes the pairs.
        """
        self._swim.adopt([node for node, _ in known], now=now)
        self._intake.adopt()
        self._members.adopt(member for _, member in known)

    def join(self, to: Address, *, replay: bool = False, now: float) -> tuple[int, list[Effect]]:
        """Enter the pool of the member at `to`.

        Returns the stream's id; `PushPullFinished` with it follows. The pool's earlier events are
        news with `replay` only: for a member that comes back, and has its `clocks`.

        Raises:
            StateError: We are leaving or have left.
        """
        self._require_present("join")
        stream_id = self._swim.push_pull(to, own_join=True, now=now)
        self._own_joins[stream_id] = replay
        return stream_id, self._take_effects(now=now)

    def leave(self, *, now: float) -> list[Effect]:
        """Leave on purpose; `LeaveFinished` follows. A second call does nothing.

        The machine goes on being driven until then: it answers, and hands on that we leave.
        """
        if self._departure is None:
            self._departure = GracefulLeave(self._config.serf, now=now)
            others = self._swim.others_present > 0
            self._intent_rumor = self._intake.leave(spread=others, now=now)
            self._arm_departure()
        return self._take_effects(now=now)

    def set_tags(self, tags: Mapping[str, str], *, now: float) -> list[Effect]:
        """Change what we say we are; equal tags change nothing.

        Raises:
            ConfigError: The tags are too large; nothing was changed.
            StateError: We are leaving or have left.
        """
        self._require_present("set tags")
        meta = self._encode_meta(tags)
        if dict(tags) != self._tags:
            self._tags = dict(tags)
            self._swim.set_meta(meta, now=now)
        return self._take_effects(now=now)

    def heed_refusals(self, *, is_heeded: bool) -> None:
        """Let refused connections shorten suspicions or not, unless the settings say never."""
        self._swim.heed_refusals(is_heeded=is_heeded)

    def user_event(
        self, name: str, payload: bytes, *, coalesce: bool, now: float
    ) -> tuple[LamportTime, list[Effect]]:
        """Send a user event to everybody, ourselves included; its Lamport time.

        Raises:
            TooLargeError: It exceeds the configured size, or what a packet carries.
            StateError: We are leaving or have left.
        """
        self._require_present("send an event")
        ltime = self._intake.user_event(name, payload, coalesce=coalesce, now=now)
        return ltime, self._take_effects(now=now)

    def query(
        self, name: str, payload: bytes, options: QueryOptions, *, now: float
    ) -> tuple[QueryId, list[Effect]]:
        """Ask the members something; `QueryAnswered` and at the end `QueryFinished` follow.

        Raises:
            ValueError: The name begins `_serf_`.
            TooLargeError: It exceeds the configured size, or what a packet carries.
            StateError: We are leaving or have left, or too many queries are under way.
        """
        if name.startswith(INTERNAL_PREFIX):
            raise ValueError(f"queries whose name begins {INTERNAL_PREFIX} are the pool's own")
        self._require_present("ask")
        query = self._questions.ask(name, payload, options, now=now)
        return query, self._take_effects(now=now)

    def key_query(
        self, operation: KeyOperation, key: bytes, options: QueryOptions, *, now: float
    ) -> tuple[QueryId, list[Effect]]:
        """Ask the members to change or list their keys, as `query` does.

        Raises:
            StateError: We are leaving or have left, or too many queries are under way.
        """
        self._require_present("ask")
        payload = encode_serf(KeyRequest(key))
        query = self._questions.ask(operation, payload, options, now=now)
        return query, self._take_effects(now=now)

    def end_query(self, query: QueryId, *, now: float) -> list[Effect]:
        """Wait for answers no longer; `QueryFinished` follows if it was under way."""
        self._asker.end(query)
        return self._take_effects(now=now)

    def respond(self, query: IncomingQuery, payload: bytes, *, now: float) -> list[Effect]:
        """Answer a query that was told.

        Raises:
            TooLargeError: The answer is too long. Another one may be given.
            StateError: It was answered already, or its time is over.
        """
        self._answerer.respond(query, payload, now=now)
        return self._take_effects(now=now)

    def respond_to_key_query(
        self, query: IncomingQuery, response: KeyResponse, *, now: float
    ) -> list[Effect]:
        """Answer a key query, when what it asked for is durable."""
        room_bytes = self._answerer.room_bytes(query)
        self._answerer.answer(query, encode_answer(response, bytes_max=room_bytes), now=now)
        return self._take_effects(now=now)

    def force_leave(self, name: MemberName, *, prune: bool, now: float) -> list[Effect]:
        """Have a failed member listed as left, or with `prune` forgotten, everywhere.

        Raises:
            StateError: We are leaving or have left.
        """
        self._require_present("force a leave")
        self._intake.force_leave(name, prune=prune, now=now)
        return self._take_effects(now=now)

    def handle_timer(self, *, now: float) -> list[Effect]:
        """Do what is due. An early call does nothing."""
        self._swim.handle_timer(now=now)  # It runs our deadlines among its own.
        return self._take_effects(now=now)

    def handle_stall(self, stalled_s: float, *, now: float) -> list[Effect]:
        """The shell has found that it did not run for `stalled_s`, until now.

        What `handle_timer` can tell by itself need not be reported; it does no harm.
        """
        self._swim.handle_stall(stalled_s, now=now)
        return self._take_effects(now=now)

    def handle_message(
        self, message: PacketMessage, *, source: Address, now: float
    ) -> list[Effect]:
        """Take one message of a datagram that came from `source`."""
        self._swim.handle_message(message, source=source, now=now)
        return self._take_effects(now=now)

    def handle_push_pull(
        self, request: PushPull, *, source: Address, now: float
    ) -> tuple[PushPull | ErrorReply, list[Effect]]:
        """Answer a push/pull that came by stream.

        The reply is our state from before merging, or why we refuse to merge.
        """
        reply = self._swim.handle_push_pull(request, source=source, now=now)
        return reply, self._take_effects(now=now)

    def handle_push_pull_reply(
        self, stream_id: int, reply: PushPull, *, now: float
    ) -> list[Effect]:
        """Merge the answer to an `OpenPushPull`."""
        self._swim.handle_push_pull_reply(stream_id, reply, now=now)
        return self._take_effects(now=now)

    def handle_stream_failed(self, stream_id: int, reason: str, *, now: float) -> list[Effect]:
        """A stream that we asked for came to nothing: "refused", "timeout", "closed" or a text."""
        self._swim.handle_stream_failed(stream_id, reason, now=now)
        return self._take_effects(now=now)

    def handle_refused(self, address: Address, *, now: float) -> list[Effect]:
        """A datagram of ours reached a host where nobody listens (ICMP port unreachable)."""
        self._swim.handle_refused(address, now=now)
        return self._take_effects(now=now)

    def handle_tcp_ping(self, ping: Ping, *, now: float) -> Ack | None:
        """Answer a ping that came by stream; None closes it without an answer."""
        return self._swim.handle_tcp_ping(ping)

    def handle_tcp_ack(self, stream_id: int, ack: Ack, *, now: float) -> list[Effect]:
        """The answer to an `OpenTcpPing`."""
        self._swim.handle_tcp_ack(stream_id, ack, now=now)
        return self._take_effects(now=now)

    def _digest(self, *, now: float) -> None:
        """Pass SWIM's requests on and turn its facts into ours."""
        told = self._told.copy()
        self._told.clear()
        for effect in told:
            match effect:
                case SendPacket():
                    # First, because most effects are packets.
                    self._effects.append(effect)
                case UserMessageReceived(payload, source):
                    self._intake.handle_user_message(payload, source=source, now=now)
                case NodeJoined(node):
                    if self._members.handle_joined(node, now=now):
                        self._redials.handle_return(now=now)
                case NodeUpdated(node):
                    self._members.handle_updated(node)
                case NodeGone(node):
                    self._members.handle_gone(node, now=now)
                case UserStateReceived(state, stream_id):
                    replay = stream_id is None or self._own_joins.get(stream_id, True)
                    self._intake.merge_state(state, ignore_old=not replay, now=now)
                case PushPullFinished():
                    self._effects.append(effect)
                    self._handle_exchange_finished(effect, now=now)
                case OpenPushPull() | OpenTcpPing():
                    self._effects.append(effect)
                case NameConflict():
                    self._effects.append(effect)
                    self._handle_name_conflict(effect, now=now)
                case MessageDropped() | StallNoticed():
                    self._effects.append(effect)
                case _:
                    assert_never(effect)

    def _handle_ping_answered(self, name: MemberName, payload: bytes, rtt_s: float) -> None:
        # SWIM may remember whom we have forgotten.
        if self._config.serf.coordinates and self._members.get(name) is not None:
            self._coordinates.handle_ack(name, payload, rtt_s)

    def _handle_name_conflict(self, conflict: NameConflict, *, now: float) -> None:
        is_ours = conflict.name == self._name and self._departure is None
        if is_ours and self._config.serf.resolve_name_conflicts:
            self._questions.hold_name_vote(now=now)

    def _handle_exchange_finished(self, finished: PushPullFinished, *, now: float) -> None:
        self._redials.handle_finished(finished, now=now)
        if finished.stream_id not in self._own_joins:
            return
        del self._own_joins[finished.stream_id]
        if finished.error is None and self._departure is None:
            self._intake.broadcast_join(now=now)

    def _reap(self, now: float) -> None:
        self._members.reap(now=now)
        self._deadlines.call_at(now + self._config.serf.reap_interval_s, self._reap)

    def _dial_lost(self, to: Address, expects: Expects, now: float) -> int | None:
        """Exchange state with a lost peer, as `Reconnector` asks for."""
        if self._departure is not None:
            return None
        # Who knows nobody joins with this; the others only find somebody again.
        is_join = len(self._members) == 1
        stream_id = self._swim.push_pull(to, own_join=is_join, now=now, expects=expects)
        if is_join:
            self._own_joins[stream_id] = self._replays
        return stream_id

    def _arm_departure(self) -> None:
        assert self._departure is not None
        if self._departure.deadline_at is not None:
            # Every input looks whether the step is over; this one comes at the latest.
            self._deadlines.call_at(self._departure.deadline_at, lambda _now: None)

    def _advance_departure(self, departure: GracefulLeave, *, now: float) -> None:
        while departure.advance(now=now, is_spread=self._is_spread(departure.step)):
            if departure.step == LeaveStep.SPREADING_LEAVE:
                self._swim.leave(now=now)
                self._digest(now=now)
            elif departure.step == LeaveStep.FINISHED:
                self._emit(LeaveFinished())
            self._arm_departure()

    def _is_spread(self, step: LeaveStep) -> bool:
        if step == LeaveStep.SPREADING_INTENT:
            return self._intent_rumor is None or self._intent_rumor not in self._rumors.intents
        return step == LeaveStep.SPREADING_LEAVE and self._swim.is_leave_spread

    def _current(self, record: MemberRecord) -> Member:
        """A member with the incarnation of this moment: refuting raises it without an event."""
        incarnation = self._swim.incarnation_of(record.member.name)
        if incarnation is not None and incarnation != record.member.incarnation:
            record.member = replace(record.member, incarnation=incarnation)
        return record.member

    def _first_claim(self, local: LocalMember) -> Alive:
        """What we say of ourselves from the start."""
        host, port = local.address.packed, local.address.port
        meta, vsn = self._encode_meta(local.tags), own_vsn(self._config.serf.delegate_version)
        return Alive(local.incarnation, local.name, host, port, meta, vsn)

    def _encode_meta(self, tags: Mapping[str, str]) -> bytes:
        if self._config.serf.delegate_version < 3:
            return tags.get("role", "").encode()
        return encode_tags(tags)

    def _require_present(self, what: str) -> None:
        if self._departure is not None:
            raise StateError(f"cannot {what}: this member is leaving or has left")

    def _emit(self, effect: Effect) -> None:
        if isinstance(effect, MemberReaped):
            self._coordinates.forget(effect.member.name)
        self._effects.append(effect)

    def _take_effects(self, *, now: float) -> list[Effect]:
        effects: list[Effect]
        told = self._told
        if (
            not self._effects
            and self._departure is None
            and (not told or (len(told) == 1 and type(told[0]) is SendPacket))
        ):
            # Most inputs: pings, and what is due, come to one packet.
            effects = told.copy()  # type: ignore[assignment]  # a cast would cost a call
            told.clear()
            return effects
        self._digest(now=now)
        if self._departure is not None:
            self._advance_departure(self._departure, now=now)
        effects = self._effects.copy()
        self._effects.clear()
        return effects


def _check(local: LocalMember) -> None:
    if not 1 <= len(local.name.encode(errors="surrogateescape")) <= NAME_BYTES_MAX:
        raise ConfigError(f"name: 1 to {NAME_BYTES_MAX} bytes, got {local.name!r}")
    if not 1 <= local.incarnation <= U32_MAX:
        raise ConfigError(f"incarnation: 1 to {U32_MAX}, got {local.incarnation}")
    host, port = local.address
    try:
        is_host = not ip_address(host).is_unspecified
    except ValueError:
        is_host = False
    if not is_host or not 1 <= port <= 65535:
        raise ConfigError(f"advertise: an IP and port where others reach us, got {local.address}")


def _is_same_host(tag: str, meta: bytes, other: bytes) -> bool:
    """Whether two members' tags have the same `tag`, and have it at all."""
    if not tag:
        return False
    try:
        value, other_value = (decode_tags_untrusted(one).get(tag) for one in (meta, other))
    except DecodeError:
        return False
    return bool(value) and value == other_value


def _no_payload() -> None:
    """Return nothing: without coordinates, acks carry no payload."""


def _node_hook(admit: Callable[[Sequence[Member]], str | None]) -> Admit:
    """The user's admission hook, shown SWIM's nodes as the members they would be."""

    def admit_nodes(nodes: Sequence[PushPullNode]) -> str | None:
        return admit([as_member(node) for node in nodes])

    return admit_nodes
