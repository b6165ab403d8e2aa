"""Going on with what is left of a group, when an operator says that the rest is lost."""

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
    "If you know that they are lost for good, say so on this host: write {content} into the file "
    "raft/peers.json of its data directory, and restart this server."
)


class Recovery:
    """By a command, or by the file `raft/peers.json`.

    What other servers have written since is lost to whoever goes on without them, and clients may
    follow either: so nobody goes on while one of them shows signs of life.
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
        """`has_searched`: whether gossip has had the time to find the others."""
        self._consensus, self._pool, self._file = consensus, pool, file
        self._lookout, self._has_searched = lookout, has_searched
        self._said: str | None = None

    @property
    def is_asked_for(self) -> bool:
        """Whether there is a file, and it has not been used yet."""
        return self._file is not None

    async def go_on_alone(self, servers: Sequence[KnownServer]) -> GroupId:
        """Go on with what is here, as another group: its name. `servers` are all that gossip knows.

        Raises:
            StoreError: Nothing is lost, or nobody can tell, or there is nothing to go on with.
            StorageError: The disk refused. Nothing has changed.
        """
        consensus = self._consensus
        if not consensus.has_state:
            raise StoreError("this server has no store that could go on")
        if consensus.leader is not None:
            raise StoreError("the group has a leader: nothing has to be recovered")
        if gone_on := self._gone_on(servers):
            raise StoreError(f"the group has gone on already, with {', '.join(gone_on)}")
        found = await self._lookout.look()
        if found.fate is NoLeaderCause.UNCERTAIN:
            content = json.dumps([{"id": consensus.id}])
            raise StoreError(f"{found.why}. {found.advice} {BY_FILE.format(content=content)}")
        if found.fate is not NoLeaderCause.DOWN:
            raise StoreError(f"nothing has to be recovered: {found.text}")
        log = consensus.raft.log
        if (why_not := further((log.last_term, log.last_index), found.rest)) is not None:
            raise StoreError(why_not)
        if consensus.leader is not None:
            raise StoreError("the group has a leader again: nothing has to be recovered")
        group = draw_group()
        await consensus.succeed(group)
        return group

    def _gone_on(self, servers: Sequence[KnownServer]) -> list[str]:
        """Who is of a group that has taken the place of ours."""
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
        """Do what the file asks for, when all that it lists have said how far they are.

        Raises:
            StorageError: The disk refused.
        """
        consensus, file = self._consensus, self._file
        assert file is not None
        listed = {ServerId(server.id): server for server in servers if file.lists(server)}
        names_all = file.lists_all(consensus.raft.members, {one.id: one for one in servers})
        if names_all or not consensus.has_state:
            self._say("raft/peers.json changes nothing here, and is removed")
            self._end_file(file)
            return
        if listed.pop(consensus.id, None) is None:
            self._say("raft/peers.json does not list this server, which therefore waits")
            return
        if consensus.leader is not None:
            self._say("raft/peers.json waits, as the group has a leader: remove the file")
            return
        found = await self._lookout.look()
        given_up = [one.server.name for one in found.rest if one.server.id not in listed]
        if given_up:
            self._say(
                f"raft/peers.json waits, as it does not list {', '.join(sorted(given_up))}, and "
                f"that is alive: list it too, or remove the file. {found.text}"
            )
            return
        if found.fate is not NoLeaderCause.DOWN and not self._has_searched():
            self._say("raft/peers.json waits until the other servers were looked for")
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
                self._say("raft/peers.json counts when all servers that it lists run with it")

    def _say(self, what: str) -> None:
        if what != self._said:
            self._said = what
            logger.warning("%s", what)

    def _end_file(self, file: PeersFile) -> None:
        file.done()
        self._file = None


def draw_group() -> GroupId:
    """A name that no other group has."""
    return GroupId(token_hex(GROUP_ID_BYTES))
