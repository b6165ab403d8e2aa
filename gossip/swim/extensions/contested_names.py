"""Tracks the names that two hosts use at once (8.4 step 5).

The *holder* of a name is the host that the pool lists under it, and the other is a *claimant*. A
leave has a name but no address, so in memberlist a claimant's leave can remove the holder. Here a
claimant sends no leave, and a member that has seen its claim ignores one. A host that joins
through a claimant can make it believe that it is the holder. `accusation_check.py` then delays its
leave, so that the real holder can refute it.
"""

from typing import Final

from gossip.swim.context import SwimContext
from gossip.swim.delegate import Delegate
from gossip.swim.table import GONE, MemberEntry
from gossip.types import Address, MemberName
from gossip.wire.messages import Alive, Dead, PushPullNode

CLAIM_S: Final = 60.0
"""How long a claim is retained. The claimant gets the name if it becomes free within this time."""


class OwnName:
    """Decides from the latest evidence whether the local member is only a claimant of its name."""

    def __init__(self, context: SwimContext, delegate: Delegate) -> None:
        self._context, self._delegate = context, delegate
        self.is_held_elsewhere = False
        self._is_confirmed = False
        """Whether any peer has ever listed the name at the local address."""

    def confirm(self) -> None:
        """Record that a peer lists the name at the local address, as each of its pings shows."""
        self.is_held_elsewhere, self._is_confirmed = False, True

    def handle_listing(self, node: PushPullNode, source: Address | None) -> None:
        """Handle the entry for the local name in the member list of the peer at `source`."""
        local, delegate = self._context.local, self._delegate
        is_third = self._is_third_member(source)
        if (node.addr, node.port or local.port) == (local.addr, local.port):
            # Join addresses often include the local one, so the list may be this member's own.
            if is_third:
                self.confirm()
            return
        is_restart = delegate.restart_grace_s(node.meta) > 0
        if node.state in GONE or (is_restart and delegate.is_same_host(node.meta, local.meta)):
            return
        # A claimant lists itself too, so only a third member can overrule a confirmation.
        if is_third or not self._is_confirmed:
            self.is_held_elsewhere = True

    def _is_third_member(self, source: Address | None) -> bool:
        """Return True if `source` is the address of a known member with a different name."""
        context = self._context
        return (
            source is not None and source != context.address and context.table.has_address(source)
        )


class Claims:
    """The latest alive message from a conflicting address, for each name of another member."""

    def __init__(self) -> None:
        self._latest: dict[MemberName, tuple[Alive, float]] = {}

    def add(self, alive: Alive, *, now: float) -> None:
        self._latest[alive.node] = (alive, now)

    def discard(self, name: MemberName) -> None:
        self._latest.pop(name, None)

    def recent(self, name: MemberName, *, now: float) -> Alive | None:
        """Return the claim to `name`, unless it is older than `CLAIM_S`."""
        alive, at = self._latest.get(name, (None, now))
        if now - at < CLAIM_S:
            return alive
        self.discard(name)
        return None

    def is_about_claimant(self, dead: Dead, holder: MemberEntry, *, now: float) -> bool:
        """Return True if `dead` has the incarnation of a claimant, and not that of `holder`."""
        claim = self.recent(dead.node, now=now)
        return claim is not None and holder.incarnation != dead.incarnation == claim.incarnation
