"""Hooks through which Serf extends SWIM, like memberlist's `Delegate`."""

from collections.abc import Callable, Sequence
from typing import Protocol

from msgspec import Struct

from gossip.types import Address, MemberName
from gossip.wire.messages import PushPullNode

Admit = Callable[[Sequence[PushPullNode]], str | None]
"""Admission hook: returns the reason to reject the members, or None to accept them (8.4, 12)."""

AdmitPool = Callable[[Sequence[PushPullNode], bool], str | None]
"""Returns the reason not to merge with the pool that has these members, or None.

The second argument is True if the local member has redialed a failed peer.
"""


class UserRumors(Protocol):
    """The broadcast queues of the layer above SWIM. Their rumors are sent as user messages."""

    @property
    def has_urgent(self) -> bool:
        """Whether a queued rumor must be sent before SWIM's own broadcasts."""
        ...

    def draw(
        self,
        *,
        room_bytes: int,
        overhead_bytes: int,
        count_max: int,
        to: Address,
        others_present: int,
    ) -> list[bytes]:
        """Return rumors for one packet. See `BroadcastQueue.draw`."""
        ...


class Delegate(Struct, frozen=True, kw_only=True):
    """Callbacks from SWIM into the layer above it (Serf)."""

    rumors: UserRumors
    """The source of user messages to piggyback when a packet has space."""
    local_state: Callable[[], bytes]
    """Returns the user state for a push/pull. Called for every exchange."""
    ack_payload: Callable[[], bytes | None]
    """Returns the payload to add to outgoing acks."""
    ping_answered: Callable[[MemberName, bytes, float], None]
    """Called when a direct ping is acked in time, with the member's name, the ack payload and the
    round-trip time in seconds.
    """
    is_same_host: Callable[[bytes, bytes], bool]
    """Returns True if the metadata of two members with the same name identify the same host."""
    is_other_host: Callable[[bytes, bytes], bool]
    """Returns True if they identify different hosts. Both hooks return False if that is unknown."""
    restart_grace_s: Callable[[bytes], float] = lambda _: 0.0
    """Returns the restart grace period requested in a member's metadata, or 0 if there is none."""
    admit: Admit | None = None
    admit_pool: AdmitPool | None = None
