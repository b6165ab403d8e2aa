"""Keeps a rebooted node failed until the records of its present boot have arrived. No I/O.

Gossip reports a member as alive before its records arrive, and the earlier ones have checks that
passed before the reboot. The member therefore advertises its *boot epoch*, the first run number
since the reboot. Only the view is affected: the member is a peer, which its records come from.
"""

from collections.abc import Callable

from msgspec.structs import replace

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.changes import NodeHealthChanged, NodeUnbound
from svcmesh.catalog.replica.identity import BindingChange, Bindings
from svcmesh.catalog.replica.log import Log


class Reboots:
    """Corrects the node health that `bindings` reports. `log` returns a node's current records."""

    def __init__(self, bindings: Bindings, log: Callable[[NodeId], Log | None]) -> None:
        self._bindings, self._log = bindings, log
        self._boot_epochs: dict[NodeId, int] = {}
        self._held: set[NodeId] = set()
        """The nodes that are shown as failed although their members are alive."""

    def note_member(self, node_id: NodeId, boot_epoch: int) -> None:
        """Record a live member's boot epoch. Call this before `correct`, and then `update`."""
        if boot_epoch:
            self._boot_epochs[node_id] = boot_epoch
        else:
            self._boot_epochs.pop(node_id, None)

    def correct(self, change: BindingChange) -> list[BindingChange]:
        """Return what the view gets instead of `change`."""
        node_id, was_held = change.node_id, change.node_id in self._held
        self._held.discard(node_id)
        if isinstance(change, NodeUnbound):
            self._boot_epochs.pop(node_id, None)
            return [change]
        if change.is_alive and self._is_outdated(node_id):
            self._held.add(node_id)
            change, was_held = replace(change, is_alive=False), True
        return [] if was_held and isinstance(change, NodeHealthChanged) else [change]

    def update(self, node_id: NodeId) -> list[NodeHealthChanged]:
        """Return the change of health, if any, after a node's records or boot epoch changed."""
        must_hold = self._is_outdated(node_id) and not self._bindings.has_failed(node_id)
        if must_hold == (node_id in self._held):
            return []
        self._held ^= {node_id}
        return [NodeHealthChanged(node_id, is_alive=not must_hold)]

    def _is_outdated(self, node_id: NodeId) -> bool:
        log = self._log(node_id) if node_id in self._boot_epochs else None
        return log is not None and log.origin.epoch < self._boot_epochs[node_id]
