"""Serf's internal queries, whose names start with `_serf_` (10.13).

A ping query needs only the ack. Key queries are emitted for the driver to perform. A conflict query
asks all members which address they have for a contested name (10.9).
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from gossip.errors import DecodeError, TooLargeError
from gossip.serf import drops
from gossip.serf.events import (
    Effect,
    IncomingQuery,
    KeyOperation,
    KeyQueryReceived,
    Member,
    MemberStatus,
    NameVoteFinished,
)
from gossip.serf.members import Members
from gossip.serf.queries import QueryResponder
from gossip.swim.effects import MessageDropped
from gossip.types import Address, MemberName
from gossip.wire.messages import ConflictResponse, KeyRequest
from gossip.wire.serf import decode_serf_untrusted, encode_serf

PING: Final = "_serf_ping"
CONFLICT: Final = "_serf_conflict"
_UNKNOWN_MEMBER: Final = b"\x06\xc0"
"""The conflict response of a member that does not know the name."""

_STATUS_NUMBERS: Final = {
    MemberStatus.NONE: 0,
    MemberStatus.ALIVE: 1,
    MemberStatus.LEAVING: 2,
    MemberStatus.LEFT: 3,
    MemberStatus.FAILED: 4,
}


class InternalQueries:
    """A stateless handler for incoming internal queries."""

    def __init__(
        self,
        own_name: MemberName,
        *,
        members: Members,
        responder: QueryResponder,
        emit: Callable[[Effect], None],
    ) -> None:
        self._name, self._members = own_name, members
        self._responder, self._emit = responder, emit

    def handle(self, query: IncomingQuery, *, now: float) -> None:
        """Respond to a conflict query, or emit a key query for the driver."""
        if query.name == PING:
            return
        if query.name == CONFLICT:
            self._answer_conflict(query, now=now)
            return
        try:
            operation = KeyOperation(query.name)
            request = decode_serf_untrusted(query.payload)
        except DecodeError as error:
            self._emit(MessageDropped(error.reason, query.name))
            return
        except ValueError:
            self._emit(MessageDropped(drops.UNKNOWN_INTERNAL_QUERY, query.name))
            return
        if not isinstance(request, KeyRequest):
            self._emit(MessageDropped(drops.UNEXPECTED_TYPE, query.name))
            return
        self._emit(KeyQueryReceived(query, operation, request.key))

    def _answer_conflict(self, query: IncomingQuery, *, now: float) -> None:
        name = MemberName(query.payload.decode("utf-8", "surrogateescape"))
        if name == self._name:
            # The members that claim the name do not vote.
            return
        record = self._members.get(name)
        payload = _UNKNOWN_MEMBER if record is None else _encode_conflict_response(record.member)
        try:
            self._responder.answer(query, payload, now=now)
        except TooLargeError as error:
            self._emit(MessageDropped(drops.ANSWER_TOO_LARGE, str(error)))


class NameVote(Struct):
    """The tally of a vote on which address owns the local member's name."""

    address: Address
    answers: int = 0
    matching: int = 0

    def count_untrusted(self, payload: bytes) -> None:
        """Count one member's vote. Malformed responses are ignored."""
        if payload == _UNKNOWN_MEMBER:
            self.answers += 1
            return
        try:
            response = decode_serf_untrusted(payload)
        except DecodeError:
            return
        if isinstance(response, ConflictResponse):
            self.answers += 1
            claimed = (response.addr, response.port)
            self.matching += claimed == (self.address.packed, self.address.port)

    def finish(self) -> NameVoteFinished:
        """Return the result. The local member keeps its name only with a strict majority."""
        is_winner = self.matching >= self.answers // 2 + 1
        return NameVoteFinished(is_winner, self.matching, self.answers)


def _encode_conflict_response(member: Member) -> bytes:
    return encode_serf(
        ConflictResponse(
            member.name,
            member.address.packed,
            member.address.port,
            member.tags,
            _STATUS_NUMBERS[member.status],
            member.vsn,
        )
    )
