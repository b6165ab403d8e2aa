"""Outputs of the SWIM state machine: I/O requests for the driver, and notifications.

Classes with imperative names are requests. The driver performs them and reports each stream's
result by `stream_id`. The other classes are notifications. The Serf layer passes requests through
and converts SWIM's events into its own (`gossip/serf/events.py`).
"""

from dataclasses import dataclass
from typing import NamedTuple

from msgspec import Struct

from gossip.types import Address, MemberName
from gossip.wire.messages import Alive, PacketMessage, Ping, PushPull


class SendPacket(NamedTuple):
    """Send one datagram made of these encoded messages (more than one: a compound)."""

    to: Address
    parts: tuple[bytes, ...]
    crc: bool = False
    """Put a CRC header in front (gossip protocol, 4.3)."""
    message: PacketMessage | None = None
    """The decoded form of `parts[0]`, if available. It lets the simulator skip decoding."""


class OpenPushPull(Struct, frozen=True):
    """Dial `to`, send `state`, read the reply; report it or the failure before `deadline_at`."""

    stream_id: int
    to: Address
    state: PushPull
    deadline_at: float


class OpenTcpPing(Struct, frozen=True):
    """Dial `to`, send `ping`, read the ack; report it or the failure before `deadline_at`."""

    stream_id: int
    to: Address
    ping: Ping
    deadline_at: float


IoRequest = SendPacket | OpenPushPull | OpenTcpPing


@dataclass(frozen=True, slots=True)
class PushPullFinished:
    """An outgoing push/pull has finished. `error` is None if the peer's state was merged."""

    stream_id: int
    to: Address
    error: str | None


@dataclass(frozen=True, slots=True)
class MessageDropped:
    """A well-formed message was dropped, for a reason that operators may want to count.

    `reason` is a short, stable identifier such as `ping-for-another-name`.
    """

    reason: str
    detail: str = ""


class StallNoticed(Struct, frozen=True):
    """The local process stalled for `stalled_s`. That time is not held against other members."""

    stalled_s: float


@dataclass(frozen=True, slots=True)
class SuspicionConfirmed:
    """A second member suspects `name`, which has probably failed but can still refute.

    `SuspicionEnded` always follows. Pools of fewer than four members (three with `ring_pings`)
    report no confirmations, and neither does the suspicion of a member that announced a restart.
    """

    name: MemberName


@dataclass(frozen=True, slots=True)
class SuspicionEnded:
    """A confirmed suspicion is over, because the member refuted it, failed or left."""

    name: MemberName


@dataclass(frozen=True, slots=True)
class ReachChanged:
    """The local member is cut off from nearly all others. Requires `ring_pings`.

    Each event replaces the previous one. Both sets are empty when the condition has ended.
    """

    silent: frozenset[MemberName]
    """The members that do not answer, and have not been declared failed yet."""
    reached: frozenset[MemberName]
    """The members that have answered, and the local member."""


@dataclass(frozen=True, slots=True)
class PingedWhileAlone:
    """A member that knows no other was probed, so the pool of `address` still lists its name."""

    address: Address


@dataclass(frozen=True, slots=True)
class NameConflict:
    """Two addresses claim one name; the first holder keeps it (gossip protocol, 8.4 step 5)."""

    name: MemberName
    holder: Address
    claimant: Alive
