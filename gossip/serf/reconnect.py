"""Dialling lost peers again now and then, so that a pool that was split grows together (10.7).

Who is missed since when, and whose turn it is, is kept in `failed_peers.py`.
"""

from collections.abc import Callable, Sequence

from gossip.serf.events import Effect, PeerFound
from gossip.serf.failed_peers import SWEEP_AFTER_S, FailedPeer
from gossip.serf.members import Members
from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.effects import PushPullFinished
from gossip.swim.push_pull import ANOTHER_POOL, Expects
from gossip.types import Address, MemberState, Peer
from gossip.wire.messages import PushPullNode

Dial = Callable[[Address, Expects, float], int | None]
"""Exchanges state with whoever listens there, if it is whom we expect, from this instant on; gives
the stream's id. None: we are leaving, and nobody is dialled."""


class Reconnector:
    """Looks for lost peers from `start` on, and tells of those that it has found."""

    def __init__(
        self, shared: SwimContext, members: Members, *, dial: Dial, emit: Callable[[Effect], None]
    ) -> None:
        self._interval_s = shared.config.serf.reconnect_interval_s
        self._rng, self._deadlines = shared.rng, shared.deadlines
        self._members, self._dial, self._emit = members, dial, emit
        self._next = Deadline()
        self._dialled: dict[int, FailedPeer] = {}
        """Whose answer is awaited, by stream."""

    def start(self, *, now: float) -> None:
        """Begin; peers of an earlier run are dialled as soon as we can be answered."""
        pause_s = 0.0 if self._members.lost else self._interval_s
        self._deadlines.arm(self._next, now + pause_s, self._dial_next)

    def handle_return(self, *, now: float) -> None:
        """A lost peer is back by itself: those that were lost with it may be, too."""
        at = now + SWEEP_AFTER_S
        if self._next.is_armed and self._next.at > at:
            self._deadlines.arm(self._next, at, self._dial_next)

    def handle_finished(self, finished: PushPullFinished, *, now: float) -> None:
        """An exchange has ended, perhaps one of ours."""
        peer = self._dialled.pop(finished.stream_id, None)
        if peer is not None and finished.error is None:
            self._emit(PeerFound(Peer(peer.name, peer.address), now - peer.lost_at))
        elif peer is not None and finished.error == ANOTHER_POOL:
            self._members.lost.forget(peer.name)

    def _dial_next(self, now: float) -> None:
        peer, pause_s = self._members.lost.plan(
            present=self._members.present_count,
            interval_s=self._interval_s,
            rng=self._rng,
            now=now,
        )
        if peer is not None:
            stream_id = self._dial(peer.address, self._are_ours, now)
            if stream_id is not None:
                self._dialled[stream_id] = peer
        self._deadlines.arm(self._next, now + pause_s, self._dial_next)

    def _are_ours(self, nodes: Sequence[PushPullNode]) -> bool:
        """Whether any of those present is one we know or miss, and where we know it.

        Addresses are given to others in time: the pool that answers may be somebody else's.
        """
        for node in nodes:
            record, lost = self._members.get(node.name), self._members.lost.get(node.name)
            known = {record and record.member.address, lost and lost.address}
            is_present = MemberState(node.state) in (MemberState.ALIVE, MemberState.SUSPECT)
            if is_present and Address.from_packed(node.addr, node.port) in known:
                return True
        return False
