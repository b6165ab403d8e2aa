"""A simulated gossip member: a driver for `gossip.serf.Serf` that replaces the asyncio one.

Datagrams carry the real encoded messages, along with the decoded form where that saves decoding.
Stream messages and the messages of other components (`Tenant`) are passed by reference.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache, partial
from math import inf
from random import Random
from typing import Any, Protocol

from gossip.config import GossipConfig
from gossip.serf import LocalMember, Serf
from gossip.serf.events import Effect, Event, Member, MemberStatus
from gossip.serf.roles import IsHub
from gossip.swim.effects import IoRequest, OpenPushPull, OpenTcpPing, SendPacket
from gossip.swim.tcp_ping import NO_RESPONSE, TIMEOUT
from gossip.swim.versions import own_vsn
from gossip.types import Address, Incarnation, MemberName, MemberState, Peer
from gossip.wire.codec import decode_message_untrusted
from gossip.wire.messages import Ack, ErrorReply, PacketMessage, Ping, PushPull, PushPullNode
from gossip.wire.serf_values import encode_tags
from svcmesh.simulate.clock import Posting, VirtualClock, cancel
from svcmesh.simulate.network import SimulatedNetwork
from svcmesh.simulate.process import Process
from svcmesh.simulate.traffic import DATAGRAM_BYTES_MAX

PORT = 7946
STREAM_S = 10.0
"""Timeout for a direct message sent over a stream."""
Admit = Callable[[Sequence[Member]], str | None]

# All members receive the same bytes for a broadcast, so cache the decoding.
_decoded = lru_cache(maxsize=65536)(decode_message_untrusted)


def _compound_bytes(parts: tuple[bytes, ...]) -> int:
    return sum(map(len, parts)) + 2 + 2 * len(parts)


class World(Protocol):
    """The clock, network and counters that simulated members share."""

    clock: VirtualClock
    network: SimulatedNetwork
    is_hub: IsHub | None
    service_s: float
    handled: int
    sent_bytes: int

    def new_rng(self) -> Random: ...

    def note(self, member: SimulatedMember, event: Event) -> None:
        """Record an event that a member emitted."""


class Tenant(Protocol):
    """A component, such as a catalog replica, that runs in a simulated member's process."""

    def begin(self) -> None:
        """Start the component when the member's process starts."""

    def end(self) -> None:
        """Stop the component when the member's process ends."""

    def receive(self, message: Any) -> None:  # noqa: ANN401  # as another tenant sent it
        """Handle a direct message from the same component on another member."""


