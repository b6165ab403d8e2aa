"""The state machine that replicates service summaries between servers. No I/O.

A datacenter's *publisher* is its live server with the lowest node ID. It numbers and batches the
changes to its service counts. It sends them to the local servers and to one server in each remote
datacenter, which relays them to the others there. A new publisher starts a new generation with the
full state, because it may have missed its predecessor's messages.

Anti-entropy repairs lost messages: about once a second, every server sends a hash of its positions
to a random server, which replies with its own positions if its hash differs.

| message | receiver's action |
| --- | --- |
| `Hello` | nothing if the hashes match, otherwise `Positions` |
| `Positions` | `Changes` for what the sender is missing, `Want` for what the receiver is missing |
| `Want` | `Changes`, one page per position |
| `Changes` | applies them and requests any next page; if there is a gap, sends `Want` |

Datagrams may be blocked although the servers are alive. If no matching `Hello` arrives from a
datacenter by UDP for `unconfirmed_rounds_max` rounds, anti-entropy with it uses TCP until one does.

Nothing is sent while there is only one datacenter.
"""

from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b
from math import inf
from random import Random
from typing import Final, NamedTuple, Protocol

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.cluster.wan.summaries.codec import (
    Changes,
    Hello,
    Position,
    Positions,
    SummaryMessage,
    Want,
    decode_untrusted,
    encode,
)
from svcmesh.cluster.wan.summaries.counting import ServiceCount
from svcmesh.cluster.wan.summaries.table import NAME_BYTES_MAX, Entry, Table, new_generation
from svcmesh.errors import DecodeError

GONE_MAX: Final = 256
"""Above this, tombstones are dropped once they outnumber the services or the free entries."""


class SummariesConfig(Struct, frozen=True, kw_only=True):
    """Intervals and limits for service summary replication."""

    compare_s: float = 1.0
    """The interval between anti-entropy rounds."""
    compare_again_s: float = 0.25
    """The shorter interval after a round that found a difference."""
    unconfirmed_rounds_max: int = 12
    """The number of rounds with a datacenter after which anti-entropy falls back to TCP."""
    batch_s: float = 0.05
    """How long the first change waits to be batched with others."""
    pause_s: float = 0.5
    """The minimum interval between batches."""
    push_bytes_per_s: float = 65536.0
    """Batches are also delayed to keep the average send rate below this."""
    page_bytes: int = 32768
    """The approximate size of one `Changes` message."""
    reply_bytes: int = 131072
    """The approximate size limit of one reply to a lagging server."""
    generation_pause_s: float = 5.0
    """The delay before starting a new generation in response to a competing publisher."""
    services_max: int = 10_000
    """Per datacenter. Further services are omitted and counted in a metric."""
    datacenters_max: int = 256
    entries_max: int = 200_000
    """The limit across all datacenters."""


class Peer(NamedTuple):
    """A live svcmesh server in the WAN pool."""

    name: str
    datacenter: str
    node_id: str


class Send(Struct, frozen=True):
    """Send a direct message to a member of the WAN pool."""

    to: str
    payload: bytes
    by_stream: bool = False
    """Whether to use TCP, so that replies return on the same connection."""
    is_reply: bool = False
    """Whether it answers the message being handled."""


class Counts(Protocol):
    """The instance counts of the local datacenter's services."""

    def all(self) -> Mapping[str, ServiceCount]:
        """Return the counts of all services that have instances, by lowercase name."""

    def of(self, name: str) -> ServiceCount:
        """Return the counts of the service with this lowercase name, or zeros."""

    @property
    def has_changed(self) -> bool:
        """Whether any service's counts may have changed since the last `take_changed`."""

    def take_changed(self) -> list[str]:
        """Return the services whose counts may have changed since the last call."""


class _Replica(Struct):
    """The local replica of one datacenter's summary.

    A new generation that arrives in pages accumulates in `built`, and replaces `shown` once it has
    caught up with its sender.
    """

    shown: Table
    built: Table | None = None
    built_through: int = 0
    """The sequence number that `built` must reach."""
    asked_at: float = -inf

    @property
    def newest(self) -> Table:
        return self.built or self.shown


