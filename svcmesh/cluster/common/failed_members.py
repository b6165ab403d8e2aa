"""Persists failed members, their suspicion history and removals across agent restarts.

Otherwise, after all agents restart, none would report the failed members. If a member left or
recovered in the meantime, this agent learns of it when it rejoins.
"""

import asyncio
import time
from typing import Final

import msgspec
from msgspec import Struct

from gossip import Gossip
from gossip.serf.events import Member
from gossip.serf.removals import Removal
from gossip.swim.extensions.history import StateChange
from gossip.types import MemberName

FAILED_MAX: Final = 1000
"""The limit on the failed members that an agent persists, or copies from other agents."""
ACCUSED_MAX: Final = 100
STEPS_MAX: Final = 10
"""Limits on the recently suspected members that are persisted, and on each one's state changes."""


class FailedMembersSnapshot(Struct, frozen=True):
    """Failed members and suspicion history, with wall-clock timestamps."""

    failed: list[tuple[Member, float]] = []
    """Oldest failure first."""
    accusations: dict[MemberName, list[tuple[float, StateChange]]] = {}
    """Each member's state changes, with the most recently suspected member last."""
    removals: list[tuple[Removal, float]] = []
    is_reconciled: bool = False
    """The value of `Reconciler.is_in_use`."""


_read: Final = msgspec.json.Decoder(FailedMembersSnapshot).decode


def snapshot_failed_members(gossip: Gossip) -> FailedMembersSnapshot:
    """Return the failed members and suspicion history that `gossip` currently has."""
    names = reversed(gossip.accused(ACCUSED_MAX))
    offset_s = time.time() - asyncio.get_running_loop().time()
    return FailedMembersSnapshot(
        gossip.failed()[-FAILED_MAX:],
        {name: gossip.accusations(name)[-STEPS_MAX:] for name in names},
        [(removal, at + offset_s) for removal, at in gossip.reconciler.removals],
        gossip.reconciler.is_in_use,
    )


def restore_failed_members(gossip: Gossip, snapshot: FailedMembersSnapshot) -> None:
    """Load a snapshot of failed members into `gossip`. Call this before joining."""
    gossip.recall_failed(snapshot.failed)
    for name, steps in snapshot.accusations.items():
        gossip.recall(name, steps)
    now, now_utc = asyncio.get_running_loop().time(), time.time()
    for removal, at_utc in snapshot.removals:
        gossip.reconciler.removals.add(removal, at=now - max(0, now_utc - at_utc))
    gossip.reconciler.is_in_use = snapshot.is_reconciled


def pack_failed_members(snapshot: FailedMembersSnapshot) -> bytes:
    """Encode the snapshot as JSON, omitting entries that are not valid UTF-8."""
    accused = snapshot.accusations.items()
    return msgspec.json.encode(
        FailedMembersSnapshot(
            [one for one in snapshot.failed if _is_text(one)],
            {name: steps for name, steps in accused if _is_text({name: steps})},
            [one for one in snapshot.removals if _is_text(one)],
            snapshot.is_reconciled,
        )
    )


def unpack_failed_members(raw: bytes) -> FailedMembersSnapshot:
    """Decode a JSON snapshot of failed members. Raise ValueError if it is malformed."""
    return _read(raw)


def _is_text(value: object) -> bool:
    try:
        msgspec.json.encode(value)
    except UnicodeEncodeError:
        return False
    return True
