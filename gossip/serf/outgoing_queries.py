"""Sends application queries and name conflict queries (10.9, 10.11).

This module builds each query and sets its timeout. `queries.py` tracks the responses.
"""

from collections.abc import Callable
from random import Random

from gossip.errors import StateError
from gossip.serf import drops
from gossip.serf.events import Effect, QueryId
from gossip.serf.internal_queries import CONFLICT, NameVote
from gossip.serf.members import Members
from gossip.serf.message_handler import MessageHandler
from gossip.serf.queries import QueryOptions, QueryTracker, new_query
from gossip.swim.context import SwimContext
from gossip.swim.effects import MessageDropped


class OutgoingQueries:
    """Sends queries to the pool. At most one name conflict vote runs at a time."""

    def __init__(
        self,
        context: SwimContext,
        *,
        members: Members,
        handler: MessageHandler,
        tracker: QueryTracker,
        rng: Random,
        emit: Callable[[Effect], None],
    ) -> None:
        self._config = context.config
        self._name, self._address = context.name, context.address
        self._members, self._handler, self._tracker = members, handler, tracker
        self._rng, self._emit = rng, emit
        self._name_vote: NameVote | None = None

    def send(self, name: str, payload: bytes, options: QueryOptions, *, now: float) -> QueryId:
        """Send a query whose responses are emitted as events, and return its ID.

        Raises:
            TooLargeError: The query exceeds the configured size limit or the packet size.
            StateError: Too many queries are running.
        """
        return self._send(name, payload, options, listen=self._tracker.begin, now=now)

    def hold_name_vote(self, *, now: float) -> None:
        """Start a vote on which member owns the local name, unless one is already running."""
        if self._name_vote is not None:
            return
        self._name_vote = vote = NameVote(self._address)

        def listen(query: QueryId, ends_at: float) -> None:
            self._tracker.listen(
                query,
                ends_at=ends_at,
                on_answer=lambda _member, payload: vote.count_untrusted(payload),
                on_end=self._finish_name_vote,
            )

        payload = self._name.encode("utf-8", "surrogateescape")
        try:
            self._send(CONFLICT, payload, QueryOptions(), listen=listen, now=now)
        except StateError as error:
            self._name_vote = None
            self._emit(MessageDropped(drops.VOTE_NOT_HELD, str(error)))

    def _finish_name_vote(self) -> None:
        assert self._name_vote is not None
        self._emit(self._name_vote.finish())
        self._name_vote = None

    def _send(
        self,
        name: str,
        payload: bytes,
        options: QueryOptions,
        *,
        listen: Callable[[QueryId, float], None],
        now: float,
    ) -> QueryId:
        """Send a query, after calling `listen` with its ID and deadline."""
        query_id = QueryId(self._handler.query_clock.time, self._rng.getrandbits(32))
        timeout_s = options.timeout_s or self._timeout_s()
        query = new_query(
            name,
            payload,
            options,
            query_id=query_id,
            reply_to=self._address,
            source=self._name,
            timeout_s=timeout_s,
        )
        encoded = self._handler.encode_query(query)
        listen(query_id, now + timeout_s)
        self._handler.send_query(query, encoded, now=now)
        return query_id

    def _timeout_s(self) -> float:
        """Return the default query timeout, long enough to reach all members and get replies."""
        interval_s = self._config.swim.gossip_interval_s
        # ceil(log10(n + 1)) is the number of decimal digits of n.
        digits = len(str(max(1, self._members.present_count)))
        return interval_s * self._config.serf.query_timeout_mult * digits
