"""What SWIM tells the layer above, beside the effects that go on to the shell (8.4 to 8.6, 6.1)."""

from collections.abc import Callable

from msgspec import Struct

from gossip.swim.effects import (
    MessageDropped,
    NameConflict,
    PushPullFinished,
    ShellRequest,
    StallNoticed,
)
from gossip.types import Address
from gossip.wire.messages import PushPullNode


class NodeJoined(Struct, frozen=True):
    """A member is alive that was unknown, dead or left before."""

    node: PushPullNode


class NodeUpdated(Struct, frozen=True):
    """A member that was present has new metadata."""

    node: PushPullNode


class NodeGone(Struct, frozen=True):
    """A member is dead, or left as its `state` says."""

    node: PushPullNode


class UserMessageReceived(Struct, frozen=True):
    payload: bytes
    source: Address


class UserStateReceived(Struct, frozen=True):
    """The layer above's part of a push/pull that was merged."""

    state: bytes
    stream_id: int | None
    """Of the exchange of ours that it is the answer to; None when a peer has asked."""


SwimFact = NodeJoined | NodeUpdated | NodeGone | UserMessageReceived | UserStateReceived
SwimEffect = (
    ShellRequest | PushPullFinished | MessageDropped | NameConflict | StallNoticed | SwimFact
)

Emit = Callable[[SwimEffect], None]
