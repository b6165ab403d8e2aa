"""What a server has of the consistent store: the state, its log, and the care for the group."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct

from svcmesh.acl.authorizer import AccessLevel
from svcmesh.catalog.view.topics import node_checks_topic, node_topic
from svcmesh.catalog.view.view import CatalogView
from svcmesh.cluster.lan.servers import Servers
from svcmesh.cluster.lan.tags import StoreTag
from svcmesh.errors import DecodeError
from svcmesh.lib.loop.tasks import BackgroundTasks
from svcmesh.net.rpc import Body, RpcError, RpcPool
from svcmesh.raft.cluster_meta import ClusterHeader
from svcmesh.raft.codec import unpack_message_untrusted
from svcmesh.raft.effects import RoleChanged
from svcmesh.raft.types import ServerId, Term
from svcmesh.store.log.disk import MemoryDisk, RaftDisk
from svcmesh.store.server.autopilot import InitialAutopilot
from svcmesh.store.server.cluster import RaftCluster
from svcmesh.store.server.commands import Commands
from svcmesh.store.server.consensus import Consensus
from svcmesh.store.server.duplicate_ids import DuplicateIdDetector
from svcmesh.store.server.membership_rules import AutopilotSettings
from svcmesh.store.server.metrics import Sample
from svcmesh.store.server.recovery import Recovery
from svcmesh.store.server.session_expiry import SessionHealthChecker, SessionInvalidator
from svcmesh.store.server.token_manager import TokenManager
from svcmesh.store.server.transport import SNAPSHOT, PeerTransport
from svcmesh.store.state import AclComponent, StoreState
from svcmesh.store.state.cutover_component import CutoverComponent, CutoverPhase

LAST_ANSWERS_S: Final = 0.25
"""What a leader that has a successor gets to answer what it was asked."""


class ServerSettings(Struct, frozen=True):
    """How a server takes part in the store."""

    expects: int
    """How many servers found the group; 0: we wait to be taken in."""
    data_dir: Path | None
    """Where the log is; None: in memory."""
    autopilot: AutopilotSettings
    """What a new group begins with."""
    default_access: AccessLevel = AccessLevel.DENY
    """What tokens may do where no rule says anything."""
    management_secret: str = ""
    """Of a token that may do everything, which we make as the leader; empty: we make none."""
    has_searched: Callable[[], bool] = lambda: True
    """Whether whoever we were told to join has answered, or was given up."""
    announce: Callable[[StoreTag], None] = lambda _: None
    """Lets gossip say of which group we are."""
    silent_s: Callable[[str], float] = lambda _: 0.0
    """How long ago somebody first missed the agent of a node that has failed, by name."""
    sample: Sample = lambda _name, _ms: None
    """Told how long things take."""


class StoreServer:
    """One of the servers that carry the store, from `start` to `close`."""

    def __init__(
        self,
        own_id: ServerId,
        view: CatalogView,
        servers: Servers,
        calls: RpcPool,
        settings: ServerSettings,
    ) -> None:
        """Load what is on disk; blocking. `view` decides about sessions.

        Raises:
            StorageError: The log or snapshot is damaged, or the disk refuses.
        """
        self._id, self._servers, self._calls = own_id, servers, calls
        self._last_leader: ServerId | None = None
        """The last that we took for the leader; there may be none now."""
        self._tasks = BackgroundTasks()
        self.state = StoreState()
        self.state.part(AclComponent).judge_as(view.datacenter, settings.default_access)
        self._cutover = self.state.part(CutoverComponent)
        folder = settings.data_dir
        self.consensus = Consensus(
            own_id,
            self.state,
            MemoryDisk() if folder is None else RaftDisk(folder / "raft"),
            PeerTransport(own_id, calls, servers.address_of),
            name_of=servers.name_of,
            on_role=self._note_role,
            sample=settings.sample,
        )
        self.commands = Commands(self.consensus, self.state, servers.known)
        self.keeper = SessionInvalidator(
            self.consensus,
            self.state,
            wellness=SessionHealthChecker(
                view.node,
                lambda name: view.topic_index((node_topic(name), node_checks_topic(name))),
                settings.silent_s,
            ),
            catalog_index=lambda: view.index,
            propose=self.commands.propose,
        )
        self.consensus.require(self.keeper)
        self.tokens = TokenManager(
            self.consensus,
            self.state,
            self.commands.propose,
            management_secret=settings.management_secret,
        )
        self.twins = DuplicateIdDetector(self.consensus, calls, self._tasks)
        self.group = RaftCluster(
            self.consensus,
            self.state,
            calls,
            servers.known,
            expects=settings.expects,
            has_searched=settings.has_searched,
            announce=settings.announce,
            hears_most=servers.hears_most,
            folder=None if folder is None else folder / "raft",
        )
        self.methods = GroupMethods(self.consensus, self.group.recovery)
        self._autopilot = InitialAutopilot(
            self.consensus, self.state, self.commands.propose, settings.autopilot
        )

    @property
    def is_loaded(self) -> bool:
        """Whether the state may be read without asking the leader, as for a stale read.

        During a cutover from Consul, other agents may already use data that has not arrived here.
        """
        return self.consensus.has_caught_up and self._cutover.phase is not CutoverPhase.MOVING

    def start(self) -> None:
        """Look after the group and its sessions."""
        self._tasks.spawn(self.group.run())
        self._tasks.spawn(self._autopilot.run())
        self._tasks.spawn(self.keeper.run())
        self._tasks.spawn(self.tokens.run())

    async def close(self) -> None:
        """Take no part any more."""
        await self._tasks.end()
        await self.consensus.close()

    def _note_role(self, change: RoleChanged) -> None:
        former, leader = self._last_leader, change.leader
        if leader is None or leader == former:
            return
        self._last_leader = leader
        if former is not None and former != self._id:
            asyncio.get_running_loop().call_later(LAST_ANSWERS_S, self._drop_former, former)

    def _drop_former(self, former: ServerId) -> None:
        """End the connection to a leader that has a successor.

        It may be stopped or cut off, and would answer what we passed on to it much later or never.
        """
        address = self._servers.address_of(former)
        if address is not None and former != self._last_leader:
            self._calls.drop(address)


# What a group's servers call of each other: Raft's messages, by node id, and how they stand.

logger = logging.getLogger("raft")


class GroupMethods:
    """Those of one server."""

    def __init__(self, consensus: Consensus, recovery: Recovery) -> None:
        self._consensus, self._recovery = consensus, recovery

    def handle_raft(self, body: Body) -> None:
        """`raft`: [sender, packed message], and of a group with a name the packed heading."""
        match body:
            case [str() as sender, packed, *more] if len(more) <= 1:
                try:
                    message, heading = unpack_message_untrusted(packed), _heading_untrusted(more)
                except DecodeError as error:
                    logger.warning("a message from %.60r was dropped: %s", sender, error)
                else:
                    self._consensus.handle_message(ServerId(sender), message, heading)
            case _:
                logger.warning("a message of no form was dropped")

    async def handle_snapshot(self, body: Body, _: float) -> object:
        """`raft.snapshot`: [sender, term, offset, part, whether it is the last], and a heading."""
        match body:
            case [
                str() as sender, int() as term, int() as offset, bytes() as part, bool() as last,
                *more,
            ] if len(more) <= 1:  # fmt: skip
                try:
                    heading = _heading_untrusted(more)
                except DecodeError as error:
                    raise RpcError("refused", f"{SNAPSHOT}: {error}") from error
                return await self._consensus.handle_snapshot_part(
                    ServerId(sender), Term(term), offset, part, is_last=last, heading=heading
                )
            case _:
                raise RpcError("refused", f"{SNAPSHOT}: expected [sender, term, offset, part, ...]")

    async def handle_status(self, _: Body, __: float) -> object:
        """`raft.status`: where this server stands."""
        consensus = self._consensus
        return {
            "id": consensus.id,
            "has_state": consensus.has_state,
            "term": consensus.raft.term,
            "leader": consensus.leader,
            "last_index": consensus.raft.log.last_index,
            "last_term": consensus.raft.log.last_term,
            "applied": consensus.applied,
            "charter": consensus.raft.charter.encode(),
            "has_peers_file": self._recovery.is_asked_for,
        }


def _heading_untrusted(more: Sequence[object]) -> ClusterHeader | None:
    return ClusterHeader.unpack_untrusted(more[0]) if more else None
