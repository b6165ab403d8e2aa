"""The catalog on one agent: the shell around replica and view, with their clock, timer and disk.

Messages to other agents go out without keeping the event loop: a slice in each turn of it.
"""

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Final, get_args

from msgspec import Struct

from gossip.types import Address, MemberName
from svcmesh.catalog.external_file import ExternalFile
from svcmesh.catalog.readiness import Readiness
from svcmesh.catalog.records import Body, CheckRecord, HealthStatus, Kind, NodeId, NodeRecord
from svcmesh.catalog.replica.changes import (
    AnswerSource,
    CatalogDropped,
    CatalogEffect,
    ClockDrift,
    EpochRaised,
    ExternalNode,
    IdentityContested,
    IdentityRestored,
    NodeBound,
    NodeHealthChanged,
    NodeUnbound,
    ReadinessChanged,
    RecordChanged,
    SendCatalog,
    ViewChange,
)
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import RecordKey
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.catalog.replica.replica import Replica
from svcmesh.catalog.view.change_log import ChangeLog
from svcmesh.catalog.view.view import CatalogView
from svcmesh.errors import NameReservedError
from svcmesh.lib.loop.gc_tuning import HeldBack, paused
from svcmesh.lib.loop.timer import DeadlineTimer

logger = logging.getLogger("agent.catalog")

SLICE_S: Final = 0.004
"""After so long the loop gets its turn. A datagram takes 10 us, but each wakes its receiver: where
many agents share a host, those take the processor from us in between."""

MESSAGES_MAX: Final = 4096
"""Beyond so many, the oldest go out at once, however long it takes."""

VIEW_CHANGES: Final = get_args(ViewChange)
"""A tuple: `isinstance` is quicker with it than with a union, and sees every record."""

To = MemberName | Address


class Outbox:
    """First in, first out; `send(to, payload)` hands a message to the gossip library."""

    def __init__(self, send: Callable[[To, bytes], None]) -> None:
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[tuple[To, bytes]] = deque()
        self._is_due = False
        """Whether a later turn of the loop sends on."""

    def __len__(self) -> int:
        """How many messages wait for a later turn."""
        return len(self._waiting)

    def post(self, to: To, payload: bytes) -> None:
        """Add a message; `send_some` is to follow in the same turn."""
        self._waiting.append((to, payload))
        while len(self._waiting) > MESSAGES_MAX:
            self._send(*self._waiting.popleft())

    def send_some(self) -> None:
        """Send for the time of a slice, and what is left in the next turns."""
        if self._waiting and not self._is_due:
            self._send_slice()

    def close(self) -> None:
        """Send nothing more."""
        self._waiting.clear()

    def _send_slice(self) -> None:
        self._is_due = False
        ends_at = self._loop.time() + SLICE_S
        while self._waiting:
            self._send(*self._waiting.popleft())
            if self._waiting and self._loop.time() >= ends_at:
                self._is_due = True
                self._loop.call_soon(self._send_slice)
                return


class LocalNode(Struct, frozen=True):
    """This agent's node, and what its run of the catalog begins with."""

    name: str
    id: str
    datacenter: str
    epoch: int
    """Of this run: higher than that of any before."""
    index_start: int
    """The first index to give out."""
    expects_peers: bool
    """Whether there should be others, from whom the catalog is to be had."""
    known: Sequence[str] = ()
    """Names of the agents that the last run knew."""
    folder: Path | None = None
    """Where external records are kept, so that they outlive all agents; a server's."""


