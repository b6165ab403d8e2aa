"""Tracks unanswered anti-entropy requests, and falls back from UDP to TCP. No I/O.

| the request that times out was sent | action                                                   |
|-------------------------------------|----------------------------------------------------------|
| normally                            | resend it by TCP, and use TCP with this peer for a while |
| by TCP                              | give up, double the peer's timeout, and try UDP again    |

The reply to a request by TCP returns on the same connection. The fallback therefore works whichever
direction or size of datagrams is lost, and if only one of the two agents accepts connections.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from msgspec import Struct

from svcmesh.catalog.replica.messages import (
    Buckets,
    CatalogMessage,
    Compare,
    Contested,
    ExternalPage,
    Pages,
    Same,
    Summaries,
    WantExternal,
    Wants,
)

TIMEOUT_MIN_S: Final = 0.5
TIMEOUT_MAX_S: Final = 8.0
TIMEOUT_REPLY_TIMES: Final = 3
"""A peer's timeout is at least this multiple of the time that its last reply took."""
TIMEOUT_DECAY: Final = 0.75
"""The factor by which a fast reply shortens the timeout. Some requests take longer than others."""
STREAMS_S: Final = 30.0
"""How long TCP is used with a peer before UDP is tried again."""


class _Request(Struct):
    message: CatalogMessage
    sent_at: float
    deadline_at: float
    is_by_stream: bool


class _Link(Struct):
    """The timeout and transport for requests to one peer."""

    used_at: float
    timeout_s: float = TIMEOUT_MIN_S
    streams_until: float = -inf
    has_replied: bool = False


class Requests:
    """Sends anti-entropy messages through `send(peer, message, by_stream)`.

    At most one request of each type is tracked for a peer.
    """

    def __init__(self, send: Callable[[str, CatalogMessage, bool], None]) -> None:
        self.fallbacks = 0
        """The number of requests that were resent by TCP."""
        self._send = send
        self._pending: dict[tuple[str, type], _Request] = {}
        self._links: dict[str, _Link] = {}

    @property
    def deadline_at(self) -> float:
        """When `handle_timer` is due, or infinity if no request is pending."""
        if not self._pending:
            return inf
        return min(request.deadline_at for request in self._pending.values())

    @property
    def is_busy(self) -> bool:
        """Whether a reply is likely to arrive, so that asking another peer would repeat work.

        A peer that has never replied gets only one timeout. It may not know this agent yet.
        """
        return any(
            not request.is_by_stream or self._links[peer].has_replied
            for (peer, _), request in self._pending.items()
        )

    def is_pending(self, peer: str, kind: type | None = None) -> bool:
        """Return whether a request to `peer` awaits its reply; any request if `kind` is None."""
        if kind is not None:
            return (peer, kind) in self._pending
        return any(asked == peer for asked, _ in self._pending)

    def send(self, peer: str, message: CatalogMessage, *, now: float) -> None:
        """Send a request or a reply, by TCP if datagrams to or from `peer` were lost recently."""
        link = self._links.setdefault(peer, _Link(now))
        link.used_at = now
        by_stream = now < link.streams_until
        if _is_request(message):
            request = _Request(message, now, now + link.timeout_s * (1 + by_stream), by_stream)
            # Repeating an unanswered request must not postpone the fallback.
            self._pending.setdefault((peer, type(message)), request).message = message
        self._send(peer, message, by_stream)

    def handle_message(self, peer: str, message: CatalogMessage, *, now: float) -> None:
        """Complete the request that `message` replies to, if any."""
        kind = _request_type_of(message)
        request = None if kind is None else self._pending.pop((peer, kind), None)
        if request is None:
            return
        link = self._links[peer]
        link.has_replied = True
        needed_s = TIMEOUT_REPLY_TIMES * (now - request.sent_at)
        timeout_s = max(TIMEOUT_MIN_S, needed_s, TIMEOUT_DECAY * link.timeout_s)
        link.timeout_s = min(timeout_s, TIMEOUT_MAX_S)

    def handle_timer(self, *, now: float) -> None:
        """Resend or give up the requests that have timed out. Calling early is harmless."""
        for key, request in list(self._pending.items()):
            if now < request.deadline_at:
                continue
            peer = key[0]
            link = self._links[peer]
            if request.is_by_stream:
                del self._pending[key]
                link.streams_until = -inf
                link.timeout_s = min(2 * link.timeout_s, TIMEOUT_MAX_S)
            else:
                self.fallbacks += 1
                link.streams_until = now + STREAMS_S
                self._pending[key] = _Request(request.message, now, now + 2 * link.timeout_s, True)
                self._send(peer, request.message, True)

    def forget(self, peer: str) -> None:
        """Discard the requests to a peer that has failed or left."""
        self._pending = {key: request for key, request in self._pending.items() if key[0] != peer}
        self._links.pop(peer, None)

    def forget_all(self) -> None:
        """Discard all pending requests, and each peer's timeout and transport."""
        self._pending, self._links = {}, {}

    def expire(self, *, now: float) -> None:
        """Forget the peers to which nothing has been sent for `STREAMS_S`."""
        self._links = {
            peer: link
            for peer, link in self._links.items()
            if now < link.used_at + STREAMS_S or self.is_pending(peer)
        }


def _is_request(message: CatalogMessage) -> bool:
    if isinstance(message, Summaries):
        return not message.is_answer
    return isinstance(message, Compare | Wants | WantExternal)


def _request_type_of(reply: CatalogMessage) -> type | None:
    """Return the type of request that `reply` answers, or None if it is not a reply."""
    match reply:
        case Same() | Buckets() | Contested():
            return Compare
        case Summaries(is_answer=True):
            return Summaries
        case Pages(is_answer=True):
            return Wants
        case ExternalPage():
            return WantExternal
        case _:
            return None