class SimulatedMember:
    """A simulated gossip member: a Serf state machine, its timer and its emitted events.

    The name is preserved across crashes and restarts. Invariant: while running and not paused, the
    member is woken at the state machine's earliest deadline.
    """

    def __init__(
        self,
        world: World,
        name: MemberName,
        address: Address,
        *,
        config: GossipConfig,
        tags: Mapping[str, str],
        admit: Admit | None,
    ) -> None:
        self.name, self.address, self.config = name, address, config
        self.events: list[tuple[float, Event]] = []
        """Emitted events and their times, recorded if the pool's `keeps_events` is set."""
        self.packets: list[tuple[float, SendPacket]] = []
        """Sent packets and their times, recorded if `records_packets` is set."""
        self.records_packets = False
        self.service_s = world.service_s
        """Processing time per received message, effective from the next start."""
        self.tenant: Tenant | None = None
        self._world, self._tags, self._admit = world, dict(tags), admit
        self._clock, self._network = world.clock, world.network
        self._machine: Serf | None = None
        self._process: Process | None = None
        self._paused = False
        self._unsent: list[Callable[[], None]] | None = None
        """Sends that are deferred while the member is blocked; otherwise None."""
        self._incarnation = 0
        self._peers: list[Peer] = []
        self._wake_at = inf
        """The time of the next timer."""
        self._wake_up: Posting | None = None
        """The scheduled timer callback."""
        self._awaits_turn = False
        """Whether the timer has fired but the process is still too busy to run it."""

    @property
    def machine(self) -> Serf:
        """The member's Serf state machine. The member must be running."""
        assert self._machine is not None, f"{self.name} is not running"
        return self._machine

    @property
    def is_running(self) -> bool:
        return self._machine is not None

    @property
    def is_paused(self) -> bool:
        return self._paused

    def start(self, *, incarnation: int = 1) -> None:
        """Start the member. `incarnation` should exceed that of any earlier run."""
        self._create(incarnation)
        self._act(self.machine.start(now=self._clock.now))

    def start_known(self, others: Sequence[tuple[PushPullNode, Member]]) -> None:
        """Start the member as part of an established pool in which it knows `others`."""
        now = self._clock.now
        self._create(1)
        self._perform(self.machine.start(now=now))
        self.machine.adopt(others, now=now)
        self._rearm()

    def restart(self) -> None:
        """Restart the member with a higher incarnation and the peers it knew before."""
        self._create(self._incarnation + 1, known_peers=self._peers)
        self._act(self.machine.start(now=self._clock.now))

    def _create(self, incarnation: int, *, known_peers: Iterable[Peer] = ()) -> None:
        assert self._machine is None
        now = self._clock.now
        self._machine = Serf(
            self.config,
            LocalMember(
                name=self.name,
                address=self.address,
                tags=self._tags,
                incarnation=Incarnation(incarnation),
                known_peers=known_peers,
            ),
            rng=self._world.new_rng(),
            now=now,
            admit=self._admit,
            is_hub=self._world.is_hub,
        )
        self._process = self._network.attach(
            self.address,
            self._receive,
            self._serve,
            refused=self._handle_refused,
            service_s=self.service_s,
        )
        if self.tenant is not None:
            self.tenant.begin()

    def join(self, to: SimulatedMember | Address) -> int:
        """Start joining the pool through `to`, and return the push/pull stream ID."""
        address = to if isinstance(to, Address) else to.address
        stream_id, effects = self.machine.join(address, now=self._clock.now)
        self._act(effects)
        return stream_id

    def leave(self) -> None:
        """Start a graceful leave. Call `crash` afterward to stop the process."""
        self._act(self.machine.leave(now=self._clock.now))

    def set_tags(self, tags: Mapping[str, str]) -> None:
        """Set the member's tags, which persist across restarts."""
        self._tags = dict(tags)
        self._act(self.machine.set_tags(tags, now=self._clock.now))

    def user_event(self, name: str, payload: bytes) -> None:
        """Send a user event."""
        now = self._clock.now
        _, effects = self.machine.user_event(name, payload, coalesce=False, now=now)
        self._act(effects)

    def drive(self, call: Callable[[Serf, float], Sequence[Effect]]) -> None:
        """Run `call(machine, now)` on the Serf state machine and perform its effects."""
        self._act(call(self.machine, self._clock.now))

    def crash(self, *, host_too: bool = False) -> None:
        """Stop the process without leaving the pool.

        The host then refuses connections, or does not respond at all if `host_too` is set.
        """
        self._unsent = None
        if self._machine is not None:
            self._incarnation = self._machine.incarnation
            self._peers = self._machine.peers()
        self._network.detach(self.address, host_too=host_too)
        self._machine = self._process = None
        self._paused = self._awaits_turn = False
        self._sleep_until(inf)
        if self.tenant is not None:
            self.tenant.end()

    def pause(self) -> None:
        """Freeze the process, so that it reads no messages and runs no timers."""
        self._paused = True
        self._network.hold(self.address)
        if self._process is not None:
            # As in the agent's event loop, queued packets are read before overdue timers run.
            self._process.turn(self._report_stall, self._machine, self._clock.now)

    def block(self) -> None:
        """Delay all incoming and outgoing messages until `resume`, while timers keep running."""
        self._paused = True
        self._unsent = []
        if self._process is not None:
            self._process.block()

    def resume(self) -> None:
        """End a pause or block: send deferred messages, then process queued ones and timers."""
        self._paused = False
        unsent, self._unsent = self._unsent, None
        for send in unsent or ():
            send()
        self._network.release(self.address)

    def set_service_s(self, service_s: float) -> None:
        """Set the processing time per received message, now and after restarts."""
        self.service_s = service_s
        if self._process is not None:
            self._process.service_s = service_s

    def send_direct(
        self, to: Sequence[Address], message: object, *, size_bytes: int, by_stream: bool = False
    ) -> None:
        """Send a message of `size_bytes` to the catalog replica or other `Tenant` at each address.

        Like `gossip.driver.payloads`, this uses a datagram if the message fits, and a stream
        otherwise or with `by_stream`. Replies on the same stream are not modeled. While the member
        is blocked, datagrams are delayed and stream messages are lost.
        """
        if by_stream or size_bytes > DATAGRAM_BYTES_MAX:
            for target in to if self._unsent is None else ():
                self._network.exchange(
                    self.address,
                    target,
                    message,
                    timeout_s=STREAM_S,
                    done=lambda _reply, _why: None,
                )
        elif self._unsent is not None:
            self._unsent.append(partial(self.send_direct, to, message, size_bytes=size_bytes))
        else:
            self._network.send_all(self.address, to, message)
            self._world.sent_bytes += len(to) * (1 + size_bytes)

    def take_turn(self, action: Callable[..., None], *arguments: object) -> None:
        """Run a `Tenant` component's timer callback as soon as the simulated process is free."""
        assert self._process is not None
        self._process.turn(action, *arguments)

    def take(self, message: PacketMessage, *, source: Address) -> None:
        """Deliver a gossip message to this member as if it had arrived from `source`."""
        self._act(self.machine.handle_message(message, source=source, now=self._clock.now))

    def as_node(self) -> PushPullNode:
        """Return this member's push/pull entry as alive with incarnation 1."""
        vsn = own_vsn(self.config.serf.delegate_version)
        meta = encode_tags(self._tags)
        host, port = self.address.packed, self.address.port
        return PushPullNode(self.name, host, port, meta, Incarnation(1), MemberState.ALIVE, vsn)

    def statuses(self) -> dict[str, MemberStatus]:
        """Return the status of every member by name, as this member sees it."""
        return {member.name: member.status for member in self.machine.members()}

    def _receive(self, source: Address, packet: object) -> None:
        self._world.handled += 1
        if not isinstance(packet, SendPacket):
            assert self.tenant is not None
            self.tenant.receive(packet)
            return
        now = self._clock.now
        _, parts, _, message = packet
        for part in parts:
            machine = self._machine
            if machine is None:
                return
            if message is None:
                message = _decoded(part)
            effects = machine.handle_message(message, source=source, now=now)
            if effects:
                self._perform(effects)
            message = None
        self._rearm()

    def _handle_refused(self, target: Address) -> None:
        """Handle a report that no process is listening at `target`."""
        self._act(self.machine.handle_refused(target, now=self._clock.now))

    def _serve(self, source: Address, request: object) -> PushPull | Ack | ErrorReply | None:
        self._world.handled += 1
        now = self._clock.now
        match request:
            case Ping():
                return self.machine.handle_tcp_ping(request, now=now)
            case PushPull():
                reply, effects = self.machine.handle_push_pull(request, source=source, now=now)
                self._act(effects)
                return reply
            case _:
                assert self.tenant is not None
                self.tenant.receive(request)
                return None

    def _act(self, effects: Iterable[Effect]) -> None:
        self._perform(effects)
        self._rearm()

    def _perform(self, effects: Iterable[Effect]) -> None:
        for effect in effects:
            if self._unsent is not None and isinstance(effect, IoRequest):
                self._unsent.append(partial(self._perform, (effect,)))
                continue
            if isinstance(effect, SendPacket):
                to, parts, _, _ = effect
                self._network.send(self.address, to, effect)
                self._world.sent_bytes += (
                    len(parts[0]) if len(parts) == 1 else _compound_bytes(parts)
                )
                if self.records_packets:
                    self.packets.append((self._clock.now, effect))
                continue
            match effect:
                case OpenPushPull(stream_id, to, state, deadline_at):
                    self._exchange(stream_id, to, state, deadline_at)
                case OpenTcpPing(stream_id, to, ping, deadline_at):
                    self._exchange(stream_id, to, ping, deadline_at)
                case _:
                    self._world.note(self, effect)

    def _exchange(
        self, stream_id: int, to: Address, request: PushPull | Ping, deadline_at: float
    ) -> None:
        machine = self.machine

        def done(reply: PushPull | Ack | ErrorReply | None, why: str | None) -> None:
            if self._machine is not machine:
                return
            self._world.handled += 1
            now = self._clock.now
            match reply:
                case PushPull():
                    self._act(machine.handle_push_pull_reply(stream_id, reply, now=now))
                case Ack():
                    self._act(machine.handle_tcp_ack(stream_id, reply, now=now))
                case ErrorReply(error):
                    why = f"remote error: {error}"
                    self._act(machine.handle_stream_failed(stream_id, why, now=now))
                case None:
                    assert why is not None
                    if why == NO_RESPONSE and isinstance(request, PushPull):
                        why = TIMEOUT  # as in the real driver
                    self._act(machine.handle_stream_failed(stream_id, why, now=now))

        timeout_s = deadline_at - self._clock.now
        self._network.exchange(self.address, to, request, timeout_s=timeout_s, done=done)

    def _report_stall(self, machine: Serf, began_at: float) -> None:
        if self._machine is machine:
            now = self._clock.now
            self._act(machine.handle_stall(now - began_at, now=now))

    def _rearm(self) -> None:
        if self._machine is not None and (at := self._machine.next_deadline_at) != self._wake_at:
            self._sleep_until(at)

    def _sleep_until(self, at: float) -> None:
        if self._awaits_turn:
            return
        if self._wake_up is not None:
            cancel(self._wake_up)
        self._wake_at = at
        if at < inf:
            now = self._clock.now
            self._wake_up = self._clock.enter(at if at > now else now, self._wake, (self._machine,))

    def _wake(self, machine: Serf) -> None:
        assert self._process is not None
        if self._process.queue is None:
            self._run_timers(machine)
        else:
            self._awaits_turn = True
            self._process.turn(self._take_turn, machine)

    def _take_turn(self, machine: Serf) -> None:
        if self._machine is machine:
            self._awaits_turn = False
            # Messages processed in the meantime may have postponed the deadline.
            if machine.next_deadline_at <= self._clock.now:
                self._run_timers(machine)
            else:
                self._rearm()

    def _run_timers(self, machine: Serf) -> None:
        self._wake_at = inf
        self._world.handled += 1
        self._perform(machine.handle_timer(now=self._clock.now))
        self._rearm()
