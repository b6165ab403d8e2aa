"""The binding between node names and node IDs. The first member to claim them keeps both.

Bindings are derived from the local member table alone. A member whose name or ID is held by another
stays unbound, with its rows hidden, until the holder is removed. Names are case-insensitive.

A node ID is stored on one disk. A member that presents the ID of a dead or restarting member is
therefore the same host under a new name, and gets the ID immediately. If the first member turns out
to be alive, for example after a partition heals, it gets the ID back.
"""

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.changes import NodeBound, NodeHealthChanged, NodeUnbound
from svcmesh.catalog.replica.messages import Contested

BindingChange = NodeBound | NodeHealthChanged | NodeUnbound


class _Claim(Struct):
    name: str
    node_id: NodeId
    is_peer: bool
    is_alive: bool
    is_away: bool = False
    """Whether the member is restarting."""


class Bindings:
    """The gossip member table, reduced to name-to-ID bindings and the list of catalog peers.

    Invariant: `_by_name` and `_by_id` contain exactly the bound claims.
    """

    def __init__(self, own_name: str) -> None:
        self._own_name = own_name
        self._claims: dict[str, _Claim] = {}
        """Every member with a node id, by its exact name, in the order of arrival."""
        self._by_name: dict[str, _Claim] = {}
        self._by_id: dict[NodeId, _Claim] = {}
        self._claims_of: dict[NodeId, list[_Claim]] = {}
        """All claims to an id, in the order of arrival; nearly always there is one."""
        self._peers: list[str] = []
        self._changed: dict[str, None] = {}
        """Changed members that are not in `_peers`; the next read of `peers` adds those eligible.
        """
        self._is_shared = False
        """Whether the tables are shared with another instance and must be copied on write."""

    def adopt(self, other: Bindings) -> None:
        """Share the member table of `other`, copy-on-write. Used by the simulator."""
        self._claims, self._claims_of = other._claims, other._claims_of
        self._by_name, self._by_id = other._by_name, other._by_id
        self._is_shared = other._is_shared = True
        # `other` comes first, as it does in its own table.
        self._peers = [other._own_name, *other.peers]
        self._peers.remove(self._own_name)
        self._changed = {}

    def is_bound(self, node_id: NodeId) -> bool:
        """Return whether the node ID is bound to a member, so that its records are replicated."""
        return node_id in self._by_id

    def has_failed(self, node_id: NodeId) -> bool:
        """Return whether the node ID is bound to a member that was declared dead."""
        holder = self._by_id.get(node_id)
        return holder is not None and not holder.is_alive

    def node_id(self, name: str) -> NodeId:
        """Return the node ID that a known member claims."""
        return self._claims[name].node_id

    def name_of(self, node_id: NodeId) -> str | None:
        """Return the member that the node ID is bound to, if any."""
        holder = self._by_id.get(node_id)
        return None if holder is None else holder.name

    def is_peer(self, name: str) -> bool:
        """Return whether `name` is another alive member that replicates the catalog."""
        claim = self._claims.get(name)
        return claim is not None and claim.is_alive and claim.is_peer and name != self._own_name

    @property
    def peers(self) -> Sequence[str]:
        """Names of the other alive members that replicate the catalog, latest change last."""
        if self._changed:
            self._peers += filter(self.is_peer, self._changed)
            self._changed.clear()
        return self._peers

    @property
    def bound_peers(self) -> Sequence[str]:
        """The peers that have not lost a name or ID conflict. Only their messages are accepted."""
        if len(self._by_id) == len(self._claims):
            return self.peers
        return [name for name in self.peers if not self.contest(name, self.node_id(name))]

    def contest(self, name: str, node_id: NodeId) -> Contested | None:
        """Return a conflict message if another member holds this name or ID, otherwise None."""
        holder = self._by_id.get(node_id)
        if holder is not None and holder.name == name:
            return None
        rival = self._by_name.get(name.lower())
        if rival is not None and rival.node_id != node_id:
            return Contested("name", rival.node_id)
        if holder is not None and holder.name.lower() != name.lower():
            return Contested("id", holder.name)
        return None

    def alive(
        self, name: str, node_id: NodeId, *, is_peer: bool, is_away: bool = False
    ) -> list[BindingChange]:
        """Handle a member that joined, recovered or changed tags.

        Return the resulting changes to name-to-ID bindings and node health. `is_peer` means that
        the member replicates the catalog, and `is_away` that it is restarting.
        """
        claim = self._claims.get(name)
        wanted = _Claim(name, node_id, is_peer, is_alive=True, is_away=is_away)
        if claim == wanted:
            return []
        claim = self._begin_change(name)
        changes: list[BindingChange] = []
        if claim is not None and claim.node_id != node_id:
            # The member rejoined with a different ID, so remove its old rows in the same step.
            changes += self.gone(name)
            claim = None
        if claim is None:
            return changes + self._add(wanted)
        claim.is_peer, claim.is_away = is_peer, is_away
        if not claim.is_alive:
            claim.is_alive = True
            if self._by_id.get(node_id) is claim:
                changes.append(NodeHealthChanged(node_id, is_alive=True))
        return changes + self._assign_id(node_id)

    def failed(self, name: str) -> list[BindingChange]:
        """Mark a member as dead and return the changes to node names, IDs and health.

        The member keeps its name and ID unless a running member claims the same ID.
        """
        claim = self._begin_change(name)
        if claim is None or not claim.is_alive:
            return []
        claim.is_alive = False
        if self._by_id.get(claim.node_id) is not claim:
            return []
        return [NodeHealthChanged(claim.node_id, is_alive=False), *self._assign_id(claim.node_id)]

    def add_failed(self, name: str, node_id: NodeId) -> list[BindingChange]:
        """Add a member that is already dead. It takes no name or ID from another member."""
        return self.gone(name) + self._add(_Claim(name, node_id, is_peer=False, is_alive=False))

    def gone(self, name: str) -> list[BindingChange]:
        """Remove a member that left or was reaped, and return the binding changes.

        Its name and ID pass to any member that is waiting for them.
        """
        claim = self._begin_change(name)
        if claim is None:
            return []
        del self._claims[name]
        claims = self._claims_of[claim.node_id]
        claims.remove(claim)
        if not claims:
            del self._claims_of[claim.node_id]
        if self._by_id.get(claim.node_id) is not claim:
            return []
        return self._release(claim) + self._assign_id(claim.node_id) + self._offer(name)

    def _add(self, claim: _Claim) -> list[BindingChange]:
        self._claims[claim.name] = claim
        self._claims_of.setdefault(claim.node_id, []).append(claim)
        return self._assign_id(claim.node_id)

    def _begin_change(self, name: str) -> _Claim | None:
        """Prepare to modify a member: copy shared tables, and return its claim, if any."""
        if name not in self._changed:
            self._changed[name] = None
            if self.is_peer(name):
                self._peers.remove(name)
        if self._is_shared:
            self._is_shared = False
            claims = self._claims = {name: replace(rival) for name, rival in self._claims.items()}
            self._by_name = {name: claims[rival.name] for name, rival in self._by_name.items()}
            self._by_id = {id_: claims[rival.name] for id_, rival in self._by_id.items()}
            self._claims_of = {
                id_: [claims[rival.name] for rival in rivals]
                for id_, rivals in self._claims_of.items()
            }
        return self._claims.get(name)

    def _assign_id(self, node_id: NodeId) -> list[BindingChange]:
        """Decide which of the members that claim `node_id` holds it, and return the changes.

        The first claimant that is alive, not restarting and whose name is free gets the ID. If
        there is none, the current holder keeps it. Without a holder, the first claimant whose name
        is free gets it.
        """
        holder = self._by_id.get(node_id)
        claims = self._claims_of.get(node_id, ())
        eligible = [
            rival for rival in claims if self._by_name.get(rival.name.lower()) in (None, holder)
        ]
        running = (rival for rival in eligible if rival.is_alive and not rival.is_away)
        successor = next(running, holder or next(iter(eligible), None))
        if successor is None or successor is holder:
            return []
        changes = [] if holder is None else self._release(holder)
        self._by_name[successor.name.lower()] = self._by_id[node_id] = successor
        changes.append(NodeBound(node_id, successor.name, successor.is_alive))
        return changes if holder is None else changes + self._offer(holder.name)

    def _release(self, holder: _Claim) -> list[BindingChange]:
        del self._by_id[holder.node_id]
        del self._by_name[holder.name.lower()]
        return [NodeUnbound(holder.node_id)]

    def _offer(self, name: str) -> list[BindingChange]:
        """Bind a member that is waiting for `name`, which has just been released."""
        changes: list[BindingChange] = []
        if len(self._by_id) == len(self._claims):
            return changes  # no member is waiting, which is the usual case
        for waiting in self._claims.values():
            if waiting.name.lower() == name.lower():
                changes += self._assign_id(waiting.node_id)
        return changes
