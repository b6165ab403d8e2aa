"""A test bench for one SWIM state machine, without the Serf layer above it."""

from collections.abc import Callable, Iterable
from contextlib import nullcontext
from random import Random
from unittest.mock import patch

from gossip.config import GossipConfig, SwimConfig
from gossip.serf.restart_grace import restart_grace_s
from gossip.swim import Swim
from gossip.swim.broadcasts import Backlog, BroadcastQueue
from gossip.swim.context import SwimContext
from gossip.swim.delegate import Admit, AdmitPool, Delegate
from gossip.swim.effects import OpenTcpPing
from gossip.swim.events import SwimEffect
from gossip.swim.prober import Prober
from gossip.swim.table import MemberEntry
from gossip.types import Address, Incarnation, MemberState
from gossip.wire.messages import Ack, Alive, PacketMessage, Ping, PushPull, PushPullNode
from gossip.wire.serf_values import decode_tags_untrusted, encode_tags
from tests.gossip.machines import (
    ME,
    MY_ADDRESS,
    NON_MEMBER,
    VSN,
    dead,
    name,
    node,
    of_type,
    sent,
    suspect,
)

ELSEWHERE = Address("10.9.9.9", 7946)
STATES = ("alive", "suspect", "dead", "left")


class UserQueue(BroadcastQueue):
    """The rumors of the layer above SWIM. Each is sent once."""

    def __init__(self, backlog: Backlog) -> None:
        super().__init__(size_max=1000, backlog=backlog)

    def draw(self, **packet: object) -> list[bytes]:
        return super().draw(limit=1, **packet)


