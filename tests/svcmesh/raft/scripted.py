"""One Raft server whose peers, disk and clock are scripted by the test."""

from collections.abc import Iterable
from random import Random
from typing import Any

from svcmesh.raft.cluster_meta import NO_CLUSTER_META, ClusterHeader, ClusterMeta
from svcmesh.raft.config import RaftConfig
from svcmesh.raft.effects import Effect, Role, Save, Send
from svcmesh.raft.machine import Raft
from svcmesh.raft.messages import AppendReply, Heartbeat, HeartbeatReply, Message, VoteReply
from svcmesh.raft.types import (
    EntryKind,
    HardState,
    LogEntry,
    LogIndex,
    Membership,
    ServerId,
    SnapshotMeta,
    Term,
)

CONFIG = RaftConfig()
A, B, C, D, E = (ServerId(name) for name in "abcde")
MEMBERS = Membership.of({A, B, C})


def entries(*terms: int, first: int = 1) -> tuple[LogEntry, ...]:
    """Return consecutive command entries with the given terms."""
    return tuple(
        LogEntry(LogIndex(index), Term(term), EntryKind.COMMAND, b"")
        for index, term in enumerate(terms, start=first)
    )


class ScriptedServer:
    """Server `A`, by default just restarted in term 1 as one of `MEMBERS`. Records all effects."""

    def __init__(
        self,
        log: Iterable[LogEntry] = (),
        *,
        term: int = 1,
        snapshot_index: int = 0,
        members: Membership = MEMBERS,
        cluster_meta: ClusterMeta = NO_CLUSTER_META,
        config: RaftConfig = CONFIG,
    ) -> None:
        self.now = 100.0
        self.raft = Raft(
            config,
            A,
            hard_state=HardState(Term(term)),
            snapshot=SnapshotMeta(snapshot_index, min(snapshot_index, 1), members, cluster_meta),
            entries=log,
            now=self.now,
            rng=Random(1),
        )
        self.effects: list[Effect] = []
        cluster_meta = self.raft.cluster_meta
        self.header = ClusterHeader(cluster_meta.cluster_id, cluster_meta.version, False)
        """The cluster header of received messages."""

    def emitted[T](self, kind: type[T]) -> list[T]:
        return [effect for effect in self.effects if isinstance(effect, kind)]

    def sent[T](self, kind: type[T], to: ServerId) -> list[T]:
        sends = self.emitted(Send)
        return [send.message for send in sends if send.to == to and isinstance(send.message, kind)]

    def record(self, outcome: tuple[Any, list[Effect]]) -> Any:
        """Record the effects of a call that returns (result, effects), and return the result."""
        result, effects = outcome
        self.effects += effects
        return result

    def receive(self, sender: ServerId, message: Message) -> None:
        header = self.header if self.header.cluster_id else None
        self.effects += self.raft.handle_message(sender, message, header, now=self.now)

    def wait(self, seconds: float) -> None:
        """Advance the clock, then run the timers that are due."""
        self.now += seconds
        self.effects += self.raft.handle_timer(now=self.now)

    def finish_saves(self) -> None:
        self.effects += self.raft.handle_saved(self.emitted(Save)[-1].token, now=self.now)

    def win_election(self) -> None:
        """Become the leader of the next term. The term's first entry is saved but not committed."""
        term = Term(self.raft.term + 1)
        self.wait(2 * self.raft.config.election_timeout_s)
        for is_pre in (True, False):
            self.receive(B, VoteReply(term, True, is_pre))
        self.finish_saves()
        assert self.raft.role is Role.LEADER
        self.finish_saves()

    def acknowledge_log(self, follower: ServerId) -> None:
        self.receive(follower, AppendReply(self.raft.term, True, self.raft.log.last_index))

    def acknowledge_heartbeat(self, follower: ServerId) -> None:
        latest = max(self.sent(Heartbeat, follower), key=lambda one: (one.term, one.round))
        self.receive(follower, HeartbeatReply(latest.term, latest.round))


def established_leader(log: Iterable[LogEntry] = (), **options: Any) -> ScriptedServer:
    """Return a leader whose log and heartbeat `B` has acknowledged, with no effects recorded."""
    server = ScriptedServer(log, **options)
    server.win_election()
    server.acknowledge_log(B)
    server.acknowledge_heartbeat(B)
    server.effects.clear()
    return server
