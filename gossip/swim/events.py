"""Events that SWIM reports to the Serf layer (8.4 to 8.6, 6.1)."""

from collections.abc import Callable

from msgspec import Struct

from gossip.swim.effects import (
    IoRequest,
    MessageDropped,
    NameConflict,
    PingedWhileAlone,
    PushPullFinished,
    ReachChanged,
    StallNoticed,
    SuspicionConfirmed,
    SuspicionEnded,
)
from gossip.types import Address
from gossip.wire.messages import PushPullNode


class NodeJoined(Struct, frozen=True):
    """A member that was unknown, dead or left is now alive."""

    node: PushPullNode


class NodeUpdated(Struct, frozen=True):
    """The metadata or address of an alive or suspect member has changed."""

    node: PushPullNode


class NodeGone(Struct, frozen=True):
    """A member has died or left; `node.state` says which."""

    node: PushPullNode


class UserMessageReceived(Struct, frozen=True):
    payload: bytes
    source: Address


class UserStateReceived(Struct, frozen=True):
    """The user state (Serf's part) of a push/pull that was merged."""

    state: bytes
    stream_id: int | None
    """The stream of the outgoing push/pull, or None if the peer initiated the exchange."""


class DependenceChanged(Struct, frozen=True):
    """The local member must declare in its metadata whether it depends on hubs (`hubs/`)."""

    cause: str | None
    """The cause to declare (`Topology.causes`), or None if the member no longer needs the hubs."""


SwimEvent = NodeJoined | NodeUpdated | NodeGone | UserMessageReceived | UserStateReceived
SwimEffect = (
    IoRequest
    | PushPullFinished
    | MessageDropped
    | NameConflict
    | PingedWhileAlone
    | ReachChanged
    | StallNoticed
    | SuspicionConfirmed
    | SuspicionEnded
    | DependenceChanged
    | SwimEvent
)

Emit = Callable[[SwimEffect], None]
