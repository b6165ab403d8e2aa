"""Tracks responses to outgoing queries, and responds to incoming ones (10.11, 10.12).

`message_handler.py` deduplicates and rebroadcasts queries.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Final

from gossip.errors import ConfigError, DecodeError, StateError, TooLargeError
from gossip.serf import drops
from gossip.serf.events import (
    Effect,
    IncomingQuery,
    MemberStatus,
    QueryAcked,
    QueryAnswered,
    QueryFinished,
    QueryId,
    QueryReceived,
)
from gossip.serf.members import Members
from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline, Deadlines
from gossip.swim.effects import MessageDropped, SendPacket
from gossip.swim.ratelimit import TokenBucket
from gossip.swim.versions import PMAX_RELAY, pmax
from gossip.types import Address, MemberName
from gossip.wire import reasons
from gossip.wire.codec import encode_message
from gossip.wire.messages import (
    NO_NAME,
    NodeFilter,
    Query,
    QueryResponse,
    Relay,
    TagFilter,
    UserMessage,
)
from gossip.wire.serf import encode_serf
from gossip.wire.serf_values import decode_filter_untrusted, encode_filter

INTERNAL_PREFIX: Final = "_serf_"
ACK_WANTED: Final = 1
NO_REBROADCAST: Final = 2
_ACK: Final = 1

PENDING_QUERIES_MAX: Final = 1024
"""Maximum concurrent outgoing queries."""
UNANSWERED_MAX: Final = 1024
"""Maximum incoming queries awaiting a response. Above it, the oldest can no longer be answered."""
TIMEOUT_S_MAX: Final = 3600.0
NON_MEMBER_RESPONSES_PER_S: Final = 64.0
"""Rate limit for responses to addresses that do not belong to a member."""
HUB_COPY_MEMBERS_MAX: Final = 500
"""In a larger pool, responses go through hubs only if a firewall is known."""


@dataclass(frozen=True, kw_only=True, slots=True)
class QueryOptions:
    """Filters and delivery options for a query."""

    nodes: tuple[MemberName, ...] = ()
    """Query only these members; empty means all."""
    tags: Mapping[str, str] = field(default_factory=dict)
    """Query only members whose tags match. Maps tag names to unanchored RE2 expressions."""
    wants_acks: bool = False
    """Request an immediate ack from each member that matches the filters."""
    relay_factor: int = 0
    """Number of members that also relay each response, for redundancy; 0 to 255."""
    timeout_s: float | None = None
    """How long to wait for responses, at most an hour. None derives it from the pool size."""

    def __post_init__(self) -> None:
        if not 0 <= self.relay_factor <= 255:
            raise ConfigError(f"relay_factor: must be 0 to 255, got {self.relay_factor}")
        if self.timeout_s is not None and not 0 < self.timeout_s <= TIMEOUT_S_MAX:
            raise ConfigError(f"timeout_s: must be above 0 and at most {TIMEOUT_S_MAX}")
        for tag, expression in self.tags.items():
            try:
                passes_untrusted((encode_filter(TagFilter(tag, expression)),), NO_NAME, {})
            except DecodeError as error:
                raise ConfigError(f"tags: {tag}: {error}") from error


AnswerHandler = Callable[[MemberName, bytes], None]


@dataclass(slots=True)
class _PendingQuery:
    """An outgoing query. Invariant: `deadline` is armed while `QueryTracker` holds it."""

    on_ack: Callable[[MemberName], None]
    on_answer: AnswerHandler
    on_end: Callable[[], None]
    deadline: Deadline
    acked: set[MemberName] = field(default_factory=set)
    answered: set[MemberName] = field(default_factory=set)


class QueryTracker:
    """Collects responses to outgoing queries, ignoring duplicates from relays."""

    def __init__(
        self, *, deadlines: Deadlines, members_max: int, emit: Callable[[Effect], None]
    ) -> None:
        self._deadlines, self._members_max, self._emit = deadlines, members_max, emit
        self._pending: dict[QueryId, _PendingQuery] = {}

    def __len__(self) -> int:
        return len(self._pending)

    def begin(self, query: QueryId, ends_at: float) -> None:
        """Track a query until `ends_at`, emitting its acks and responses as events.

        Raises:
            StateError: Too many queries are running.
        """
        self.listen(
            query,
            ends_at=ends_at,
            on_ack=lambda member: self._emit(QueryAcked(query, member)),
            on_answer=lambda member, payload: self._emit(QueryAnswered(query, member, payload)),
            on_end=lambda: self._emit(QueryFinished(query)),
        )

    def listen(
        self,
        query: QueryId,
        *,
        ends_at: float,
        on_answer: AnswerHandler,
        on_end: Callable[[], None],
        on_ack: Callable[[MemberName], None] = lambda _member: None,
    ) -> None:
        """Track a query until `ends_at`, passing its acks and responses to callbacks.

        Raises:
            StateError: Too many queries are running.
        """
        if len(self._pending) >= PENDING_QUERIES_MAX:
            raise StateError(f"too many queries: at most {PENDING_QUERIES_MAX} can run at a time")
        deadline = self._deadlines.call_at(ends_at, lambda _now: self.end(query))
        self._pending[query] = _PendingQuery(on_ack, on_answer, on_end, deadline)

    def end(self, query: QueryId) -> None:
        """Stop waiting for a query's responses and call its `on_end` callback."""
        pending = self._pending.pop(query, None)
        if pending is not None:
            self._deadlines.cancel(pending.deadline)
            pending.on_end()

    def handle_response(self, response: QueryResponse) -> None:
        """Process a direct or relayed response or ack."""
        pending = self._pending.get(QueryId(response.ltime, response.id))
        if pending is None:
            self._emit(MessageDropped(drops.LATE_ANSWER, response.from_node))
            return
        is_ack = bool(response.flags & _ACK)
        senders = pending.acked if is_ack else pending.answered
        if response.from_node in senders:
            return
        if len(senders) >= self._members_max:
            self._emit(MessageDropped(drops.TOO_MANY_ANSWERS, response.from_node))
            return
        senders.add(response.from_node)
        if is_ack:
            pending.on_ack(response.from_node)
        else:
            pending.on_answer(response.from_node, response.payload)


