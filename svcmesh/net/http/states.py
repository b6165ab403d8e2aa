"""The two state machines of an HTTP connection: sending responses and receiving data.

Transitions that are not in the tables cannot occur.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final


class ResponseState(StrEnum):
    """The state of request handling on an HTTP connection."""

    READY = "ready"
    """Waiting for the next request."""
    BUSY = "busy"
    """A request is being handled."""
    ENDING = "ending"
    """Closing. Only a request whose body is still arriving will be handled."""
    LAST = "last"
    """The final request is being handled."""
    OVER = "over"
    """No more responses will be sent."""


class Event(StrEnum):
    """Events that change a connection's `ResponseState`."""

    BEGUN = "begun"
    """A request was passed to its handler."""
    ANSWERED = "answered"
    """The response was written."""
    ENDED = "ended"
    """No more requests are accepted: the server or client is closing, or the input is invalid."""
    CUT = "cut"
    """The connection was lost or rejected, so nothing more can be sent."""


RESPONSE_TRANSITIONS: Final[Mapping[tuple[ResponseState, Event], ResponseState]] = {
    (ResponseState.READY, Event.BEGUN): ResponseState.BUSY,
    (ResponseState.READY, Event.ENDED): ResponseState.ENDING,
    (ResponseState.BUSY, Event.ANSWERED): ResponseState.READY,
    (ResponseState.BUSY, Event.ENDED): ResponseState.LAST,
    (ResponseState.ENDING, Event.BEGUN): ResponseState.LAST,
    (ResponseState.ENDING, Event.ENDED): ResponseState.ENDING,
    (ResponseState.LAST, Event.ANSWERED): ResponseState.OVER,
    (ResponseState.LAST, Event.ENDED): ResponseState.LAST,
    (ResponseState.OVER, Event.ENDED): ResponseState.OVER,
    **{(state, Event.CUT): ResponseState.OVER for state in ResponseState},
}


class ReceiveState(StrEnum):
    """How an HTTP connection handles incoming data."""

    READ = "read"
    HELD = "held"
    """Reading is paused for backpressure, so data stays in the socket."""
    DROPPED = "dropped"
    """Data is read and discarded, so that the client can finish sending and read the response."""


RECEIVE_TRANSITIONS: Final[Mapping[ReceiveState, frozenset[ReceiveState]]] = {
    ReceiveState.READ: frozenset({ReceiveState.HELD, ReceiveState.DROPPED}),
    ReceiveState.HELD: frozenset({ReceiveState.READ, ReceiveState.DROPPED}),
    ReceiveState.DROPPED: frozenset(),
}
"""The allowed next states of each state."""
