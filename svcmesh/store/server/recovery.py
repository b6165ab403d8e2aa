"""Operator-initiated recovery of a Raft cluster that has permanently lost quorum."""

import asyncio
import json
import logging
from collections.abc import Callable, Sequence
from secrets import token_hex
from typing import Final

from svcmesh.cluster.lan.servers import KnownServer, ServerLiveness
from svcmesh.cluster.lan.tags import STATE_WITHOUT_GROUP
from svcmesh.net.rpc import RpcPool
from svcmesh.raft.cluster_meta import GroupId
from svcmesh.raft.types import ServerId
from svcmesh.store.results import StoreError
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.no_leader import NoLeaderCause, further
from svcmesh.store.server.peer_discovery import PeerDiscovery
from svcmesh.store.server.peers_file import PeersFile, Verdict, verdict
from svcmesh.store.server.status import ServerStatus, ask_standing

logger = logging.getLogger("raft")

GROUP_ID_BYTES: Final = 8


BY_FILE: Final = (
    "If you are sure that they are permanently lost, write {content} to raft/peers.json in this "
    "server's data directory, and restart this server."
)


class Recovery:
    """Outage recovery through `operator raft recover` or the `raft/peers.json` file.

    Recovery discards writes that only the other servers have, and could leave clients split between
    two clusters. It is therefore rejected while the original cluster may still be working.
    """

    def __init__(
        self,
        consensus: Consensus,
        pool: RpcPool,
        file: PeersFile | None,
        lookout: PeerDiscovery,
        *,
        has_searched: Callable[[], bool],
    ) -> None:
        """Create the recovery. `has_searched` returns True once the initial join is over."""
        self._consensus, self._pool, self._file = consensus, pool, file
        self._lookout, self._has_searched = lookout, has_searched
        self._said: str | None = None

    @property
    def is_asked_for(self) -> bool:
        """Whether a `peers.json` file was found at startup and has not been processed yet."""
        return self._file is not None

    async def go_on_alone(self, servers: Sequence[KnownServer]) -> GroupId:
        """Recover as a single-server cluster and return the new cluster ID.

        `servers` are all servers known through gossip.

        Raises:
            StoreError: Recovery is unnecessary or unsafe, or this server has no Raft state.
            StorageError: A disk write failed. The state is unchanged.
        """
        consensus = self._consensus
        if not consensus.has_state:
            raise StoreError("this server has no Raft data to recover from")
        if consensus.leader is not None:
            raise StoreError("the Raft cluster has a leader: recovery is not needed")
        if gone_on := self._gone_on(servers):
            raise StoreError(f"the Raft cluster was already recovered on {', '.join(gone_on)}")
        found = await self._lookout.look()
        if found.fate is NoLeaderCause.UNCERTAIN:
            content = json.dumps([{"id": consensus.id}])
            raise StoreError(f"{found.why}. {found.advice} {BY_FILE.format(content=content)}")
        if found.fate is not NoLeaderCause.DOWN:
            raise StoreError(f"recovery is not needed: {found.text}")
        log = consensus.raft.log
        if (why_not := further((log.last_term, log.last_index), found.rest)) is not None:
            raise StoreError(why_not)
        if consensus.leader is not None:
            raise StoreError("the Raft cluster has a leader again: recovery is not needed")
        group = draw_group()
        await consensus.succeed(group)
        return group

    def _gone_on(self, servers: Sequence[KnownServer]) -> list[str]:
        """Return the names of servers in a cluster that has replaced this one."""
        own, voters = self._consensus.raft.charter.group, self._consensus.raft.members.voters
        return sorted(
            one.name
            for one in servers
            if one.presence is not ServerLiveness.LEFT
            and one.id != self._consensus.id
            and (
                (own and own in one.store.former)
                or (one.id in voters and one.store.group not in ("", STATE_WITHOUT_GROUP, own))
            )
        )

    async def go_by_file(self, servers: Sequence[KnownServer]) -> None:
        """Recover according to `peers.json`, once all listed servers have reported their logs.

        Raises:
            StorageError: A disk operation failed.
        """
        consensus, file = self._consensus, self._file
        assert file is not None
        listed = {ServerId(server.id): server for server in servers if file.lists(server)}
        names_all = file.lists_all(consensus.raft.members, {one.id: one for one in servers})
        if names_all or not consensus.has_state:
            self._say("removing raft/peers.json: it has no effect on this server")
            self._end_file(file)
            return
        if listed.pop(consensus.id, None) is None:
            self._say("not applying raft/peers.json: it does not list this server")
            return
        if consensus.leader is not None:
            self._say("not applying raft/peers.json: the cluster has a leader. Remove the file")
            return
        found = await self._lookout.look()
        given_up = [one.server.name for one in found.rest if one.server.id not in listed]
        if given_up:
            self._say(
                f"not applying raft/peers.json: it omits live servers "
                f"({', '.join(sorted(given_up))}). List them too, or remove the file. {found.text}"
            )
            return
        if found.fate is not NoLeaderCause.DOWN and not self._has_searched():
            self._say("waiting for the initial gossip join before applying raft/peers.json")
            return
        answers = await asyncio.gather(
            *(ask_standing(self._pool, server.address) for server in listed.values())
        )
        others = {
            id_: answer if isinstance(answer, ServerStatus) else None
            for id_, answer in zip(listed, answers, strict=True)
        }
        log, charter = consensus.raft.log, consensus.raft.charter
        match verdict(consensus.id, (log.last_term, log.last_index), charter, others):
            case Verdict.GO_ON if len(listed) + 1 == file.count:
                await consensus.succeed(draw_group())
                self._end_file(file)
            case Verdict.START_OVER:
                await consensus.start_over()
                self._end_file(file)
            case _:
                self._say(
                    "waiting for all servers listed in raft/peers.json to start with that file"
                )

    def _say(self, what: str) -> None:
        if what != self._said:
            self._said = what
            logger.warning("%s", what)

    def _end_file(self, file: PeersFile) -> None:
        file.done()
        self._file = None


def draw_group() -> GroupId:
    """Return a random cluster ID."""
    return GroupId(token_hex(GROUP_ID_BYTES))