def new_query(
    name: str,
    payload: bytes,
    options: QueryOptions,
    *,
    query_id: QueryId,
    reply_to: Address,
    source: MemberName,
    timeout_s: float,
) -> Query:
    """Build an outgoing query whose responses are sent to `reply_to`."""
    filters = [encode_filter(NodeFilter(options.nodes))] if options.nodes else []
    filters += [encode_filter(TagFilter(tag, text)) for tag, text in options.tags.items()]
    return Query(
        ltime=query_id.ltime,
        id=query_id.id,
        addr=reply_to.packed,
        port=reply_to.port,
        source_node=source,
        filters=tuple(filters),
        flags=ACK_WANTED if options.wants_acks else 0,
        relay_factor=options.relay_factor,
        timeout_ns=int(timeout_s * 1e9),
        name=name,
        payload=payload,
    )


class QueryResponder:
    """Filters, acknowledges and responds to incoming queries.

    Invariant: `_unanswered` holds only queries that were delivered and have no response yet.
    """

    def __init__(
        self,
        context: SwimContext,
        *,
        members: Members,
        tracker: QueryTracker,
        rng: Random,
        emit: Callable[[Effect], None],
        now: float,
    ) -> None:
        self._config = context.config.serf
        self._name, self._address = context.name, context.address
        self._members, self._is_member_address = members, context.table.has_address
        self._tracker, self._rng, self._emit = tracker, rng, emit
        self._topology = context.topology
        self._unanswered: dict[QueryId, None] = {}
        self._non_member_responses = TokenBucket(
            rate_per_s=NON_MEMBER_RESPONSES_PER_S, burst=NON_MEMBER_RESPONSES_PER_S, now=now
        )

    def handle_query(self, query: Query, *, now: float) -> IncomingQuery | None:
        """Filter and ack a new query. Return it if it is internal, for the caller to handle.

        Return None if the query was filtered out, dropped, or emitted to the application.
        """
        me = self._members.get(self._name)
        try:
            tags = {} if me is None else me.member.tags
            if not passes_untrusted(query.filters, self._name, tags):
                return None
            reply_to = Address.from_packed(query.addr, query.port)
        except DecodeError as error:
            self._drop(error.reason, query.name)
            return None
        except ValueError as error:
            self._drop(drops.QUERY_UNANSWERABLE, str(error))
            return None
        incoming = IncomingQuery(
            QueryId(query.ltime, query.id),
            query.name,
            query.payload,
            query.source_node,
            reply_to,
            now + min(max(query.timeout_ns / 1e9, 0.0), TIMEOUT_S_MAX),
            query.relay_factor,
        )
        if query.flags & ACK_WANTED:
            self._send(incoming, _ACK, b"", now=now)
        if query.name.startswith(INTERNAL_PREFIX):
            return incoming
        self._unanswered[incoming.id] = None
        if len(self._unanswered) > UNANSWERED_MAX:
            del self._unanswered[next(iter(self._unanswered))]
        self._emit(QueryReceived(incoming))
        return None

    def respond(self, query: IncomingQuery, payload: bytes, *, now: float) -> None:
        """Respond to a query delivered by `QueryReceived`.

        Raises:
            TooLargeError: The response is too large. A smaller one may still be sent.
            StateError: The query already has a response, or its deadline has passed.
        """
        if query.id not in self._unanswered:
            raise StateError("the query has already been answered, or is unknown")
        if now > query.deadline_at:
            del self._unanswered[query.id]
            raise StateError("the query's response deadline has passed")
        self.answer(query, payload, now=now)
        del self._unanswered[query.id]

    def answer(self, query: IncomingQuery, payload: bytes, *, now: float) -> None:
        """Send a response to a query, unless its deadline has passed.

        Unlike `respond`, this does not check whether the query already has a response.

        Raises:
            TooLargeError: The response is too large and the deadline has not passed.
        """
        if now <= query.deadline_at:
            self._send(query, 0, payload, now=now)

    def room_bytes(self, query: IncomingQuery) -> int:
        """Return the maximum payload size of a response to `query`."""
        encoded = encode_serf(self._response(query, 0, b"\x00" * 256))
        return self._config.response_bytes_max - len(encoded) + 256

    def _response(self, query: IncomingQuery, flags: int, payload: bytes) -> QueryResponse:
        return QueryResponse(query.id.ltime, query.id.id, self._name, flags, payload)

    def _send(self, query: IncomingQuery, flags: int, payload: bytes, *, now: float) -> None:
        response = self._response(query, flags, payload)
        encoded = encode_serf(response)
        if payload and len(encoded) > self._config.response_bytes_max:
            raise TooLargeError(
                f"query response exceeds the limit of {self._config.response_bytes_max} bytes: "
                f"{len(encoded)} encoded"
            )
        if query.asker == self._address:
            self._tracker.handle_response(response)
            return
        if not self._is_member_address(query.asker) and not self._non_member_responses.try_acquire(
            now=now
        ):
            self._drop(drops.RESPONSE_TO_NON_MEMBER, str(query.asker))
            return
        self._emit(SendPacket(query.asker, (encode_message(UserMessage(encoded)),)))
        self._send_via_relays(query, encoded)
        self._send_via_hubs(query, encoded)

    def _send_via_hubs(self, query: IncomingQuery, encoded: bytes) -> None:
        """Also send the response through the hubs if a firewall is known.

        Otherwise one hub gets a copy, because a new firewall may be unnoticed. A large pool omits
        that copy, since all members respond at once.
        """
        topology, asker = self._topology, query.source_node
        if topology.is_hub or topology.is_hub_name(asker):
            return
        hubs = list(topology.hubs.values())
        if hubs and topology.has_path(asker):
            is_small = self._members.present_count <= HUB_COPY_MEMBERS_MAX
            hubs = [self._rng.choice(hubs)] if is_small else []
        relay = Relay(query.asker.packed, query.asker.port, asker, encoded)
        for hub in hubs:
            self._emit(SendPacket(hub.address, (encode_message(UserMessage(encode_serf(relay))),)))

    def _send_via_relays(self, query: IncomingQuery, encoded: bytes) -> None:
        """Also send the response through other members, in case the direct one is lost (10.12)."""
        if not query.relay_factor or len(self._members) < query.relay_factor + 1:
            return
        relay = encode_serf(Relay(query.asker.packed, query.asker.port, query.source_node, encoded))
        if len(relay) > self._config.response_bytes_max:
            self._drop(drops.RELAY_UNFIT, f"{len(relay)} bytes")
            return
        candidates = [
            record.member
            for record in self._members
            if record.member.status is MemberStatus.ALIVE
            and pmax(record.member.vsn) >= PMAX_RELAY
            and record.member.name != self._name
        ]
        for member in self._rng.sample(candidates, min(query.relay_factor, len(candidates))):
            self._emit(SendPacket(member.address, (encode_message(UserMessage(relay)),)))

    def _drop(self, reason: str, detail: str) -> None:
        self._emit(MessageDropped(reason, detail))


