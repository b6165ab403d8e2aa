"""The two sides of a connection: what becomes of what the client sends, and of its requests.

What has no entry in the tables cannot happen.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final


class ResponseState(StrEnum):
    """How far the server is with the requests."""

    READY = "ready"
    """For the next one."""
    BUSY = "busy"
    """One is being answered."""
    ENDING = "ending"
    """No more are taken, but for one whose body is still coming."""
    LAST = "last"
    """The last one is being answered."""
    OVER = "over"
    """Nothing more is answered."""


class Event(StrEnum):
    """What happens to the requests."""

    BEGUN = "begun"
    """One is given to its handler."""
    ANSWERED = "answered"
    """Its answer is written."""
    ENDED = "ended"
    """Somebody wants no more of them: the server, the client, or what came is none."""
    CUT = "cut"
    """There is nobody to answer, or nothing more to say."""


ANSWERING: Final[Mapping[tuple[ResponseState, Event], ResponseState]] = {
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
    """What becomes of what the client sends."""

    READ = "read"
    HELD = "held"
    """It stays in the socket: there is enough to do."""
    DROPPED = "dropped"
    """It is read, so that the client can go on to its answer, and thrown away."""


RECEIVING: Final[Mapping[ReceiveState, frozenset[ReceiveState]]] = {
    ReceiveState.READ: frozenset({ReceiveState.HELD, ReceiveState.DROPPED}),
    ReceiveState.HELD: frozenset({ReceiveState.READ, ReceiveState.DROPPED}),
    ReceiveState.DROPPED: frozenset(),
}
"""What may follow."""
