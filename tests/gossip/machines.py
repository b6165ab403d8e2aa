"""A test bench for one Serf state machine, and builders for its peers' messages."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from random import Random

from gossip.config import GossipConfig, SerfConfig, SwimConfig
from gossip.serf import LocalMember, Serf
from gossip.serf.events import Effect, Member
from gossip.serf.lamport import LamportTimes
from gossip.serf.roles import IsHub
from gossip.swim.effects import MessageDropped, OpenTcpPing, SendPacket
from gossip.types import Address, Incarnation, LamportTime, MemberName, Peer, SeqNo
from gossip.wire.codec import decode_message_untrusted
from gossip.wire.messages import (
    Ack,
    Alive,
    Dead,
    JoinIntent,
    LeaveIntent,
    PacketMessage,
    Ping,
    PushPull,
    PushPullNode,
    SerfMessage,
    Suspect,
    UserMessage,
)
from gossip.wire.serf import encode_serf
from gossip.wire.serf_values import encode_tags

ME = MemberName("me")
MY_ADDRESS = Address("10.0.0.1", 7946)
VSN = bytes((1, 5, 2, 2, 5, 5))
NO_TAGS = bytes((0xFF, 0x80))
NON_MEMBER = Address("192.0.2.9", 4000)


def name(number: int) -> MemberName:
    return MemberName(f"m{number}")


def address(number: int) -> Address:
    return Address(f"10.0.{1 + number // 256}.{number % 256}", 7946)


def alive(
    number: int,
    incarnation: int = 1,
    *,
    at: Address | None = None,
    tags: dict[str, str] | None = None,
    vsn: bytes = VSN,
    meta: bytes | None = None,
) -> Alive:
    where = at or address(number)
    meta = meta if meta is not None else encode_tags(tags or {})
    return Alive(Incarnation(incarnation), name(number), where.packed, where.port, meta, vsn)


def node(number: int, incarnation: int = 1, state: int = 0, vsn: bytes = VSN) -> PushPullNode:
    where = address(number)
    return PushPullNode(
        name(number), where.packed, where.port, NO_TAGS, Incarnation(incarnation), state, vsn
    )


def suspect(about: MemberName, incarnation: int, accuser: str) -> Suspect:
    return Suspect(Incarnation(incarnation), about, MemberName(accuser))


def dead(about: MemberName, incarnation: int, accuser: str) -> Dead:
    return Dead(Incarnation(incarnation), about, MemberName(accuser))


def ping(seq_no: int, to: str = "me") -> Ping:
    where = address(1)
    return Ping(SeqNo(seq_no), MemberName(to), where.packed, where.port, name(1))


def user(message: SerfMessage) -> UserMessage:
    return UserMessage(encode_serf(message))


def join_intent(about: MemberName, ltime: int) -> JoinIntent:
    return JoinIntent(LamportTime(ltime), about)


def leave_intent(about: MemberName, ltime: int, *, prune: bool = False) -> LeaveIntent:
    return LeaveIntent(LamportTime(ltime), about, prune)


@dataclass(frozen=True)
class Sent:
    """A packet with its messages decoded."""

    to: Address
    messages: tuple[PacketMessage, ...]
    crc: bool


class Bench:
    """A started state machine on simulated time, with a record of all its effects.

    Simulated peers ack every UDP and TCP ping immediately, unless `peers_answer` is False.
    """

    def __init__(
        self,
        *,
        members: int = 0,
        swim: SwimConfig | None = None,
        serf: SerfConfig | None = None,
        incarnation: int = 1,
        seed: int = 1,
        tags: dict[str, str] | None = None,
        identity_tag: str = "",
        known_peers: Sequence[Peer] = (),
        clocks: LamportTimes | None = None,
        admit: Callable[[Sequence[Member]], str | None] | None = None,
        admit_pool: Callable[[Sequence[Member], bool], str | None] | None = None,
        is_hub: IsHub | None = None,
        keyring_overhead_bytes: int = 0,
    ) -> None:
        self.now = 1000.0
        self.peers_answer = True
        self.effects: list[Effect] = []
        self.machine = Serf(
            GossipConfig(swim=swim or SwimConfig(), serf=serf or SerfConfig()),
            LocalMember(
                name=ME,
                address=MY_ADDRESS,
                tags=tags or {},
                identity_tag=identity_tag,
                incarnation=Incarnation(incarnation),
                known_peers=known_peers,
                clocks=clocks,
            ),
            rng=Random(seed),
            now=self.now,
            admit=admit,
            admit_pool=admit_pool,
            is_hub=is_hub,
            keyring_overhead_bytes=keyring_overhead_bytes,
        )
        self.record(self.machine.start(now=self.now))
        for number in range(1, members + 1):
            self.receive(alive(number))

    def record(self, effects: Sequence[Effect]) -> Sequence[Effect]:
        self.effects.extend(effects)
        return effects

    def receive(self, message: PacketMessage, *, source: Address = NON_MEMBER) -> Sequence[Effect]:
        return self.record(self.machine.handle_message(message, source=source, now=self.now))

    def exchange(self, request: PushPull, *, source: Address = NON_MEMBER) -> PushPull:
        """Deliver a peer's push/pull and return the state machine's reply."""
        reply, effects = self.machine.handle_push_pull(request, source=source, now=self.now)
        self.record(effects)
        assert isinstance(reply, PushPull)
        return reply

    def step(self) -> Sequence[Effect]:
        """Advance time to the next deadline and run the timers."""
        at = self.machine.next_deadline_at
        assert at is not None
        self.now = max(self.now, at)
        effects = self.record(self.machine.handle_timer(now=self.now))
        if self.peers_answer:
            for ping in of_type(Ping, messages(effects)):
                self.receive(Ack(ping.seq_no))
            for dial in of_type(OpenTcpPing, effects):
                ack = Ack(dial.ping.seq_no)
                self.record(self.machine.handle_tcp_ack(dial.stream_id, ack, now=self.now))
        return effects

    def run_for(self, duration_s: float) -> list[Effect]:
        """Advance time by `duration_s`, running each timer exactly when it is due."""
        end, effects = self.now + duration_s, list[Effect]()
        while (at := self.machine.next_deadline_at) is not None and at <= end:
            effects += self.step()
        self.now = end
        return effects

    def run_until_probe(self) -> Sent:
        """Run until a direct ping is sent, and return its packet."""
        end = self.now + 5.0
        while self.now <= end:
            for packet in sent(self.step()):
                if isinstance(packet.messages[0], Ping):
                    return packet
        raise AssertionError("no probe was sent")


def sent(effects: Iterable[Effect]) -> list[Sent]:
    """Return the decoded packets in `effects`."""
    return [
        Sent(e.to, tuple(decode_message_untrusted(part) for part in e.parts), e.crc)
        for e in effects
        if isinstance(e, SendPacket)
    ]


def messages(effects: Iterable[Effect]) -> list[PacketMessage]:
    """Return the messages of all packets in `effects`."""
    return [message for packet in sent(effects) for message in packet.messages]


def of_type[T](kind: type[T], values: Iterable[object]) -> list[T]:
    return [value for value in values if isinstance(value, kind)]


def drop_reasons(effects: Iterable[Effect]) -> list[str]:
    return [e.reason for e in effects if isinstance(e, MessageDropped)]
