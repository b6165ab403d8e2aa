"""Indirect pings through hubs, which tell a blocked path from a failed member."""

from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Final

from msgspec import Struct, field

from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.piggyback import PacketBuilder
from gossip.swim.relays import choose_hubs, ping_through
from gossip.swim.table import MemberEntry
from gossip.types import Address, SeqNo

PENDING_MAX: Final = 8
"""The number of unanswered requests from which `HubPinger.is_busy` is true."""


class HubAnswer(Enum):
    REACHED = auto()
    """At least one hub has reached the member."""
    NOT_REACHED = auto()
    """Enough hubs have tried, and none has reached it."""
    NONE = auto()
    """Too few hubs are available or have answered. That says nothing about the member."""


AnswerHandler = Callable[[HubAnswer, float], None]


class _Request(Struct):
    then: AnswerHandler
    awaited: set[Address]
    timeout: Deadline
    nacks_min: int
    nacked_by: set[Address] = field(default_factory=set)
    answer: HubAnswer = HubAnswer.NONE


class HubPinger:
    """Asks hubs whether they reach a member. Invariant: every request has an armed timeout."""

    def __init__(self, context: SwimContext, packets: PacketBuilder) -> None:
        self._context, self._packets = context, packets
        self._requests: dict[SeqNo, _Request] = {}

    @property
    def is_busy(self) -> bool:
        """Whether requests that can be repeated later should be left out, to spare the hubs."""
        return len(self._requests) >= PENDING_MAX

    def ask(
        self, target: MemberEntry, *, now: float, then: AnswerHandler, nacks_min: int = 1
    ) -> None:
        """Call `then(answer, now)` within the probe timeout, or at once if there is no hub."""
        context = self._context
        hubs = choose_hubs(context, target)
        if not hubs:
            then(HubAnswer.NONE, now)
            return
        seq_no = next(context.seq_nos)
        timeout_at = now + context.config.swim.probe_timeout_s
        timeout = context.deadlines.call_at(timeout_at, partial(self._finish, seq_no))
        self._requests[seq_no] = _Request(then, {hub.address for hub in hubs}, timeout, nacks_min)
        for hub in hubs:
            ping_through(context, self._packets, hub, target, seq_no, wants_nack=True)

    def handle_ack(self, seq_no: SeqNo, *, now: float) -> None:
        if (request := self._requests.get(seq_no)) is not None:
            request.answer = HubAnswer.REACHED
            self._finish(seq_no, now)

    def handle_nack(self, seq_no: SeqNo, source: Address, *, now: float) -> None:
        if (request := self._requests.get(seq_no)) is not None:
            request.nacked_by.add(source)
            if len(request.nacked_by) >= request.nacks_min:
                request.answer = HubAnswer.NOT_REACHED
            self._stop_awaiting(seq_no, source, now)

    def handle_refused(self, address: Address, *, now: float) -> None:
        """Stop waiting for the hub at `address`, if there is one, because its port is closed."""
        for seq_no in list(self._requests):
            self._stop_awaiting(seq_no, address, now)

    def _stop_awaiting(self, seq_no: SeqNo, hub: Address, now: float) -> None:
        awaited = self._requests[seq_no].awaited
        awaited.discard(hub)
        if not awaited:
            self._finish(seq_no, now)

    def _finish(self, seq_no: SeqNo, now: float) -> None:
        request = self._requests.pop(seq_no)
        self._context.deadlines.cancel(request.timeout)
        request.then(request.answer, now)
