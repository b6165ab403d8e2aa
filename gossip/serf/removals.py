"""Remembers which hosts have left or were removed, even after their members are reaped.

Serf has no such record. Without it, a member that missed a removal cannot be told of it, and its
report of the host's failure would bring the host back (`reconciliation.py`).
"""

from collections.abc import Iterator
from enum import IntEnum
from hashlib import blake2b
from typing import Annotated, Final, NewType

from msgspec import Meta, Struct

from gossip.swim.context import U32_MAX
from gossip.types import Incarnation, MemberName
from gossip.wire.limits import NAME_BYTES_MAX

REMOVALS_MAX: Final = 4096

HostKey = NewType("HostKey", int)
"""A hash of a member's name and identity tag. A host that reuses a name gets a different key."""


def host_key(name: MemberName, identity: str) -> HostKey:
    text = f"{name}\0{identity}".encode(errors="surrogateescape")
    return HostKey(int.from_bytes(blake2b(text, digest_size=8).digest(), "big"))


class Cause(IntEnum):
    LEFT = 0
    FORCED = 1
    PRUNED = 2
    """The member was pruned, or another host has taken its name."""
    EXPIRED = 3
    """`reconnect_timeout_s` has passed. Not reported to peers, whose timeout may be longer."""


class Removal(Struct, frozen=True, array_like=True):
    key: HostKey
    name: Annotated[MemberName, Meta(max_length=NAME_BYTES_MAX)]
    incarnation: Annotated[Incarnation, Meta(ge=0, le=U32_MAX)]
    cause: Cause

    def supersedes(self, known: Removal) -> bool:
        """Return whether this removal has a higher incarnation, or prunes after a forced leave.

        A graceful leave stays recorded as such, so that a peer that missed it reports no failure.
        """
        if self.incarnation != known.incarnation:
            return self.incarnation > known.incarnation
        return known.cause is Cause.FORCED and self.cause is Cause.PRUNED


class Removals:
    """Each host's latest removal, with its time. When full, the first one recorded is evicted."""

    def __init__(self) -> None:
        self._entries: dict[HostKey, tuple[Removal, float]] = {}
        self.revision = 0
        """Incremented by every change."""

    def __iter__(self) -> Iterator[tuple[Removal, float]]:
        return iter(self._entries.values())

    @property
    def is_full(self) -> bool:
        """Whether the limit is reached, so that earlier removals may have been evicted."""
        return len(self._entries) >= REMOVALS_MAX

    def get(self, key: HostKey) -> tuple[Removal, float] | None:
        return self._entries.get(key)

    def add(self, removal: Removal, *, at: float) -> None:
        """Record a removal, unless it adds nothing to the host's known one."""
        known, _ = self._entries.get(removal.key, (None, None))
        if known is not None and not removal.supersedes(known):
            return
        self.discard(removal.key)
        self._entries[removal.key] = removal, at
        self.revision += 1
        if len(self._entries) > REMOVALS_MAX:
            self.discard(next(iter(self._entries)))

    def discard(self, key: HostKey) -> None:
        if self._entries.pop(key, None) is not None:
            self.revision += 1

    def forget_expired(self, name: str) -> None:
        """Allow an expired failure to be copied again. The case of `name` is ignored."""
        for removal, _ in list(self):
            if removal.cause is Cause.EXPIRED and removal.name.lower() == name.lower():
                self.discard(removal.key)

    def forget_before(self, cutoff_at: float) -> None:
        for key in [removal.key for removal, at in self if at < cutoff_at]:
            self.discard(key)
