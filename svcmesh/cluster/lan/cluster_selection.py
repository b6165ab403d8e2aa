"""Which group of servers is asked, where gossip knows more than one.

Two may be in one data center by mistake, for a while after a majority was lost, or when servers
were founded anew. Whoever asks stays with one, and goes on with its successor.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping

from svcmesh.cluster.lan.tags import STATE_WITHOUT_GROUP, StoreTag


class SelectedCluster:
    """The choice of one agent for one data center. It lasts as long as the group is there."""

    def __init__(self) -> None:
        self._group = ""
        """Empty: none yet."""
        self._servers: frozenset[str] = frozenset()
        """The node ids of its servers, as they were when it was last chosen."""

    def choose(self, servers: Mapping[str, StoreTag], alive: Collection[str]) -> Collection[str]:
        """Whom to ask, by node id.

        Args:
            servers: What every server agent says of itself.
            alive: Those that may answer.
        """
        groups: defaultdict[str, set[str]] = defaultdict(set)
        for node_id in alive:
            groups[_group_of(servers[node_id])].add(node_id)
        joining = groups.pop("", set())
        if not groups:
            # They take nobody's side yet.
            return joining if not self._group else ()
        wanted = self._next(servers, groups)
        if wanted is None:
            return ()
        self._group = wanted
        self._servers = frozenset(id_ for id_, tag in servers.items() if _group_of(tag) == wanted)
        return groups[wanted]

    def _next(
        self, servers: Mapping[str, StoreTag], groups: Mapping[str, Collection[str]]
    ) -> str | None:
        """The group to ask from now on; None: ours is silent, and another is no substitute."""
        own = self._group
        successors = {
            name: ids for name, ids in groups.items() if any(own in servers[i].former for i in ids)
        }
        left = len(groups.get(own, ()))
        # A server that went on alone beside most of its group, which lives, succeeds nobody.
        if own and any(len(ids) >= left for ids in successors.values()):
            return _largest(successors)
        # Its servers have got a name, or were founded anew.
        renamed = {name: ids for name, ids in groups.items() if self._servers.intersection(ids)}
        if own == STATE_WITHOUT_GROUP and len(renamed) > 1:
            del renamed[own]
        if own in groups and own != STATE_WITHOUT_GROUP:
            return own
        if renamed:
            return _largest(renamed)
        is_known = any(_group_of(tag) == own for tag in servers.values())
        return None if own and is_known else _largest(groups)


def _group_of(tag: StoreTag) -> str:
    # A release without the tag may have a store, and that has no name.
    return tag.group if tag.reads else STATE_WITHOUT_GROUP


def _largest(groups: Mapping[str, Collection[str]]) -> str:
    return min(groups, key=lambda name: (-len(groups[name]), name))
