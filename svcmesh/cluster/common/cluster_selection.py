"""Selects the Raft cluster to send requests to when gossip reports more than one.

A datacenter can have two by mistake, temporarily after a loss of quorum, or after servers were
bootstrapped again. An agent stays with one cluster, then moves to the cluster that replaces it.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping

from svcmesh.cluster.common.tags import STATE_WITHOUT_GROUP, StoreTag


class SelectedCluster:
    """One agent's choice of Raft cluster in one datacenter, kept while that cluster exists."""

    def __init__(self, saved: str, save: Callable[[str], object]) -> None:
        """Start without a selection.

        Args:
            saved: The cluster ID that was selected before the agent restarted. The first selection
                prefers that cluster if it has a live server.
            save: Called with the cluster ID whenever it differs from the saved one.
        """
        self.saved, self._save = saved, save
        self._group = ""
        """The selected cluster ID; empty until one is selected."""
        self._servers: frozenset[str] = frozenset()
        """The node IDs of the cluster's servers when it was last selected."""
        self._alive_count_max = 0
        """The most live servers that the cluster has had since another was recovered from it."""

    def choose(self, servers: Mapping[str, StoreTag], alive: Collection[str]) -> Collection[str]:
        """Select a Raft cluster, and return the node IDs of its live servers.

        If no live server belongs to a cluster and none was ever selected, return all live servers.
        The result is empty while the selected cluster is down.

        Args:
            servers: The gossip tag that names each server's Raft cluster, by node ID.
            alive: The node IDs of the live servers.
        """
        groups: defaultdict[str, set[str]] = defaultdict(set)
        for node_id in alive:
            groups[servers[node_id].group].add(node_id)
        joining = groups.pop("", set())
        if not groups:
            # No live server belongs to a cluster yet.
            return joining if not self._group else ()
        if not self._group and self.saved in groups:
            self._group = self.saved
        wanted = self._next(servers, groups)
        if wanted is None:
            return ()
        if wanted not in (self.saved, STATE_WITHOUT_GROUP):
            self.saved = wanted
            self._save(wanted)
        has_successor = any(wanted in tag.former for tag in servers.values())
        former_max = self._alive_count_max if wanted == self._group else 0
        self._alive_count_max = max(former_max, len(groups[wanted])) if has_successor else 0
        self._group = wanted
        self._servers = frozenset(id_ for id_, tag in servers.items() if tag.group == wanted)
        return groups[wanted]

    def _next(
        self, servers: Mapping[str, StoreTag], groups: Mapping[str, Collection[str]]
    ) -> str | None:
        """Return the ID of the Raft cluster to use, or None to wait for the selected one.

        `groups` holds the node IDs of the live servers, by cluster ID.
        """
        own = self._group
        if groups.keys() == {own}:
            return own
        successors = {
            name: ids for name, ids in groups.items() if any(own in servers[i].former for i in ids)
        }
        # A recovered server does not replace its old cluster while more servers of that are alive.
        # The highest count applies, so that restarting one of them does not move the agent.
        needed = max(len(groups[own]), self._alive_count_max) if own in groups else 0
        if own and any(len(ids) >= needed for ids in successors.values()):
            return _largest(successors)
        # The selected cluster's servers have received a cluster ID, or were bootstrapped again.
        renamed = {name: ids for name, ids in groups.items() if self._servers.intersection(ids)}
        if own == STATE_WITHOUT_GROUP and len(renamed) > 1:
            del renamed[own]
        if own in groups and own != STATE_WITHOUT_GROUP:
            return own
        if renamed:
            return _largest(renamed)
        is_known = any(tag.group == own for tag in servers.values())
        return None if own and is_known else _largest(groups)


def _largest(groups: Mapping[str, Collection[str]]) -> str:
    return min(groups, key=lambda name: (-len(groups[name]), name))
