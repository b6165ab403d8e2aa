"""Keeps two pools apart when a host moves from one to the other with its name and address.

Differs from memberlist, where the old pool keeps probing and syncing with that host, which merges
the pools. `serf/reconnect.py` checks the peers that the local member redials. The rules here also
cover a host that moves before the old pool has declared it failed:

- A push/pull is refused if it is meant for a former host with the local name, or if the layer above
  rejects the peer's pool.
- The members of a refused pool get no response for a while, so that they declare this one failed.
- Rumors are not sent to addresses outside the member table (`swim/piggyback.py`).
- A host with a new identity cannot replace a member by refuting its failure
  (`swim/state_merge.py`).
"""

from collections.abc import Sequence
from typing import Final

from gossip.swim.context import SwimContext
from gossip.swim.deadlines import Deadline
from gossip.swim.delegate import Delegate
from gossip.swim.table import GONE
from gossip.types import Address
from gossip.wire.messages import PushPull, PushPullNode

ANOTHER_POOL: Final = "the address belongs to a different gossip pool"

IGNORE_S: Final = 120.0
"""How long a refused pool is ignored. It needs this time to declare the local member failed, and to
stop sending it rumors.
"""


class TemporaryRefusal(str):
    """A reason from the `admit_pool` hook that does not end the reconnects to a known host.

    The pool is ignored like any refused one. The hook may return this only for a reconnect, because
    other reasons are sent to the peer, and must be plain strings.
    """

    __slots__ = ()


class PoolBoundary:
    """Decides whether a peer's member list may be merged, and which addresses to ignore."""

    def __init__(self, context: SwimContext, delegate: Delegate) -> None:
        self._context, self._table, self._delegate = context, context.table, delegate
        self.refused: set[Address] = set()
        """The addresses in the member lists that were refused recently."""
        self._expiry = Deadline()

    def ignores(self, source: Address) -> bool:
        """Return True if `source` is in a refused pool, and is no live member of the local one."""
        return source in self.refused and all(entry.is_gone for entry in self._table.at(source))

    def check(self, remote: PushPull, *, is_reconnect: bool, now: float) -> str | None:
        """Return the reason to refuse a peer's member list, or None if it may be merged."""
        reason = self._refusal(remote, is_reconnect=is_reconnect)
        if reason is not None:
            if len(self.refused) > self._context.config.swim.members_max:
                self.refused.clear()
            self.refused.update(_addresses(remote.nodes))
            self._context.deadlines.arm(
                self._expiry, now + IGNORE_S, lambda _now: self.refused.clear()
            )
        elif self.refused:
            self.refused.difference_update(_addresses(remote.nodes))
        return reason

    def _refusal(self, remote: PushPull, *, is_reconnect: bool) -> str | None:
        if not remote.join:
            # A periodic push/pull needs admission only if it would add a member.
            if remote.nodes == self._table.nodes():
                return None
            live = [node for node in remote.nodes if node.state not in GONE]
            if self._is_for_former_host(remote.nodes) and not any(map(self._is_known_host, live)):
                return ANOTHER_POOL
            if all(map(self._is_live_member, live)):
                return None
        admit_pool = self._delegate.admit_pool
        return None if admit_pool is None else admit_pool(remote.nodes, is_reconnect)

    def _is_for_former_host(self, nodes: Sequence[PushPullNode]) -> bool:
        """Return True if `nodes` lists a different host under the local member's name."""
        local = self._context.local
        return any(
            node.name == local.node and self._delegate.is_other_host(node.meta, local.meta)
            for node in nodes
        )

    def _is_known_host(self, node: PushPullNode) -> bool:
        entry = self._table.get(node.name)
        return entry is not None and self._delegate.is_same_host(entry.meta, node.meta)

    def _is_live_member(self, node: PushPullNode) -> bool:
        entry = self._table.get(node.name)
        return (
            entry is not None
            and not entry.is_gone
            and (entry.addr, entry.port) == (node.addr, node.port)
        )


def _addresses(nodes: Sequence[PushPullNode]) -> list[Address]:
    return [
        Address.from_packed(node.addr, node.port) for node in nodes if len(node.addr) in (4, 16)
    ]