class Catalog:
    """What all agents know together, as this one knows it, from `start` to `close`.

    Feeds the replica with time, writes and messages, and its changes to the view.
    """

    def __init__(
        self,
        node: LocalNode,
        *,
        send: Callable[[To, bytes], None],
        raise_epoch: Callable[[int], None],
    ) -> None:
        """Begin with an empty catalog.

        Args:
            node: Ours.
            send: Hands a direct message to the gossip library, for a member's name or an address.
            raise_epoch: Told when a peer knows of a later run of ours than this one says it is.
        """
        self._loop = asyncio.get_running_loop()
        self._node, self._raise_epoch = node, raise_epoch
        self.view = CatalogView(
            local_node_id=NodeId(node.id), datacenter=node.datacenter, index_start=node.index_start
        )
        self.replica = Replica(
            ReplicaConfig(),
            name=node.name,
            node_id=NodeId(node.id),
            epoch=node.epoch,
            expects_peers=node.expects_peers,
            known=node.known,
            now=self._loop.time(),
            rng=Random(),
        )
        self.readiness = Readiness(is_ready=self.replica.is_ready)
        self.change_log = ChangeLog(started_utc=time.time())
        self.has_published = False
        """Whether we have said what runs on our node: after a restart that is no news."""
        self._file = None if node.folder is None else ExternalFile(node.folder, self.replica)
        self._outbox = Outbox(send)
        self.lost_identity: IdentityContested | None = None
        """Our name or id, when another agent holds it."""
        self._alarm = DeadlineTimer(self._on_timer)
        self._former = FormerNode(node.name, NodeId(node.id), self.view)

    def start(self) -> None:
        """Take in what earlier runs have saved, and begin to compare with others.

        Raises:
            StorageError: The disk refuses.
        """
        if self._file is not None:
            with paused():
                records, versions = self._file.load()
                effects = self.replica.restore_external(records, versions, now=self._loop.time())
                self._carry_out(effects)
            self._file.start()
        self._alarm.set(self.replica.next_deadline_at)

    async def close(self) -> None:
        """Say nothing more to other agents, and save what is left."""
        self._alarm.end()
        self._outbox.close()
        if self._file is not None:
            await self._file.close()

    @property
    def is_ready(self) -> bool:
        """Whether we know what the others know, or are alone; see `readiness`."""
        return self.readiness.is_ready

    def expect_nobody(self, *, any_more: bool = False) -> None:
        """All whom we were to join are ourselves: there is nobody to wait for.

        `any_more`: nor will those who were here be back.
        """
        self._carry_out(self.replica.expect_nobody(any_more=any_more, now=self._loop.time()))

    def check_identity(self) -> None:
        """Refuse to publish while our name is not ours.

        Raises:
            NameReservedError: Another node holds our name or id.
        """
        if self.lost_identity is not None:
            raise NameReservedError(self._node.name, self.lost_identity.holder)

    async def saved(self) -> None:
        """Return when what was written of external records would survive a crash.

        At once on an agent that does not keep them: its peers have them.

        Raises:
            StorageError: The disk refuses. They are in force all the same.
        """
        if self._file is not None:
            await self._file.saved()

    def forget_past(self) -> None:
        """Leave no earlier state of external records on the disk."""
        if self._file is not None:
            self._file.forget_past()

    # -- own writes -------------------------------------------------------------------------

    def put_own(self, body: Body) -> None:
        """Publish a record of our own node."""
        self._carry_out(self.replica.put_own(body, now=self._loop.time()), is_ours=True)

    def delete_own(self, kind: Kind, record_id: str) -> None:
        """Withdraw a record of our own node."""
        effects = self.replica.delete_own(kind, record_id, now=self._loop.time())
        self._carry_out(effects, is_ours=True)

    def put_external(self, node_name: str, body: Body) -> None:
        """Publish a record of a node without an agent."""
        self.put_all_external([(node_name, body)])

    def put_all_external(self, records: Iterable[tuple[str, Body]]) -> None:
        """Publish records of nodes without an agent, each with the node's name, in one step."""
        self._carry_out(
            self.replica.put_external(records, now=self._loop.time(), wall_ms=_wall_ms())
        )

    def delete_external(self, node_name: str, kind: Kind, record_id: str) -> None:
        """Withdraw a record of a node without an agent."""
        self._carry_out(
            self.replica.delete_external(
                node_name, kind, record_id, now=self._loop.time(), wall_ms=_wall_ms()
            )
        )

    def external_records(self) -> Iterator[tuple[RecordKey, Body]]:
        """Yield those of nodes without an agent, and prepared queries, as they are now."""
        return self.replica.external.live()

    def read_clock(self) -> int:
        """A reading of the hybrid clock of external records, above all before it."""
        return self.replica.external.read_clock(wall_ms=_wall_ms())

    # -- the member table -------------------------------------------------------------------

    def member_alive(
        self, name: str, node_id: str, *, is_peer: bool, is_away: bool = False
    ) -> None:
        """A member with a node id joined, came back or changed.

        `is_peer`: it has the catalog; `is_away`: it is being restarted.
        """
        effects = self.replica.member_alive(
            name, NodeId(node_id), is_peer=is_peer, is_away=is_away, now=self._loop.time()
        )
        self._carry_out(effects)

    def member_failed(self, name: str) -> None:
        """A member was declared dead."""
        self._carry_out(self.replica.member_failed(name, now=self._loop.time()))

    def member_gone(self, name: str) -> None:
        """A member left or was reaped."""
        self._carry_out(self.replica.member_gone(name, now=self._loop.time()))

    # -- the network ------------------------------------------------------------------------

    def receive(self, payload: bytes, source: Address) -> None:
        """Take a direct message from another agent."""
        with HeldBack():
            effects = self.replica.handle_message_untrusted(
                payload, now=self._loop.time(), wall_ms=_wall_ms()
            )
            self._carry_out(effects, source)

    def _carry_out(
        self,
        effects: Sequence[CatalogEffect],
        source: Address | None = None,
        *,
        is_ours: bool = False,
    ) -> None:
        changes = [effect for effect in effects if isinstance(effect, VIEW_CHANGES)]
        if changes:
            self.view.apply(*changes)
            is_synced = self.replica.is_ready
            if is_synced and any(map(self._former.is_in, changes)):
                self._loop.call_soon(self._withdraw_former)
            # What makes us ready is told with it, and was there before.
            is_own_news = self.has_published or not self.change_log.is_continued
            is_news = self.readiness.is_ready and is_own_news
            # Nobody has known before what changes on our node.
            is_news |= is_ours and self.has_published
            # A new agent hears of hundreds of thousands that have been well all the time.
            news = changes if is_news else [each for each in changes if not _is_well(each)]
            self.change_log.note(*news, is_synced=is_news, now_utc=time.time())
        others = [effect for effect in effects if not isinstance(effect, VIEW_CHANGES)]
        for effect in others:
            match effect:
                case SendCatalog():
                    self._outbox.post(MemberName(effect.to), effect.payload)
                case AnswerSource():
                    assert source is not None
                    self._outbox.post(source, effect.payload)
                case RecordChanged() | NodeBound() | NodeHealthChanged() | NodeUnbound():
                    # In the view already.
                    pass
                case ReadinessChanged():
                    self._change_readiness(effect)
                case IdentityContested():
                    self.lost_identity = effect
                    logger.error(
                        "our node %s is held by %s: this agent's services are hidden until that "
                        "ends",
                        effect.what,
                        effect.holder,
                    )
                case IdentityRestored():
                    self.lost_identity = None
                    logger.info("our node name and id are ours again: publishing")
                    self._loop.call_soon(self._withdraw_former)
                case EpochRaised():
                    logger.warning("a peer knew a later epoch of this node: raised ours")
                    self._raise_epoch(effect.epoch)
                case ClockDrift():
                    logger.warning("our clock is %+.1f s from our peers' median", effect.drift_s)
                case CatalogDropped():
                    # Counted by the replica.
                    pass
        self._outbox.send_some()
        if self._file is not None and self.replica.external.has_unsaved:
            self._file.note_change()
        self._alarm.set(self.replica.next_deadline_at)

    def _withdraw_former(self) -> None:
        """Take over from what was registered of our node while it had no agent."""
        if self.lost_identity is not None or not self.replica.is_ready:
            return
        keys = list(self._former.keys())
        if not keys:
            return
        logger.info("our node was registered without an agent: %d records go", len(keys))
        try:
            with self.view.one_step():
                for key in keys:
                    self.delete_external(key.node, Kind(key.kind), key.id)
        except CatalogFullError as error:
            logger.error("what was registered of our node without an agent stays: %s", error)

    def _change_readiness(self, now: ReadinessChanged) -> None:
        if now.is_alone:
            logger.warning(
                "no other agent is reached: answering with what is known here, until one is"
            )
        elif now.is_ready:
            count = len(self.view.nodes())
            logger.info("synced: %d node%s", count, "" if count == 1 else "s")
            self._loop.call_soon(self._withdraw_former)
        self.readiness.change(
            is_ready=now.is_ready, is_alone=now.is_alone, heard_at=self.replica.heard_at
        )

    def _on_timer(self) -> None:
        self._carry_out(self.replica.handle_timer(now=self._loop.time(), wall_ms=_wall_ms()))


