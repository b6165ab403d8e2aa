"""A test cluster of `Replica` state machines in virtual time, with simplified membership.

Instead of running gossip, each agent learns of a membership change at a random time within
`detection_s`. As in Serf, the first alive holder of a name keeps it. Replica effects are applied to
a naive model of the visible rows (`Shown`) and passed to the watchers.

Run a test inside `scenario(seed)` to have the seed reported on failure.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from random import Random
from typing import Any
from uuid import UUID

from svcmesh.catalog.records import Body, Kind, NodeId, NodeRecord
from svcmesh.catalog.replica.bodies import body_key
from svcmesh.catalog.replica.changes import (
    AnswerSource,
    CatalogDropped,
    CatalogEffect,
    ClockDrift,
    EpochRaised,
    IdentityContested,
    IdentityRestored,
    ReadinessChanged,
    Route,
    SendCatalog,
)
from svcmesh.catalog.replica.codec import read_envelope_untrusted, unpack_envelope_untrusted
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.external.journal_format import replay_untrusted
from svcmesh.catalog.replica.messages import Envelope
from svcmesh.catalog.replica.repair.sync_stages import Sync
from svcmesh.catalog.replica.replica import Replica
from svcmesh.simulate.clock import Posting, VirtualClock, cancel
from svcmesh.simulate.network import Link, SimulatedNetwork
from tests.svcmesh.catalog.replica.rows import RowId, Shown, node_record

WALL_START_MS = 1_700_000_000_000
ENVELOPE_BYTES = 28 + 6
"""Per-message overhead: IP and UDP headers, the user message type and memberlist's checksum."""
STREAM_TIMEOUT_S = 10.0
TIMERS_PER_INSTANT_MAX = 1000


def decode_envelope_untrusted(payload: bytes, *, bytes_max: int) -> Envelope:
    """Unpack and validate a catalog message."""
    return read_envelope_untrusted(*unpack_envelope_untrusted(payload, bytes_max=bytes_max))


class Phase(Enum):
    """The true state of one run of an agent."""

    RUNNING = "running"
    CRASHED = "crashed"
    GONE = "gone"
    """Left, or failed so long ago that it was reaped."""


@dataclass(eq=False)
class Agent:
    """One run of one agent; a restart makes a new object at the same address."""

    serial: int
    name: str
    address: str
    node_id: NodeId
    epoch: int
    wall_offset_s: float
    is_peer: bool
    replica: Replica
    phase: Phase = Phase.RUNNING
    own: dict[RowId, Body] = field(default_factory=dict)
    """The records that the agent has published and not deleted; the expected state."""
    shown: Shown = field(default_factory=Shown)
    table: dict[str, Agent] = field(default_factory=dict)
    """The agent's member table, by name."""
    failed: set[str] = field(default_factory=set)
    facts: list[CatalogEffect] = field(default_factory=list)
    """Effects that are neither rows nor messages, in order."""
    dropped: dict[str, int] = field(default_factory=dict)
    is_ready: bool = False
    is_isolated: bool = False
    is_partial: bool = False
    accepts_streams: bool = True
    """False models a firewall that rejects incoming TCP connections."""
    replies_on_streams: bool = True
    """If False, the agent chooses the transport by size alone, so that a transfer can stall."""
    is_contested: bool = False
    """Whether the agent lost a name or ID conflict and hides its node from peers."""
    messages_sent: int = 0
    streams_sent: int = 0
    bytes_sent: int = 0
    largest_bytes: int = 0
    timer: Posting | None = None
    timer_ran_at: float = -1.0
    timers_at_once: int = 0

    @property
    def is_running(self) -> bool:
        return self.phase is Phase.RUNNING


Reply = Callable[[bytes], None]
Watcher = Callable[[Agent, CatalogEffect], None]


