"""The replication core of the catalog: rumors out at once, differences repaired in the background.

One agent's replica. It is fed own writes, the member table, messages and time, and returns what to
send and what has become known (`changes.py`). Here these meet: own writes and rumors are
`publishing.py`'s, repair is `anti_entropy.py`'s, the records themselves `local_state.py`'s, names and ids
`identity.py`'s and `name_conflict.py`'s.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Any, Final, assert_never

from svcmesh.catalog.records import Body, Kind, NodeId
from svcmesh.catalog.replica.anti_entropy import AntiEntropy
from svcmesh.catalog.replica.broadcast import rumor_targets
from svcmesh.catalog.replica.changes import (
    AnswerSource,
    CatalogDropped,
    CatalogEffect,
    ClockDrift,
    EpochRaised,
    IdentityContested,
    IdentityRestored,
    NodeBound,
    NodeHealthChanged,
    NodeUnbound,
    ReadinessChanged,
    SendCatalog,
)
from svcmesh.catalog.replica.codec import (
    encode_envelope,
    read_envelope_untrusted,
    unpack_envelope_untrusted,
)
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin, RecordKey
from svcmesh.catalog.replica.fields import EPOCH_MAX
from svcmesh.catalog.replica.hlc import PeerClocks
from svcmesh.catalog.replica.identity import BindingChange, Bindings
from svcmesh.catalog.replica.local_state import ReplicaState
from svcmesh.catalog.replica.messages import (
    Buckets,
    CatalogMessage,
    Compare,
    Contested,
    Envelope,
    ExternalPage,
    Page,
    Pages,
    Same,
    Summaries,
    WantExternal,
    Wants,
)
from svcmesh.catalog.replica.name_conflict import NameConflictTracker
from svcmesh.catalog.replica.node_records import NodeRecordStore
from svcmesh.catalog.replica.peer_consistency import PeerAgreement
from svcmesh.catalog.replica.persistence import SavedVersion
from svcmesh.catalog.replica.publishing import Publisher
from svcmesh.catalog.replica.syncing import SyncState
from svcmesh.errors import DecodeError
from svcmesh.lib.loop.bounded_dict import RepeatSuppressor

HOUSEKEEPING_S = 10.0
"""Between looks for old tombstones and nodes that nobody knows."""

DRIFT_REPORT_S = 600.0
CONTEST_ANSWER_S = 1.0

NEW_PEER_REPAIR_S = 0.05
"""A new peer is compared with this soon, instead of at the next round."""

RUMORS_KEPT: Final = 32
RUMOR_BYTES_MAX: Final = 2048
"""Of those: a datagram holds less."""


class Replica:
    """One agent's copy of the catalog.

    Methods that take `now` (monotonic seconds) return effects in order; none raises for what a peer
    sent. `wall_ms` is the wall clock, for external records and for telling how far clocks differ.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        *,
        name: str,
        node_id: NodeId,
        epoch: int,
        expects_peers: bool,
        known: Iterable[str] = (),
        now: float,
        rng: Random,
        own_store: Callable[..., NodeRecordStore] = NodeRecordStore,
    ) -> None:
        """Start empty, our own name and id bound to us.

        Args:
            config: Intervals, budgets and bounds.
            name: Our node name.
            node_id: Our node id.
            epoch: This run's, above that of any earlier run of this node id.
            expects_peers: Whether there is a cluster to synchronise with; if not we are ready.
            known: Names of the peers of an earlier run.
            now: Monotonic seconds.
            rng: Chooses peers and nothing else.
            own_store: Makes the store of own records; in simulations, replicas share theirs.
        """
        self._config, self._name, self._id, self._rng = config, name, node_id, rng
        self._effects: list[CatalogEffect] = []
        self._counts: Counter[str] = Counter()
        self._wall_ms = 0
        self._rumors: deque[list[Any]] = deque(maxlen=RUMORS_KEPT)
        """The last ones, as they came. Each comes from several peers, and is news only once."""
        self._bindings = Bindings(name)
        self._contest = NameConflictTracker(config, name=name, node_id=node_id)
        self._holdings = ReplicaState(
            config,
            node_id=node_id,
            is_bound=self._bindings.is_bound,
            emit=self._emit,
            own_store=own_store,
        )
        self.external = self._holdings.external
        """External records, to be read and saved; they are written here."""
        self._publisher = Publisher(config, self._holdings, node_id=node_id, epoch=epoch, now=now)
        self._sync = SyncState(
            config,
            peers=lambda: self._bindings.peers,
            expects_peers=expects_peers,
            known=(peer for peer in known if peer != name),
            now=now,
        )
        self._exchange = AntiEntropy(
            config, self._holdings, send=self._send, progress=self._sync, now=now, rng=rng
        )
        self._announced = (False, False)
        """What the surroundings know of `is_ready` and `is_alone`."""
        self._repair_at = now + rng.random() * config.repair_interval_s
        self._quiet_at = now + config.quiet_repair_interval_s
        """When we are to compare less often, if nothing changes until then."""
        self._housekeeping_at = now + HOUSEKEEPING_S
        self._next_peer: str | None = None
        self._contest_answered = RepeatSuppressor(CONTEST_ANSWER_S)
        self._epoch_raised_at = now - config.epoch_raise_s
        self._clocks = PeerClocks()
        self._drift_reported = RepeatSuppressor(DRIFT_REPORT_S)
        self._rebind(self._bindings.alive(name, node_id, is_peer=True))

    # -- what we know -----------------------------------------------------------------------

    @property
    def is_ready(self) -> bool:
        """Whether we have what the others have, or nobody to ask."""
        return self._sync.is_ready

    @property
    def is_alone(self) -> bool:
        """Whether there should be others, and none has been heard of for long."""
        return self._sync.is_alone

    @property
    def heard_at(self) -> float:
        """When a peer was last heard of; at first, when we started."""
        return self._sync.heard_at

    @property
    def clock_drift_s(self) -> float:
        """Our wall clock against the median of the peers'; positive: ours is ahead."""
        return self._clocks.drift_s

    @property
    def epoch(self) -> int:
        """Under which this run of the agent publishes its records."""
        return self._publisher.epoch

    @property
    def fingerprint(self) -> int:
        """64 bits that are equal on two agents exactly when they have the same."""
        return self._holdings.digest.total

    @property
    def peers(self) -> Mapping[str, PeerAgreement | None]:
        """Every peer with the latest comparison; None where there has been none yet."""
        compared = self._exchange.agreements.peers
        return {name: compared.get(name) for name in self._bindings.peers}

    @property
    def agrees(self) -> bool | None:
        """Whether all peers had what we had when compared last; None before that."""
        compared = [peer.agrees for peer in self.peers.values() if peer is not None]
        return all(compared) if compared or not self._bindings.peers else None

    def lag_s(self, *, now: float) -> float:
        """How long we have lacked what a peer was seen to have; 0 when we lack nothing."""
        return self._exchange.agreements.lag_s(self._holdings.lacks, now=now)

    @property
    def metrics(self) -> dict[str, int]:
        """Counters since the start."""
        return {
            "comparisons": self._exchange.comparisons,
            "external_rebuilds": self._exchange.rebuilds,
            "records_published": self._publisher.records_published,
            **self._counts,
        }

    def records(self, node_id: NodeId) -> dict[RecordKey, Body]:
        """Live records of one node, bound or not."""
        log = self._holdings.own.log(node_id)
        entries: Iterable[Entry] = () if log is None else log.entries()
        return {entry.key: entry.body for entry in entries if entry.body is not None}

    @property
    def next_deadline_at(self) -> float:
        """When `handle_timer` is due."""
        at = min(self._repair_at, self._housekeeping_at, self._sync.deadline_at)
        for other in (self._publisher.flush_at, self._contest.deadline_at):
            if other is not None and other < at:
                at = other
        return at

    # -- writes -----------------------------------------------------------------------------

    def put_own(self, body: Body, *, now: float) -> list[CatalogEffect]:
        """Publish a record of our own node. The same body again has no effect.

        Raises:
            RecordTooLargeError, CatalogFullError: Nothing has changed.
        """
        self._publisher.put_own(body, now=now)
        return self._take_effects()

    def delete_own(self, kind: Kind, record_id: str, *, now: float) -> list[CatalogEffect]:
        """Withdraw a record of our own node. One that is not there has no effect."""
        self._publisher.delete_own(kind, record_id, now=now)
        return self._take_effects()

    def put_external(
        self, records: Iterable[tuple[str, Body]], *, now: float, wall_ms: int
    ) -> list[CatalogEffect]:
        """Publish records of nodes without an agent, each with the node's name.

        The same body again has no effect.

        Raises:
            RecordTooLargeError, CatalogFullError: Nothing has changed.
        """
        self._publisher.put_external(records, now=now, wall_ms=wall_ms)
        return self._take_effects()

    def delete_external(
        self, node_name: str, kind: Kind, record_id: str, *, now: float, wall_ms: int
    ) -> list[CatalogEffect]:
        """Withdraw a record of a node without an agent, whoever wrote it."""
        self._publisher.delete_external(node_name, kind, record_id, now=now, wall_ms=wall_ms)
        return self._take_effects()

    # -- external records on disk ---------------------------------------------------------------

    def restore_external(
        self,
        records: Iterable[tuple[Origin, Entry]],
        versions: Iterable[SavedVersion],
        *,
        now: float,
    ) -> list[CatalogEffect]:
        """Take in what an earlier run has saved; from now on changes are there to be saved.

        Call it before anything else is written or received.
        """
        self._holdings.external.restore(records, versions, now=now)
        return self._take_effects()

    # -- the member table -------------------------------------------------------------------

    def member_alive(
        self, name: str, node_id: NodeId, *, is_peer: bool, is_away: bool = False, now: float
    ) -> list[CatalogEffect]:
        """A member of our data center joined, came back, or changed its tags."""
        was_peer = self._bindings.is_peer(name)
        self._rebind(self._bindings.alive(name, node_id, is_peer=is_peer, is_away=is_away))
        if not was_peer and self._bindings.is_peer(name):
            self._sync.meet(name, now=now)
            self._note_change(now)
            self._next_peer = name
            self._compare_soon(now=now)
            self._follow_up(now=now)
        return self._take_effects()

    def expect_nobody(self, *, any_more: bool = False, now: float) -> list[CatalogEffect]:
        """Those whom we were to join are ourselves: there is nobody to wait for."""
        self._sync.expect_nobody(any_more=any_more)
        self._follow_up(now=now)
        return self._take_effects()

    def adopt_members(self, other: "Replica") -> None:
        """Know the members that another agent knows, as if we had heard of them long ago.

        A simulated pool begins with it that has stood for long. We must have no records yet.
        """
        self._bindings.adopt(other._bindings)
        self._sync.adopt()
        other._sync.adopt()

    def member_failed(self, name: str, *, now: float) -> list[CatalogEffect]:
        """A member was declared dead."""
        self._rebind(self._bindings.failed(name))
        self._contest.handle_death(name, now=now)
        self._exchange.agreements.forget(name)
        return self._take_effects()

    def member_gone(self, name: str, *, now: float) -> list[CatalogEffect]:
        """A member left or was reaped: its own records go with it."""
        self._rebind(self._bindings.gone(name))
        self._contest.handle_death(name, now=now)
        self._exchange.forget_peer(name)
        return self._take_effects()

    def _rebind(self, changes: Iterable[BindingChange]) -> None:
        for change in changes:
            self._emit(change)
            match change:
                case NodeBound():
                    self._holdings.bind(change.node_id)
                case NodeUnbound():
                    self._holdings.unbind(change.node_id)
                case NodeHealthChanged():
                    # Nobody writes when a node dies: health is the view's to derive.
                    continue

    # -- time -------------------------------------------------------------------------------

    def handle_timer(self, *, now: float, wall_ms: int) -> list[CatalogEffect]:
        """Do what is due. An early call does nothing."""
        self._wall_ms = wall_ms
        self._publisher.seal_republication()
        self._sync.handle_timer(now=now)
        if self._contest.handle_timer(now=now):
            self._emit(IdentityRestored())
            self._sync.let_in(now=now)
            self._holdings.hide_own(False)
            self._publisher.schedule_flush(now)
        if self._publisher.flush_at is not None and now >= self._publisher.flush_at:
            self._flush(now=now)
        if now >= self._repair_at:
            self._repair_at = now + self._repair_pause_s(now)
            self._start_round(now=now)
        if now >= self._housekeeping_at:
            self._housekeeping_at = now + HOUSEKEEPING_S
            self._keep_house(now=now)
        self._follow_up(now=now)
        return self._take_effects()

    def _flush(self, *, now: float) -> None:
        peers = self._bindings.peers
        rumors = self._publisher.flush(peers=len(peers), hides_own=self._contest.is_lost, now=now)
        if rumors:
            self._note_change(now)
        for rumor in rumors:
            self._spread(rumor)

    def _repair_pause_s(self, now: float) -> float:
        interval_s = self._config.repair_interval_s
        if now >= self._quiet_at:
            interval_s = max(interval_s, self._config.quiet_repair_interval_s)
        return interval_s * (0.8 + 0.4 * self._rng.random())

    def _note_change(self, now: float) -> None:
        """Compare more often for a while: somebody may lack what is new."""
        was_quiet = now >= self._quiet_at
        self._quiet_at = now + self._config.quiet_repair_interval_s
        if was_quiet:
            self._repair_at = min(self._repair_at, now + self._repair_pause_s(now))

    def _start_round(self, *, now: float) -> None:
        peers = self._bindings.peers
        if not peers:
            return
        peer, self._next_peer = self._next_peer or self._exchange.to_confirm, None
        if not self.is_ready:
            peer = self._sync.next_to_ask(self._rng) or peer
        if self._contest.is_lost:
            peer = self._contest.said_by
        if peer is None or not self._bindings.is_peer(peer):
            peer = self._rng.choice(peers)
        self._exchange.start_round(peer, now=now)

    def _keep_house(self, *, now: float) -> None:
        self._holdings.forget(
            deletes_before=now - self._config.tombstone_s,
            unbound_before=now - self._config.unbound_s,
        )
        self._exchange.forget_late(now=now)
        drift_s = self._clocks.drift_s
        is_large = abs(drift_s) > self._config.drift_warning_s
        if is_large and self._drift_reported.is_due(now=now):
            self._emit(ClockDrift(drift_s))

    # -- messages ---------------------------------------------------------------------------

    def handle_message_untrusted(
        self, payload: bytes, *, now: float, wall_ms: int
    ) -> list[CatalogEffect]:
        """Take a direct message, its first byte included."""
        try:
            said_by, words = unpack_envelope_untrusted(
                payload, bytes_max=self._config.message_bytes_max
            )
            if words in self._rumors:
                return []
            envelope = read_envelope_untrusted(said_by, words)
        except DecodeError as error:
            self._drop(error.reason, str(error))
            return self._take_effects()
        self._note_rumor(envelope, words, size_bytes=len(payload))
        return self.handle_envelope(envelope, now=now, wall_ms=wall_ms)

    def _note_rumor(self, envelope: Envelope, words: list[Any], *, size_bytes: int) -> None:
        message, sender = envelope.message, envelope.sender
        is_rumor = isinstance(message, Pages) and message.pass_on and size_bytes <= RUMOR_BYTES_MAX
        # What we do not take from this sender, the next one may tell.
        if (
            is_rumor
            and self._bindings.is_peer(sender)
            and self._bindings.contest(sender, envelope.sender_id) is None
        ):
            self._rumors.appendleft(words)

    def handle_envelope(
        self, envelope: Envelope, *, now: float, wall_ms: int
    ) -> list[CatalogEffect]:
        """Take a direct message that has been read."""
        self._wall_ms = wall_ms
        self._publisher.seal_republication()
        peer, message = envelope.sender, envelope.message
        contest = self._bindings.contest(peer, envelope.sender_id)
        if contest is not None:
            if self._contest_answered.is_due(now=now):
                self._emit(AnswerSource(encode_envelope(self._envelope(contest))))
            self._drop("catalog-contested-sender", peer)
        elif not self._bindings.is_peer(peer):
            self._drop("catalog-unknown-sender", peer)
        else:
            self._clocks.note(peer, theirs_ms=envelope.wall_ms, ours_ms=wall_ms)
            if self._sync.hear(now=now):
                self._next_peer = peer
                self._compare_soon(now=now)
            self._handle(peer, message, now=now)
            self._follow_up(now=now)
        return self._take_effects()

    def _handle(self, peer: str, message: CatalogMessage, *, now: float) -> None:
        exchange = self._exchange
        if not isinstance(message, Compare | Same):
            # Whatever else is said is about something that somebody lacks.
            self._note_change(now)
        if isinstance(message, Same | Buckets):
            self._contest.handle_answer(peer, now=now)
        match message:
            case Pages() if message.is_answer:
                self._count(exchange.handle_answer(peer, message.pages, now=now))
            case Pages():
                self._handle_rumor(peer, message, now=now)
            case Compare():
                exchange.handle_compare(peer, message, now=now)
            case Same():
                exchange.handle_same(peer, message, now=now)
            case Buckets():
                exchange.handle_buckets(peer, message, now=now)
            case Summaries():
                exchange.handle_summaries(peer, message, now=now)
            case Wants():
                exchange.handle_wants(peer, message)
            case WantExternal():
                exchange.handle_want_external(peer, message)
            case ExternalPage():
                exchange.handle_external_page(peer, message, now=now)
            case Contested():
                self._handle_contested(peer, message, now=now)
            case _:
                assert_never(message)

    def _handle_rumor(self, peer: str, rumor: Pages, *, now: float) -> None:
        news = self._holdings.apply(rumor.pages, now=now)
        if not news:
            return
        self._count(news)
        if rumor.pass_on:
            self._spread(Pages(tuple(news), is_answer=False, pass_on=True), but_not=peer)

    def _handle_contested(self, peer: str, message: Contested, *, now: float) -> None:
        if not self._contest.hear(message, peer, now=now):
            return
        self._emit(IdentityContested(message.what, self._name, self._id, message.holder))
        self._holdings.hide_own(True)
        self._sync.shut_out()

    def _follow_up(self, *, now: float) -> None:
        """Act on what handling something has shown about ourselves."""
        if self._announced != (self.is_ready, self.is_alone):
            self._announced = (self.is_ready, self.is_alone)
            self._emit(ReadinessChanged(*self._announced))
        if self._sync.is_asking and self._bindings.peers and self._exchange.is_idle(now=now):
            self._compare_soon(now=now)
        claimed = self._holdings.claimed_epoch
        if claimed is not None:
            self._holdings.claimed_epoch = None
            self._outrank(claimed, now=now)

    def _compare_soon(self, *, now: float) -> None:
        soon = now + NEW_PEER_REPAIR_S * (1 + self._rng.random())
        self._repair_at = min(self._repair_at, soon)

    def _outrank(self, claimed: int, *, now: float) -> None:
        """Another run of this node has written records: raise our epoch above its."""
        is_soon = now - self._epoch_raised_at < self._config.epoch_raise_s
        if is_soon or self._contest.is_lost or claimed >= EPOCH_MAX:
            return
        self._epoch_raised_at = now
        self._publisher.start_epoch(max(claimed, self.epoch) + 1)
        self._emit(EpochRaised(self.epoch))
        self._publisher.schedule_flush(now)

    # -- effects ----------------------------------------------------------------------------

    def _spread(self, message: Pages | Summaries, *, but_not: str = "") -> None:
        targets = rumor_targets(self._bindings.peers, self._config, rng=self._rng)
        self._send_all([peer for peer in targets if peer != but_not], message)

    def _send(self, peer: str, message: CatalogMessage) -> None:
        self._send_all((peer,), message)

    def _send_all(self, peers: Iterable[str], message: CatalogMessage) -> None:
        envelope = self._envelope(message)
        payload = encode_envelope(envelope)
        self._effects += [SendCatalog(peer, payload, envelope) for peer in peers]

    def _envelope(self, message: CatalogMessage) -> Envelope:
        return Envelope(self._name, self._id, self._wall_ms, message)

    def _count(self, news: Iterable[Page]) -> None:
        self._counts["records_received"] += sum(len(page.entries) for page in news)

    def _drop(self, reason: str, detail: str) -> None:
        self._emit(CatalogDropped(reason, detail))

    def _emit(self, effect: CatalogEffect) -> None:
        if isinstance(effect, CatalogDropped):
            self._counts[f"dropped.{effect.reason}"] += 1
        self._effects.append(effect)

    def _take_effects(self) -> list[CatalogEffect]:
        effects, self._effects = self._effects, []
        return effects