# Query filters by member name and by tag (10.11).

_PROGRAM_SIZE_MAX: Final = 1000
_MEMORY_BYTES_MAX: Final = 1024 * 1024


def passes_untrusted(filters: Iterable[bytes], name: MemberName, tags: Mapping[str, str]) -> bool:
    """Return True if a member with this name and tags matches all query filters.

    Filters after the first mismatch are not examined.

    Raises:
        DecodeError: A filter is malformed, or its regular expression is invalid or too large.
    """
    for raw in filters:
        match decode_filter_untrusted(raw):
            case NodeFilter(names):
                if name not in names:
                    return False
            case TagFilter(tag, expression):
                if not _has_match(expression, tags.get(tag, "")):
                    return False
    return True


def _has_match(expression: str, text: str) -> bool:
    # RE2 matches Go's regexp syntax and runs in linear time, so an untrusted expression cannot
    # stall the process. It is imported lazily because most members never see a tag filter.
    try:
        import re2
    except ImportError as error:
        raise DecodeError(reasons.BAD_FILTER, "google-re2 is not installed") from error

    options = re2.Options()
    options.log_errors = False
    options.max_mem = _MEMORY_BYTES_MAX
    try:
        compiled = re2.compile(_encode(expression), options=options)
    except re2.error as error:
        raise DecodeError(reasons.BAD_FILTER, repr(error)) from error
    if compiled.programsize > _PROGRAM_SIZE_MAX:
        raise DecodeError(reasons.BAD_FILTER, "the expression is too large")
    return compiled.search(_encode(text)) is not None


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