def _is_well(change: ViewChange) -> bool:
    """Whether this is a record that was not known before, and no check that fails."""
    if not isinstance(change, RecordChanged) or change.old is not None:
        return False
    return not isinstance(change.new, CheckRecord) or change.new.status == HealthStatus.PASSING


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000


# What was registered of our own node while it had no agent: since it has one, that is the agent's.
#
# Left where it is, it would be hidden, out of everybody's reach, and be served again when the agent
# leaves. So the agent withdraws it, also what others write before they have heard of the agent.


class FormerNode:
    """Our node as others know it from before, by its name and by its id."""

    def __init__(self, name: str, node_id: NodeId, view: CatalogView) -> None:
        self._name, self._id, self._view = name.lower(), node_id, view

    def is_in(self, change: ViewChange) -> bool:
        """Whether somebody has written of it."""
        if not isinstance(change, RecordChanged) or not isinstance(change.owner, ExternalNode):
            return False
        new = change.new
        if new is None:
            return False
        return change.owner.name == self._name or (
            isinstance(new, NodeRecord) and new.id == self._id
        )

    def keys(self) -> Iterator[RecordKey]:
        """All that is there of it; what is on the node comes before the node."""
        for name in dict.fromkeys([self._name, *self._view.external_nodes_with(self._id)]):
            node = self._view.external_node(name)
            if node is None:
                continue
            for kind, ids in ((Kind.CHECK, node.checks), (Kind.SERVICE, node.services)):
                yield from [RecordKey(name, kind, id_) for id_ in ids]
            if node.record is not None:
                yield RecordKey(name, Kind.NODE, "")
