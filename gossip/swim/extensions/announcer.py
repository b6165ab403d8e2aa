"""Sends the suspicion of a silent host, and later its refutation, directly to every member.

Gossip is too slow for this. It queues one rumor per member, so a confirmation replaces the
suspicion that it confirms, and it needs many seconds for the rumors about a whole zone. Gossip
still runs as usual, and reaches the members whose datagram was lost.

A member that can send but not receive accuses healthy hosts, and hears no refutation. It therefore
warns a host before it announces it, and the host announces its own refutation first. A *warning* is
a suspect message that names the accused as the accuser.
"""

from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Final

from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.effects import SendPacket
from gossip.swim.events import Emit
from gossip.swim.ratelimit import TokenBucket
from gossip.swim.table import MemberEntry
from gossip.swim.versions import PMAX_CRC, pmax
from gossip.types import MemberName, MemberState
from gossip.wire.codec import encode_message
from gossip.wire.messages import Alive, Suspect

BATCH_DATAGRAMS: Final = 64
BATCH_INTERVAL_S: Final = 0.001
"""Datagrams are sent in batches, so that a large pool does not block the driver's event loop."""
HUB_DATAGRAMS_PER_S: Final = 2000
HUB_DATAGRAMS_BURST: Final = 40_000
"""A hub can lose hundreds of dependents at once. Further announcements are left to gossip."""
OWN_REFUTATIONS_PER_S: Final = 0.5
OWN_REFUTATIONS_BURST: Final = 2
"""The rate limit for answers to warnings, each of which is a datagram to every member."""


class Announcer:
    """Sends announcements in order. Invariant: at most one about each member is queued."""

    def __init__(self, context: SwimContext, emit: Emit, *, now: float) -> None:
        self._context, self._emit = context, emit
        self._unsent: dict[MemberName, Iterator[SendPacket]] = {}
        self._timer = Deadline()
        self._hub_budget = TokenBucket(
            rate_per_s=HUB_DATAGRAMS_PER_S, burst=HUB_DATAGRAMS_BURST, now=now
        )
        self._own_budget = TokenBucket(
            rate_per_s=OWN_REFUTATIONS_PER_S, burst=OWN_REFUTATIONS_BURST, now=now
        )
        self._announced_incarnation = 0
        """The local incarnation that was last announced. It refutes all lower ones."""

    def warn(self, target: MemberEntry) -> None:
        """Tell `target` that it is about to be announced as silent."""
        # The first message puts the real accuser into the target's history.
        accusers = self._context.name, target.name
        suspects = (Suspect(target.incarnation, target.name, accuser) for accuser in accusers)
        self._emit(_packet(target, tuple(map(encode_message, suspects))))

    def answer_warning(self, suspect: Suspect, *, now: float) -> None:
        """If `suspect` is a warning that the local member has refuted, announce the refutation."""
        local = self._context.local
        is_warning = suspect.node == suspect.from_node == local.node
        is_news = self._announced_incarnation <= suspect.incarnation < local.incarnation
        if is_warning and is_news and self._own_budget.try_acquire(now=now):
            self._announced_incarnation = local.incarnation
            self._queue(local.node, local, now=now)

    def announce(self, target: MemberEntry, *suspects: Suspect, now: float) -> None:
        """Send `suspects` to every alive member. `target` must already be in the suspect state."""
        self._context.counters["silent_hosts"] += 1
        self._queue(target.name, *suspects, now=now)
        self._await_refutation(target, suspects[0], now)

    def _await_refutation(self, target: MemberEntry, suspect: Suspect, now: float) -> None:
        """Repeat a suspicion to its target, so that it refutes as soon as it is reachable."""
        if target.state is MemberState.ALIVE:
            self._context.counters["silent_hosts_refuted"] += 1
            self._queue(target.name, target.as_alive(), now=now)
        elif not target.is_gone and target.incarnation == suspect.incarnation:
            self._emit(_packet(target, (encode_message(suspect),)))
            self._context.deadlines.call_at(
                now + self._context.config.swim.gossip_interval_s,
                partial(self._await_refutation, target, suspect),
            )

    def _queue(self, about: MemberName, *messages: Alive | Suspect, now: float) -> None:
        topology = self._context.topology
        # These dependents get the messages from the hubs (`swim/hubs/forwarding.py`).
        served = set(filter(topology.is_bridged, topology.dependents))
        count = self._context.table.present - len(served)
        if topology.is_hub and served and not self._hub_budget.try_acquire(count, now=now):
            topology.overloaded_at = now
            return
        parts, skipped = tuple(map(encode_message, messages)), (about, self._context.name)
        self._unsent[about] = (
            _packet(entry, parts)
            for entry in list(self._context.table)
            if entry.state is MemberState.ALIVE
            and entry.name not in skipped
            and entry.name not in served
        )
        if not self._timer.is_armed:
            self._context.deadlines.arm(self._timer, now, self._send_batch)

    def _send_batch(self, now: float) -> None:
        about, packets = next(iter(self._unsent.items()))
        batch = list(islice(packets, BATCH_DATAGRAMS))
        for packet in batch:
            self._emit(packet)
        if len(batch) < BATCH_DATAGRAMS:
            del self._unsent[about]
        if self._unsent:
            self._context.deadlines.arm(self._timer, now + BATCH_INTERVAL_S, self._send_batch)


def _packet(to: MemberEntry, parts: tuple[bytes, ...]) -> SendPacket:
    return SendPacket(to.address, parts, crc=pmax(to.vsn) >= PMAX_CRC)
