"""What the parts of one member share: settings, timers, and all that is known of the pool.

Made once, before the parts. Each of them says in its own module what it changes here.
"""

from collections import OrderedDict
from collections.abc import Iterator
from itertools import count
from random import Random
from typing import Final, cast

from gossip.config import GossipConfig
from gossip.swim.awareness import Awareness
from gossip.swim.broadcasts import Backlog, BroadcastQueue
from gossip.swim.deadlines import Deadlines
from gossip.swim.history import History
from gossip.swim.table import MemberEntry, MemberTable
from gossip.types import Address, MemberName, SeqNo
from gossip.wire.messages import Alive

U32_MAX: Final = (1 << 32) - 1


class SwimContext:
    """One member's memory.

    `rng` chooses partners and phases, and nothing else; nothing is drawn from it here.
    """

    def __init__(self, config: GossipConfig, local: Alive, *, rng: Random, now: float) -> None:
        swim = config.swim
        self.config: Final = config
        self.local = local
        """What we claim of ourselves. Only `StateMerger` changes it; the incarnation only rises."""
        self.name: Final = local.node
        self.address: Final = Address.from_packed(local.addr, local.port)
        self.rng: Final = rng
        self.deadlines: Final = Deadlines()
        """Serf's too; SWIM's `handle_timer` runs them."""
        self.stream_ids: Final = count(1)
        self.seq_nos: Final = cast("Iterator[SeqNo]", map(U32_MAX.__and__, count(1)))
        """Of pings; from 1 on, and from 0 again after the largest."""
        self.table: Final = MemberTable(local.node, rng=rng)
        self.tombstones: Final = Tombstones(size_max=swim.members_max)
        self.history: Final = History()
        self.heeds_refusals = swim.crash_evidence
        """Whether refused connections shorten a suspicion."""
        self.hearing: Final = LastContact(swim.probe_interval_s, now=now)
        # Plain SWIM takes itself for healthy, whatever happens.
        self.awareness: Final = Awareness(swim.awareness_max if swim.lifeguard else 1)
        self.backlog: Final = Backlog()
        """Counts the rumors of all queues, Serf's too."""
        self.rumors: Final = BroadcastQueue(size_max=swim.broadcast_queue_max, backlog=self.backlog)
        """SWIM's own: claims."""


# Members that are gone and no longer counted, and at which incarnation they went.
#
# The member table forgets the gone within a minute, because they weigh on every formula. Their
# incarnations have to be remembered for longer: whoever missed a death hands the dead on as alive,
# and nothing else contradicts that. In memberlist removed members come back that way for hours.


class Tombstones:
    """What was known of members when the table forgot them. Full, it forgets the oldest.

    Invariant: every entry is dead or left, and in no table.
    """

    def __init__(self, *, size_max: int) -> None:
        assert size_max >= 1
        self._size_max = size_max
        self._entries: OrderedDict[MemberName, MemberEntry] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, name: MemberName) -> MemberEntry | None:
        return self._entries.get(name)

    def add(self, entry: MemberEntry) -> None:
        """Remember an entry that the table has forgotten."""
        assert entry.is_gone
        self._entries[entry.name] = entry
        if len(self._entries) > self._size_max:
            self._entries.popitem(last=False)

    def remove(self, name: MemberName) -> None:
        """Forget it here: the table has it again."""
        self._entries.pop(name, None)

    def forget_before(self, at: float) -> None:
        """Forget members that were gone before `at`."""
        while self._entries:
            name, entry = next(iter(self._entries.items()))
            if entry.changed_at >= at:
                return
            del self._entries[name]


# Whether we hear anybody at all. Who hears nobody cannot hear a refutation either.
#
# Lifeguard lets a member that misses answers doubt itself while it probes. This goes on from there,
# for suspicions: what a member that was cut off makes of them is decided in `suspicion_tracker.py`.

SILENCE_INTERVALS: Final = 3
"""Probe intervals without any message that are remarkable: in the smallest pool, one member pings
us and one of our pings is answered in about two."""


class LastContact:
    """Remembers when a message last came. `now` is monotonic seconds."""

    __slots__ = ("_heard_at", "_silence_s_min")

    def __init__(self, probe_interval_s: float, *, now: float) -> None:
        self._heard_at = now
        self._silence_s_min = SILENCE_INTERVALS * probe_interval_s

    def is_deaf(self, now: float) -> bool:
        """Whether nothing has come for longer than is ordinary."""
        return now - self._heard_at > self._silence_s_min

    def hear(self, now: float) -> float:
        """Note that a message came; how long the silence before it was, 0 if it was ordinary."""
        silence_s = now - self._heard_at
        self._heard_at = now
        return silence_s if silence_s > self._silence_s_min else 0.0
