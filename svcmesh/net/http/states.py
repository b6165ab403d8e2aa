"""The two sides of a connection: what becomes of what the client sends, and of its requests.

What has no entry in the tables cannot happen.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final


class Answering(StrEnum):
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


ANSWERING: Final[Mapping[tuple[Answering, Event], Answering]] = {
    (Answering.READY, Event.BEGUN): Answering.BUSY,
    (Answering.READY, Event.ENDED): Answering.ENDING,
    (Answering.BUSY, Event.ANSWERED): Answering.READY,
    (Answering.BUSY, Event.ENDED): Answering.LAST,
    (Answering.ENDING, Event.BEGUN): Answering.LAST,
    (Answering.ENDING, Event.ENDED): Answering.ENDING,
    (Answering.LAST, Event.ANSWERED): Answering.OVER,
    (Answering.LAST, Event.ENDED): Answering.LAST,
    (Answering.OVER, Event.ENDED): Answering.OVER,
    **{(state, Event.CUT): Answering.OVER for state in Answering},
}


class Receiving(StrEnum):
    """What becomes of what the client sends."""

    READ = "read"
    HELD = "held"
    """It stays in the socket: there is enough to do."""
    DROPPED = "dropped"
    """It is read, so that the client can go on to its answer, and thrown away."""


RECEIVING: Final[Mapping[Receiving, frozenset[Receiving]]] = {
    Receiving.READ: frozenset({Receiving.HELD, Receiving.DROPPED}),
    Receiving.HELD: frozenset({Receiving.READ, Receiving.DROPPED}),
    Receiving.DROPPED: frozenset(),
}
"""What may follow."""