class Cluster:
    """Simulated agents, their network, and each agent's member table."""

    def __init__(
        self,
        seed: int,
        *,
        config: ReplicaConfig | None = None,
        link: Link | None = None,
        detection_s: float = 0.3,
    ) -> None:
        self.seed = seed
        self.config = config or ReplicaConfig()
        self.clock = VirtualClock()
        self.rng = Random(f"{seed} scenario")
        self.network = SimulatedNetwork(self.clock, rng=Random(f"{seed} network"), link=link)
        self.agents: list[Agent] = []
        """Every run of every agent, in start order."""
        self.watchers: list[Watcher] = []
        self.step_watchers: list[Callable[[Agent, Sequence[CatalogEffect]], None]] = []
        """Called after all effects of one input, which readers see together."""
        self.mtu_bytes = 65_535
        """Datagrams with a larger payload are lost."""
        self._detection_s = detection_s
        self._partitions: list[frozenset[str]] = []
        self._serial = 0

    # Runs

    def start(
        self,
        name: str,
        *records: Body,
        address: str | None = None,
        node_id: NodeId | None = None,
        epoch: int | None = None,
        wall_offset_s: float = 0.0,
        is_peer: bool = True,
        expects_peers: bool | None = None,
        config: ReplicaConfig | None = None,
        saved: Mapping[str, bytes] | None = None,
        known: Iterable[str] = (),
    ) -> Agent:
        """Start an agent that publishes its node and `records`.

        If `saved` is given, the agent persists external records and starts from these values.
        """
        self._serial += 1
        if node_id is None:
            node_id = NodeId(str(UUID(int=self.rng.getrandbits(128))))
        if epoch is None:
            epoch = WALL_START_MS + int((self.clock.now + wall_offset_s) * 1000)
        address = address or f"address-{self._serial}"
        if expects_peers is None:
            expects_peers = any(agent.is_running for agent in self.agents)
        replica = Replica(
            config or self.config,
            name=name,
            node_id=node_id,
            epoch=epoch,
            expects_peers=expects_peers,
            known=known,
            now=self.clock.now,
            rng=Random(f"{self.seed} replica {self._serial}"),
        )
        agent = Agent(self._serial, name, address, node_id, epoch, wall_offset_s, is_peer, replica)
        agent.table[name] = agent
        self.agents.append(agent)
        self.network.attach(
            address,
            lambda source, payload: self._receive(agent, str(source), payload),
            lambda source, payload: self._serve(agent, str(source), payload),
        )
        if saved is not None:
            content = replay_untrusted(saved).content
            replica.external.track_changes()
            for origin, entries in content.take_entries():
                self._act(agent, replica.restore_external(origin, entries, now=self.clock.now))
            replica.external.restore_versions(content.versions.values())
        # An agent is a member like any other to its own replica.
        effects = replica.member_alive(name, node_id, is_peer=is_peer, now=self.clock.now)
        self._act(agent, effects)
        self.put(agent, node_record(name), *records)
        self._arm(agent)
        self._membership_changed()
        return agent

    def start_many(self, count: int, *records: Body) -> list[Agent]:
        """Start n0, n1, ... with the same records, and let them find each other."""
        return [self.start(f"n{n}", *records) for n in range(count)]

    def crash(self, agent: Agent) -> None:
        """Stop the agent without leaving, so that the others detect a failure."""
        self._stop(agent, Phase.CRASHED)

    def leave(self, agent: Agent) -> None:
        """Stop the agent with a graceful leave."""
        self._stop(agent, Phase.GONE)

    def reap(self, agent: Agent) -> None:
        """Remove a failed member from every member table."""
        assert agent.phase is Phase.CRASHED
        agent.phase = Phase.GONE
        self._membership_changed()

    def restart(
        self,
        agent: Agent,
        *,
        with_epoch: bool = True,
        with_id: bool = True,
        epoch: int | None = None,
        records: Iterable[Body] | None = None,
        saved: Mapping[str, bytes] | None = None,
    ) -> Agent:
        """Start a new run of an agent, crashing it first if it is running.

        The agent republishes its records, or `records` if given. If `with_epoch` is False, its
        epoch is the wall clock. If `with_id` is False, it gets a new node ID, as with `-dev`.
        """
        if agent.is_running:
            self.crash(agent)
        if epoch is None:
            epoch = WALL_START_MS + int((self.clock.now + agent.wall_offset_s) * 1000)
            if with_epoch:
                epoch = max(epoch, agent.epoch + 1)
        if records is None:
            records = agent.own.values()
        return self.start(
            agent.name,
            *(body for body in records if not isinstance(body, NodeRecord)),
            address=agent.address,
            node_id=agent.node_id if with_id else None,
            epoch=epoch,
            wall_offset_s=agent.wall_offset_s,
            is_peer=agent.is_peer,
            saved=saved,
        )

    @property
    def running(self) -> list[Agent]:
        return [agent for agent in self.agents if agent.is_running]

    # Writes

    def put(self, agent: Agent, *bodies: Body) -> None:
        for body in bodies:
            key = body_key(body)
            agent.own[key.kind, key.id] = body
            self._act(agent, agent.replica.put_own(body, now=self.clock.now))

    def delete(self, agent: Agent, kind: Kind, id: str) -> None:
        agent.own.pop((kind, id), None)
        self._act(agent, agent.replica.delete_own(kind, id, now=self.clock.now))

    def put_external(self, agent: Agent, node_name: str, *bodies: Body) -> None:
        for body in bodies:
            effects = agent.replica.put_external(
                [(node_name, body)], now=self.clock.now, wall_ms=self.wall_ms(agent)
            )
            self._act(agent, effects)

    def delete_external(self, agent: Agent, node_name: str, kind: Kind, id: str) -> None:
        effects = agent.replica.delete_external(
            node_name, kind, id, now=self.clock.now, wall_ms=self.wall_ms(agent)
        )
        self._act(agent, effects)

    # Faults

    def partition(self, *islands: Sequence[Agent], is_noticed: bool = True) -> None:
        """Partition the network. If `is_noticed`, unreachable members are marked as failed."""
        self.network.partition(*([agent.address for agent in island] for island in islands))
        if is_noticed:
            self._partitions = [frozenset(agent.address for agent in island) for island in islands]
            self._membership_changed()

    def cut(self, source: Agent, target: Agent) -> None:
        """Block one direction. Both members stay alive, as they would with indirect probes."""
        self.network.block(source.address, target.address)

    def heal(self) -> None:
        self.network.heal()
        self._partitions = []
        self._membership_changed()

    # Time

    def run(self, duration_s: float) -> None:
        self.clock.run_for(duration_s)

    def run_until(self, condition: Callable[[], bool], *, limit_s: float) -> float:
        """Run until `condition` holds and return the time taken. Fail after `limit_s`."""
        start = self.clock.now
        while not condition():
            assert self.clock.now - start < limit_s, f"not within {limit_s} s"
            self.clock.run_for(0.01)
        return self.clock.now - start

    def wall_ms(self, agent: Agent) -> int:
        return WALL_START_MS + int((self.clock.now + agent.wall_offset_s) * 1000)

    @property
    def bytes_sent(self) -> int:
        return sum(agent.bytes_sent for agent in self.agents)

    def deliver_untrusted(self, agent: Agent, payload: bytes, *, source: str = "nowhere") -> None:
        """Deliver a payload to an agent as if it had come from `source`."""
        self._receive(agent, source, payload)

    # Members

    def _membership_changed(self) -> None:
        for agent in self.running:
            delay_s = self.rng.uniform(0.0, self._detection_s)
            self.clock.post(delay_s, self._update_member_table, agent)

    def _update_member_table(self, viewer: Agent) -> None:
        if not viewer.is_running:
            return
        now = self.clock.now
        addresses_in_use = {agent.address for agent in self.running}
        for name, member in list(viewer.table.items()):
            if member is viewer:
                continue
            # A restart that beats the failure detector appears only as a member update.
            if not member.is_running and member.address in addresses_in_use:
                continue
            if self._is_separated(viewer, member) or member.phase is Phase.CRASHED:
                if name not in viewer.failed:
                    viewer.failed.add(name)
                    self._act(viewer, viewer.replica.member_failed(name, now=now))
            elif member.phase is Phase.GONE:
                del viewer.table[name]
                viewer.failed.discard(name)
                self._act(viewer, viewer.replica.member_gone(name, now=now))
        for subject in self.running:
            if subject is viewer or self._is_separated(viewer, subject):
                continue
            holder = viewer.table.get(subject.name)
            is_taken = (
                holder is not None
                and holder.address != subject.address
                and (holder is viewer or subject.name not in viewer.failed)
            )
            if is_taken or (holder is subject and subject.name not in viewer.failed):
                continue
            viewer.table[subject.name] = subject
            viewer.failed.discard(subject.name)
            effects = viewer.replica.member_alive(
                subject.name,
                subject.node_id,
                is_peer=subject.is_peer,
                now=now,
            )
            self._act(viewer, effects)

    def _is_separated(self, one: Agent, other: Agent) -> bool:
        homes = [next((i for i in self._partitions if a.address in i), None) for a in (one, other)]
        return None not in homes and homes[0] is not homes[1]

    def _stop(self, agent: Agent, phase: Phase) -> None:
        assert agent.is_running
        agent.phase = phase
        self.network.detach(agent.address)
        if agent.timer is not None:
            cancel(agent.timer)
        self._membership_changed()

    # The driver of one replica

    def _receive(
        self, agent: Agent, source: str, payload: bytes, reply: Reply | None = None
    ) -> None:
        effects = agent.replica.handle_message_untrusted(
            payload, now=self.clock.now, wall_ms=self.wall_ms(agent), by_stream=reply is not None
        )
        self._act(agent, effects, source=source, reply=reply)

    def _serve(self, agent: Agent, source: str, request: tuple[bytes, bool]) -> list[bytes]:
        """Handle a message received over a stream, and return the replies for that stream."""
        payload, wants_reply = request
        replies: list[bytes] = []
        if agent.accepts_streams:
            can_reply = wants_reply and agent.replies_on_streams
            self._receive(agent, source, payload, replies.append if can_reply else None)
        return replies

    def _act(
        self,
        agent: Agent,
        effects: Sequence[CatalogEffect],
        *,
        source: str = "",
        reply: Reply | None = None,
    ) -> None:
        for effect in effects:
            agent.shown.apply(effect)
            for watcher in self.watchers:
                watcher(agent, effect)
            match effect:
                case SendCatalog(route=Route.REPLY) | AnswerSource() if reply is not None:
                    self._count(agent, effect.payload)
                    reply(effect.payload)
                case SendCatalog(to, payload):
                    # Messages to a member that was just removed from the table are dropped.
                    if (member := agent.table.get(to)) is not None:
                        assert member is not agent, effect
                        by_stream = effect.route is Route.STREAM and agent.replies_on_streams
                        self._send(agent, member.address, payload, by_stream=by_stream)
                case AnswerSource(payload):
                    assert source, "reply without a source address"
                    self._send(agent, source, payload)
                case CatalogDropped(reason, _):
                    agent.dropped[reason] = agent.dropped.get(reason, 0) + 1
                case EpochRaised(epoch):
                    assert epoch > agent.epoch
                    agent.epoch = epoch
                    agent.facts.append(effect)
                case ReadinessChanged():
                    is_ready = effect.sync is not Sync.SYNCING
                    status = is_ready, effect.is_isolated, effect.sync is Sync.PARTIAL
                    assert status != (agent.is_ready, agent.is_isolated, agent.is_partial)
                    agent.is_ready, agent.is_isolated, agent.is_partial = status
                    agent.facts.append(effect)
                case IdentityContested() | IdentityRestored():
                    agent.is_contested = isinstance(effect, IdentityContested)
                    agent.facts.append(effect)
                case ClockDrift():
                    agent.facts.append(effect)
                case _:
                    pass
        for step_watcher in self.step_watchers:
            step_watcher(agent, effects)
        self._arm(agent)

    def _count(self, agent: Agent, payload: bytes) -> None:
        assert payload[0] == 0x80
        agent.messages_sent += 1
        agent.bytes_sent += len(payload) + ENVELOPE_BYTES
        agent.largest_bytes = max(agent.largest_bytes, len(payload))

    def _send(self, agent: Agent, address: str, payload: bytes, *, by_stream: bool = False) -> None:
        self._count(agent, payload)
        if by_stream or len(payload) > self.config.datagram_bytes_max:
            self._dial(agent, address, payload, wants_reply=by_stream)
        elif len(payload) <= self.mtu_bytes:
            self.network.send(agent.address, address, payload)

    def _dial(self, agent: Agent, address: str, payload: bytes, *, wants_reply: bool) -> None:
        def done(replies: Any, _why: str | None) -> None:
            for reply in (replies or ()) if agent.is_running else ():
                self._receive(
                    agent, address, reply, partial(self._dial, agent, address, wants_reply=True)
                )

        agent.streams_sent += 1
        request = payload, wants_reply
        self.network.exchange(
            agent.address, address, request, timeout_s=STREAM_TIMEOUT_S, done=done
        )

    def _arm(self, agent: Agent) -> None:
        if agent.timer is not None:
            cancel(agent.timer)
        agent.timer = self.clock.post_at(agent.replica.next_deadline_at, self._handle_timer, agent)

    def _handle_timer(self, agent: Agent) -> None:
        if agent.is_running:
            is_again = agent.timer_ran_at == self.clock.now
            agent.timers_at_once = agent.timers_at_once + 1 if is_again else 0
            agent.timer_ran_at = self.clock.now
            assert agent.timers_at_once < TIMERS_PER_INSTANT_MAX, "the deadline does not advance"
            effects = agent.replica.handle_timer(now=self.clock.now, wall_ms=self.wall_ms(agent))
            self._act(agent, effects)


@contextmanager
def scenario(seed: int) -> Iterator[None]:
    """Add the seed to any exception raised in the block."""
    try:
        yield
    except Exception as failure:
        failure.add_note(f"seed {seed}")
        raise