class Summaries:
    """One server's state in service summary replication.

    Nothing is published until `is_ready` reports that the local catalog is in sync. Invariant: each
    datacenter's visible summary is complete up to some past point in time.
    """

    def __init__(
        self,
        me: Peer,
        counts: Counts,
        *,
        is_ready: Callable[[], bool],
        now: float,
        rng: Random,
        config: SummariesConfig | None = None,
    ) -> None:
        self.metrics: Counter[str] = Counter()
        self._me, self._counts, self._is_ready = me, counts, is_ready
        self._config, self._rng = config or SummariesConfig(), rng
        self._others: list[Peer] = []
        self._relays: dict[str, Peer] = {}
        """The publisher of each remote datacenter, which relays changes to its other servers."""
        self._local_peers: list[Peer] = []
        self.ignored_senders: Container[str] = ()
        """The servers whose datacenter name belongs to another cluster."""
        self._datacenter_of: dict[str, str] = {}
        self._unconfirmed: Counter[str] = Counter()
        """For each datacenter, the rounds started since a matching `Hello` arrived by UDP."""
        self._known: dict[str, _Replica] = {}
        self._is_elected = False
        self._publishes = False
        """Whether this server published the local datacenter's visible generation."""
        self._quiet_until = -inf
        self._compare_at = now + rng.random() * self._config.compare_s
        self._publish_at = inf
        self._hash: int | None = None

    @property
    def next_deadline_at(self) -> float:
        """When `handle_timer` is due; infinite while no remote server is alive."""
        return min(self._compare_at, self._publish_at) if self._relays else inf

    def entries(self, datacenter: str) -> Iterator[tuple[str, Entry]]:
        """Return a datacenter's summary entries with their lowercase service names, unordered."""
        known = self._known.get(datacenter)
        return iter(()) if known is None else known.shown.present()

    def set_peers(self, alive: Iterable[Peer], datacenters: Iterable[str], *, now: float) -> None:
        """Set the live servers and known datacenters, and elect the local publisher.

        Summaries of datacenters that are no longer known are dropped.
        """
        others = [peer for peer in alive if peer.name != self._me.name]
        self._others = sorted(others)
        self._datacenter_of = {one.name: one.datacenter for one in others}
        self._local_peers = [one for one in self._others if one.datacenter == self._me.datacenter]
        self._relays = {}
        for peer in sorted(self._others, key=lambda one: one.node_id):
            if peer.datacenter != self._me.datacenter:
                self._relays.setdefault(peer.datacenter, peer)
        wanted = {self._me.datacenter, *datacenters}
        self._unconfirmed = Counter({name: self._unconfirmed[name] for name in wanted})
        self._known = {name: one for name, one in self._known.items() if name in wanted}
        for name in sorted(wanted - self._known.keys())[: self._room()]:
            self._known[name] = _Replica(Table())
        self._hash = None
        self._is_elected = all(self._me.node_id < peer.node_id for peer in self._local_peers)
        if not self._is_elected:
            self._publishes = False
        self.note_counts(now=now)

    def note_counts(self, *, now: float) -> None:
        """Schedule publication of changed service counts, if this server is the publisher."""
        if self._is_elected and self._relays and (not self._publishes or self._counts.has_changed):
            self._publish_at = min(
                self._publish_at, max(now + self._config.batch_s, self._quiet_until)
            )

    def handle_timer(self, *, now: float, wall_ms: int) -> list[Send]:
        """Publish changes and start an anti-entropy round, if due. Return the messages to send."""
        effects: list[Send] = []
        if now >= self._publish_at:
            effects += self._publish(now=now, wall_ms=wall_ms)
        if now >= self._compare_at:
            self._compare_at = now + self._config.compare_s
            if self._relays:
                peer = self._rng.choice(self._others)
                self._unconfirmed[peer.datacenter] += 1
                hello = encode(Hello(self._position_hash()), self._me.name)
                # The datagram is sent in any case, so that the peer notices when UDP works again.
                effects.append(Send(peer.name, hello))
                if self._needs_stream(peer.name):
                    effects.append(Send(peer.name, hello, by_stream=True))
        return effects

    def handle_message_untrusted(
        self, payload: bytes, *, now: float, by_stream: bool = False
    ) -> list[Send]:
        """Process a service summary message, and return the messages to send.

        A malformed message is counted and dropped. `by_stream` means that the message arrived on a
        connection that can carry replies.
        """
        try:
            sender, message = decode_untrusted(payload)
        except DecodeError as error:
            self.metrics[f"dropped.{error.reason}"] += 1
            return []
        if sender in self.ignored_senders:
            self.metrics["dropped.summary-of-other-cluster"] += 1
            return []
        match message:
            case Hello(digest):
                is_same = digest == self._position_hash()
                if is_same and not by_stream:
                    del self._unconfirmed[self._datacenter_of.get(sender, "")]
                return [] if is_same else [self._reply(sender, Positions(self._positions()))]
            case Positions(peer_positions):
                return self._answer_positions(sender, peer_positions, now=now)
            case Want(positions):
                return self._pages(sender, positions)
            case Changes():
                return self._apply_changes(sender, message, now=now)

    def _reply(self, to: str, message: SummaryMessage) -> Send:
        return Send(to, encode(message, self._me.name), self._needs_stream(to), is_reply=True)

    def _needs_stream(self, peer: str) -> bool:
        rounds = self._unconfirmed[self._datacenter_of.get(peer, "")]
        return rounds > self._config.unconfirmed_rounds_max

    # -- local datacenter ---------------------------------------------------------------------

    def _publish(self, *, now: float, wall_ms: int) -> list[Send]:
        self._publish_at = inf
        if not self._is_elected or not self._relays:
            return []
        if not self._is_ready():
            self._publish_at = now + self._config.pause_s
            return []
        known = self._known[self._me.datacenter]
        table = known.shown
        free = self._config.services_max - len(table.entries)
        too_many_gone = table.gone > max(GONE_MAX, min(len(table.entries) // 2, free))
        if not self._publishes or too_many_gone:
            before, after = table, 0
            table = known.shown = Table(
                new_generation(known.newest.generation, self._me.node_id, wall_ms=wall_ms)
            )
            known.built = None
            self._publishes = True
            self._counts.take_changed()
            self.metrics["generations"] += 1
            self._put(sorted(self._counts.all()), before, table, wall_ms=wall_ms)
        else:
            after = table.through
            self._put(self._counts.take_changed(), table, table, wall_ms=wall_ms)
            if table.through == after:
                return []
        self._hash = None
        changes, through = table.page(after, self._config.page_bytes)
        message = Changes(
            self._me.datacenter, table.generation, after, through, table.through, False,
            tuple(changes),
        )  # fmt: skip
        return self._push(message, now=now)

    def _put(self, names: Iterable[str], before: Table, table: Table, *, wall_ms: int) -> None:
        """Write the current instance counts of these services to the summary `table`.

        A count that equals its entry in `before` keeps that entry's version. New services that
        exceed a limit are left out.
        """
        for name in names:
            count = self._counts.of(name)
            old = before.entries.get(name)
            if before is table and (ServiceCount(*old[:2]) if old else ServiceCount(0, 0)) == count:
                continue
            has_room = len(table.entries) < self._config.services_max
            if old is None and (not has_room or len(name.encode()) > NAME_BYTES_MAX):
                self.metrics["left_out"] += 1
                continue
            version = wall_ms if old is None else max(wall_ms, old.version + 1)
            if old is not None and old[:2] == count:
                version = old.version
            table.put(name, Entry(*count, version, table.through + 1))

    def _push(self, message: Changes, *, now: float) -> list[Send]:
        near = encode(message, self._me.name)
        far = encode(replace(message, is_to_pass_on=True), self._me.name)
        sent_bytes = len(near) * len(self._local_peers) + len(far) * len(self._relays)
        config = self._config
        self._quiet_until = now + max(config.pause_s, sent_bytes / config.push_bytes_per_s)
        self.metrics["published"] += 1
        return [
            *(Send(peer.name, near) for peer in self._local_peers),
            *(Send(peer.name, far) for peer in self._relays.values()),
        ]

    def _note_rival(self, generation: int, through: int, *, now: float) -> None:
        """Schedule a new generation if a competing publisher is ahead of this one.

        `generation` and `through` describe the local datacenter's summary as a peer reported it.
        """
        shown = self._known[self._me.datacenter].shown
        is_ours = generation == shown.generation and through <= shown.through
        if self._publishes and not is_ours and generation >= shown.generation:
            self._publishes = False
            self._quiet_until = max(now, self._quiet_until) + self._config.generation_pause_s
            self._publish_at = self._quiet_until

    # -- incoming changes ---------------------------------------------------------------------

    def _apply_changes(self, sender: str, message: Changes, *, now: float) -> list[Send]:
        known = self._known.get(message.datacenter)
        if known is None:
            self.metrics["dropped.summary-of-nobody"] += 1
            return []
        if sender not in self._datacenter_of:
            # The sender may belong to another cluster. If not, anti-entropy repeats the changes.
            self.metrics["dropped.summary-of-unknown-sender"] += 1
            return []
        if message.datacenter == self._me.datacenter and self._is_elected:
            self._note_rival(message.generation, message.through, now=now)
            if self._publishes:
                return []
        table = known.newest
        if message.generation < table.generation:
            return []
        if message.generation > table.generation:
            table = Table(message.generation)
        if message.after > table.through:
            return self._want(sender, message.datacenter, table, now=now)
        if not self._has_room_for(message, known):
            return []
        if message.through <= table.through and table is known.newest:
            return []
        table.append(message.changes, message.through)
        self._hash = None
        self._show(known, table, message.latest)
        known.asked_at = -inf
        effects: list[Send] = []
        if message.is_to_pass_on and self._is_elected:
            onward = encode(replace(message, is_to_pass_on=False), self._me.name)
            effects += (Send(peer.name, onward) for peer in self._local_peers)
        if table.through < message.latest:
            effects += self._want(sender, message.datacenter, table, now=now)
        return effects

    def _show(self, known: _Replica, table: Table, latest: int) -> None:
        """Serve the summary `table` once it has reached the sender's `latest` sequence number.

        Until then, keep it in `known.built` and go on serving the previous summary.
        """
        if table is known.shown:
            return
        is_new = table is not known.built
        known.built_through = latest if is_new else max(known.built_through, latest)
        if table.through >= known.built_through:
            known.shown, known.built = table, None
        else:
            known.built = table

    def _has_room_for(self, message: Changes, known: _Replica) -> bool:
        """Return True if the message fits the size limits. Otherwise count it as dropped."""
        coming = len(message.changes)
        here = len(known.newest.entries) if message.generation == known.newest.generation else 0
        if here + coming <= 2 * self._config.services_max:
            everything = sum(
                len(one.shown.entries) + (0 if one.built is None else len(one.built.entries))
                for one in self._known.values()
            )
            if everything + coming <= self._config.entries_max:
                return True
        self.metrics["dropped.summary-too-large"] += 1
        return False

    # -- repair -------------------------------------------------------------------------------

    def _positions(self) -> tuple[Position, ...]:
        return tuple(
            Position(name, one.newest.generation, one.newest.through)
            for name, one in sorted(self._known.items())
        )

    def _position_hash(self) -> int:
        if self._hash is None:
            text = repr([tuple(one) for one in self._positions() if one.generation])
            self._hash = int.from_bytes(blake2b(text.encode(), digest_size=6).digest())
        return self._hash

    def _answer_positions(
        self, sender: str, peer_positions: Sequence[Position], *, now: float
    ) -> list[Send]:
        self._compare_at = min(self._compare_at, now + self._config.compare_again_s)
        by_datacenter = {one.datacenter: one for one in peer_positions}
        lacking: list[Position] = []
        wanted: list[Position] = []
        for name, known in self._known.items():
            local = known.newest
            other = by_datacenter.get(name, Position(name, 0, 0))
            where = (local.generation, local.through)
            if where > other[1:]:
                lacking.append(other)
            elif where < other[1:]:
                if name == self._me.datacenter and self._is_elected:
                    self._note_rival(other.generation, other.through, now=now)
                if now - known.asked_at >= self._config.compare_s:
                    known.asked_at = now
                    wanted.append(Position(name, *where))
        effects = self._pages(sender, lacking)
        if wanted:
            effects.append(self._reply(sender, Want(tuple(wanted))))
        return effects

    def _want(self, sender: str, datacenter: str, table: Table, *, now: float) -> list[Send]:
        known = self._known[datacenter]
        if now - known.asked_at < self._config.compare_s:
            return []
        known.asked_at = now
        position = Position(datacenter, table.generation, table.through)
        return [self._reply(sender, Want((position,)))]

    def _pages(self, to: str, wanted: Iterable[Position]) -> list[Send]:
        """Return messages with the summary changes that server `to` lacks, given its positions.

        Each datacenter gets at most one page, and the total is limited to about `reply_bytes`.
        """
        effects: list[Send] = []
        left_bytes = self._config.reply_bytes
        for position in wanted:
            known = self._known.get(position.datacenter)
            if known is None or left_bytes <= 0:
                continue
            table = known.newest
            if position[1:] >= (table.generation, table.through):
                continue
            after = position.through if position.generation == table.generation else 0
            changes, through = table.page(after, min(left_bytes, self._config.page_bytes))
            latest = table.through if known.built is None else known.built_through
            message = Changes(
                position.datacenter, table.generation, after, through, max(through, latest), False,
                tuple(changes),
            )  # fmt: skip
            effects.append(self._reply(to, message))
            left_bytes -= len(effects[-1].payload)
        return effects

    def _room(self) -> int:
        return max(0, self._config.datacenters_max - len(self._known))
