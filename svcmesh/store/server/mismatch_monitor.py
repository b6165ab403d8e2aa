"""Servers that are in one data center and not in one group: noticed by what gossip says of them.

Either because there is none yet, or because there are two.

Every server looks, so that both sides say it. It is told in sentences, which say what to do.
"""

import logging
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.lib.loop.bounded_dict import RepeatSuppressor
from svcmesh.raft.cluster_meta import ClusterMeta
from svcmesh.store.server.cluster_mismatch import ClusterMismatch, kinship, state_told

logger = logging.getLogger("raft")

LASTS_S: Final = 2.0
"""What is gone sooner was news on its way."""
REPEAT_S: Final = 600.0

START_OVER: Final = (
    "stop it, move the folder raft in its data directory away, and start it again: it fetches "
    "everything from the others. Keep the folder until all is well"
)
SEE_THERE: Final = (
    "{names}: not of the group of servers that this agent asks. svcmesh doctor there says why, and "
    "what to do"
)


ALL_FAILED: Final = (
    "all servers of the group that this agent asks have failed, and {names} are of another. If "
    "that one takes its place, run svcmesh force-leave for each server that is lost"
)

NO_FOUNDERS: Final = (
    "there is no store yet, and none of the servers has bootstrap_expect: set it to their number "
    "on all of them, and restart them"
)
FOUNDERS_MISSING: Final = (
    "there is no store yet: it takes {expects} servers with bootstrap_expect = {expects}, and "
    "there {found}. Start the others; the log of one that runs says why it is not here"
)
FOUNDERS_DISAGREE: Final = (
    "there is no store yet, as servers differ in bootstrap_expect: {found}. Set it to their number "
    "on all of them, and restart them"
)


BOTH_LIVE: Final = (
    "{names}: a server has gone on alone though its group was not lost, or that has come back. Now "
    "there are two stores, both with a leader, and what was written since is in one of them only. "
    "Choose the one that is to go on. Save a snapshot of the other, and on each server of that: "
    "stop it, move the folder raft in its data directory away, and start it again"
)
APART: Final = {
    ClusterMismatch.OLDER_RELEASE: (
        "{names}: this release cannot read what the group's log has by now. Upgrade it, and it is "
        "taken in"
    ),
    ClusterMismatch.NAMELESS: (
        "{names}: what its store has is from before this group had a name, so it is kept out. If "
        f"it belongs here, {START_OVER}"
    ),
    ClusterMismatch.PREDECESSOR: (
        "{names}: this group has gone on without it, from what was left, so it is kept out. "
        f"To have it back, {START_OVER}"
    ),
    ClusterMismatch.STRANGER: (
        "{names}: a server of another group is in this data center. Each group keeps a store of "
        "its own, and takes no new servers while the other is there. If it was joined by mistake, "
        "run svcmesh leave on it, and take this cluster out of its retry_join. If it is to belong "
        f"to this group, give up what its store has: {START_OVER}"
    ),
    ClusterMismatch.WE_ARE_NAMELESS: (
        "this server is kept out of the group of {names}: what its store has is from before that "
        f"group had a name. If it belongs there, {START_OVER}"
    ),
    ClusterMismatch.SUCCESSOR: (
        "this server is kept out: the group has gone on without it, from what was left, with "
        f"{{names}}. To have it back, {START_OVER}"
    ),
}
"""What to do about servers that are apart from our group; {names} are theirs."""


class MismatchMonitor:
    """What one server notices, and when it says so in the log."""

    def __init__(self) -> None:
        self.problems: list[str] = []
        """What is wrong now, in sentences."""
        self._since: dict[tuple[str, str], float] = {}
        """What is wrong, and with which server."""
        self._said = RepeatSuppressor(REPEAT_S)

    def say(self, problem: str, *, now: float) -> None:
        """Log a problem, unless that was done not long ago."""
        if self._said.is_due(problem, now=now):
            logger.error("%s", problem)

    def look(
        self,
        own_id: str,
        own: ClusterMeta | None,
        servers: Iterable[KnownServer],
        *,
        led: Collection[str] = (),
        now: float,
    ) -> None:
        """Take what gossip says now of all server agents.

        `own` is our group's charter, None while we have nothing; `led` are those that have a
        leader.
        """
        found = [] if own is None else [*_found(own_id, own, servers, led)]
        self._since = {one: self._since.get(one, now) for one in found}
        self.problems = _sentences(
            one for one, since in self._since.items() if now - since >= LASTS_S
        )
        for problem in self.problems:
            self.say(f"two groups of servers: {problem}", now=now)


def unfounded(servers: Iterable[KnownServer]) -> str | None:
    """Why there is no store in a data center yet; None: there is, was, or will be in a moment."""
    expecting: dict[int, list[str]] = {}
    for server in servers:
        if server.presence is ServerLiveness.LEFT:
            continue
        if server.store.group or not server.store.reads:  # those of 0.1.0 do not say
            return None
        if server.presence is ServerLiveness.ALIVE:
            expecting.setdefault(server.expects, []).append(server.name)
    has_servers = bool(expecting)
    expecting.pop(0, None)
    if any(len(names) >= expects for expects, names in expecting.items()):
        return None
    match sorted(expecting.items()):
        case []:
            return NO_FOUNDERS if has_servers else None
        case [(expects, names)]:
            found = f"{'is' if len(names) == 1 else 'are'} {', '.join(sorted(names))}"
            return FOUNDERS_MISSING.format(expects=expects, found=found)
        case differing:
            said = (f"{expects} on {', '.join(sorted(names))}" for expects, names in differing)
            return FOUNDERS_DISAGREE.format(found="; ".join(said))


def problems_of(followed: Sequence[KnownServer], servers: Sequence[KnownServer]) -> list[str]:
    """The same for an agent that is no server, and asks those that it follows."""
    if (waits_for := unfounded(servers)) is not None:
        return [waits_for]
    if not followed:
        alive = [
            server.name
            for server in servers
            if server.presence is ServerLiveness.ALIVE and server.store.group
        ]
        return [ALL_FAILED.format(names=", ".join(sorted(alive)))] if alive else []
    followed_group = state_told(followed[0].store)
    if followed_group is None:
        return []
    # While they are upgraded, not all of them say a name yet.
    own = replace(followed_group, level=0)
    others = [name for _, name in _found(followed[0].id, own, servers, ())]
    return [SEE_THERE.format(names=", ".join(sorted(others)))] if others else []


def _found(
    own_id: str, own: ClusterMeta, servers: Iterable[KnownServer], led: Collection[str]
) -> Iterator[tuple[str, str]]:
    """What is wrong with which server."""
    for server in servers:
        if server.id == own_id or server.presence is not ServerLiveness.ALIVE:
            continue
        kin = kinship(own, state_told(server.store), server.store.reads)
        # Whose group has a leader has not been left behind.
        lives_on = (kin is ClusterMismatch.SUCCESSOR and own_id in led) or (
            kin is ClusterMismatch.PREDECESSOR and server.id in led
        )
        if kin is not None:
            yield BOTH_LIVE if lives_on else APART[kin], server.name


def _sentences(found: Iterable[tuple[str, str]]) -> list[str]:
    names: dict[str, list[str]] = {}
    for text, name in sorted(found):
        names.setdefault(text, []).append(name)
    return [text.format(names=", ".join(of)) for text, of in names.items()]