class SwimBench:
    """A started member of a formed pool, on simulated time. The tag `id` identifies a host.

    The pings that timers send are acked immediately, except those to the addresses in `silent`.
    There is no periodic push/pull by default, and there are no random probes if `probes` is False.
    """

    def __init__(
        self,
        members: int = 0,
        *,
        probes: bool = True,
        incarnation: int = 1,
        tags: dict[str, str] | None = None,
        admit: Admit | None = None,
        admit_pool: AdmitPool | None = None,
        **settings: float,
    ) -> None:
        self.now = 1024.0
        self.effects: list[SwimEffect] = []
        self.silent: set[Address] = set()
        self.round_trips: list[tuple[str, bytes, float]] = []
        self.user_state = b""
        config = GossipConfig(swim=SwimConfig(**{"push_pull_interval_s": 0, **settings}))
        meta, where = encode_tags(tags or {}), MY_ADDRESS
        local = Alive(Incarnation(incarnation), ME, where.packed, where.port, meta, VSN)
        self.context = SwimContext(config, local, rng=Random(1), now=self.now)
        self.table, self.user_rumors = self.context.table, UserQueue(self.context.backlog)
        self.delegate = Delegate(
            rumors=self.user_rumors,
            local_state=lambda: self.user_state,
            ack_payload=lambda: None,
            ping_answered=lambda *sample: self.round_trips.append(sample),
            is_same_host=lambda *metas: _host_count(metas) == 1,
            is_other_host=lambda *metas: _host_count(metas) == 2,
            restart_grace_s=restart_grace_s,
            admit=admit,
            admit_pool=admit_pool,
        )
        self.swim = Swim(
            self.context,
            self.delegate,
            keyring_overhead_bytes=0,
            emit=self.effects.append,
            now=self.now,
        )
        with nullcontext() if probes else patch.object(Prober, "start", lambda *_: None):
            self.swim.start(now=self.now)
        self.swim.adopt(map(node, range(1, members + 1)), now=self.now)
        self.drop_rumors()

    def drop_rumors(self) -> None:
        self.context.rumors.draw(room_bytes=1 << 20, overhead_bytes=0, limit=1, count_max=1 << 20)

    def call(self, method: Callable[..., object], *args: object, **kwargs: object) -> list:
        """Call `method` with the current time, and return its effects."""
        before = len(self.effects)
        method(*args, now=self.now, **kwargs)
        return self.effects[before:]

    def receive(self, message: PacketMessage, source: Address = NON_MEMBER) -> list:
        return self.call(self.swim.handle_message, message, source=source)

    def receive_state(self, *nodes: PushPullNode, join: bool = False) -> list:
        """Deliver a push/pull that a peer has started."""
        return self.call(self.swim.handle_push_pull, PushPull(join, nodes), source=NON_MEMBER)

    def fetch_state(self, source: Address, *nodes: PushPullNode) -> list:
        """Start a push/pull with the peer at `source`, and deliver its reply."""
        stream_id = self.swim.push_pull(source, own_join=False, now=self.now)
        return self.call(self.swim.handle_push_pull_reply, stream_id, PushPull(True, nodes))

    def finish(self, dial: OpenTcpPing, failure: str | None = None) -> list:
        """End a TCP ping with `failure`, or else with its ack."""
        if failure is None:
            return self.call(self.swim.handle_tcp_ack, dial.stream_id, Ack(dial.ping.seq_no))
        return self.call(self.swim.handle_stream_failed, dial.stream_id, failure)

    def step(self) -> list:
        """Advance time to the next deadline, and run the timers."""
        before = len(self.effects)
        self.now = max(self.now, self.swim.next_deadline_at)
        effects = self.call(self.swim.handle_timer)
        for to, ping in addressed(Ping, effects):
            if to not in self.silent:
                self.receive(Ack(ping.seq_no), to)
        for dial in of_type(OpenTcpPing, effects):
            if dial.to not in self.silent:
                self.finish(dial)
        return self.effects[before:]

    def timeline(self, duration_s: float) -> list[tuple[float, SwimEffect]]:
        """Advance time, and return each effect with its delay, rounded to milliseconds."""
        start, timed = self.now, []
        while self.swim.next_deadline_at <= start + duration_s:
            timed += [(round(self.now - start, 3), effect) for effect in self.step()]
        self.now = start + duration_s
        return timed

    def run_for(self, duration_s: float) -> list:
        return [effect for _, effect in self.timeline(duration_s)]

    def delays(self, kind: type, duration_s: float, to: Address | None = None) -> list[float]:
        """Advance time, and return the delay of each effect or sent message of type `kind`."""
        return [
            delay_s
            for delay_s, effect in self.timeline(duration_s)
            if (isinstance(effect, kind) or addressed(kind, [effect]))
            and (to is None or effect.to == to)
        ]

    def next_ping(self) -> tuple[Address, Ping]:
        """Run until a ping is sent, and return its destination and the ping."""
        end = self.now + 10
        while self.swim.next_deadline_at <= end:
            if pings := addressed(Ping, self.step()):
                return pings[0]
        raise AssertionError("no ping was sent")

    def entry(self, number: int) -> MemberEntry | None:
        return self.table.get(name(number))

    def state(self, number: int) -> str | None:
        """Return one of `STATES`, or None if the member is not in the member table."""
        entry = self.entry(number)
        return None if entry is None else MemberState(entry.state).name.lower()

    def put(self, number: int, state: str) -> None:
        """Bring an alive member into one of `STATES`, or into "reaped", and drop all rumors."""
        about, incarnation = name(number), self.entry(number).incarnation
        if state == "suspect":
            self.receive(suspect(about, incarnation, "x"))
        elif state != "alive":
            self.receive(dead(about, incarnation, about if state == "left" else "x"))
        if state == "reaped":
            forget = self.context.tombstones.add
            for _ in range(len(self.table) + 1):
                self.table.next_to_probe(forget_before=self.now + 1, forget=forget)
            assert self.entry(number) is None
        self.drop_rumors()


def addressed(kind: type, effects: Iterable[SwimEffect]) -> list:
    """Return (destination, message) for each sent message of type `kind`."""
    return [(one.to, message) for one in sent(effects) for message in of_type(kind, one.messages)]


def speaking(pmax: int) -> bytes:
    """Return the versions of a member whose highest protocol version is `pmax`."""
    return bytes((1, pmax)) + VSN[2:]


def _host_count(metas: Iterable[bytes]) -> int | None:
    identities = {decode_tags_untrusted(meta).get("id") for meta in metas}
    return None if None in identities else len(identities)
