"""Broadcast along the tree (`tree.py`), so that each agent receives a change about once.

A change first travels up to the root, and then down to every agent. On the way up, each agent
limits how often it sends, so under load the changes of many origins share packets. On the way down,
packets are forwarded immediately.

Every hop is acknowledged. If a peer does not acknowledge in time, the sender bypasses it, by
sending to the peer's parent or children itself. It also retransmits to a child, at first directly
and then through another agent as well.

A sender has a window for each peer (`flow_control.py`), and so sends no faster than that peer
acknowledges. A peer that still acknowledges other packets is only busy, or has lost one. It gets a
retransmission before it is bypassed, because bypassing multiplies the traffic. If a child stops
acknowledging, its descendants get the waiting packets at once.

A peer that keeps acknowledging, but cannot keep up, would delay everything behind it. It is
therefore also bypassed for each packet that is still unacknowledged `SLOW_PEER_S` after it was
queued. It still gets the packets on their way down, at its own pace.

A child may not know all of its descendants, for example just after a join. Its acknowledgment
therefore has a checksum of them. If the sender computes a different one, it bypasses the child too.

An agent may crash after acknowledging a change that it has only queued. An origin therefore sends
its change up a second time if the change has not come back down (its echo) within `ECHO_TIMEOUT_S`
plus `ECHO_ROUND_TRIPS` round-trip times.

An agent that sends datagrams but receives none would bypass every member, and so multiply each of
its changes. If it receives nothing while it sends to `SILENT_PEERS_MAX` different peers and waits
for them, it neither bypasses nor retransmits, until it receives something.

All of this is best effort, with bounded queues. Anti-entropy repairs whatever is still missing.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from itertools import count
from math import inf
from random import Random
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Ack, CatalogMessage, Detour, Page, Pages, Relay
from svcmesh.catalog.replica.sending.flow_control import Lane, PageQueue, SendWindow, lane_of
from svcmesh.catalog.replica.sending.tree import BroadcastTree
from svcmesh.lib.loop.bounded_dict import BoundedDict
from svcmesh.lib.loop.send_budget import SendBudget

ATTEMPTS_MAX: Final = 4
"""Transmissions to a child that does not acknowledge. The timeout doubles with each."""
DIRECT_ATTEMPTS: Final = 2
"""Later transmissions are also sent through a random peer."""
BYPASSES_MAX: Final = 3
"""The most levels of descendants that one agent bypasses. Limits an isolated agent's work."""
SILENT_PEERS_MAX: Final = 8
"""If this many peers time out and no packet arrives, the fault is assumed to be local."""

SLOW_PEER_S: Final = 0.3
"""Added to two of the shortest round trips. A change can meet a slow peer twice: up and down."""
ACK_TIMEOUT_MAX_S: Final = 1.0
ECHO_TIMEOUT_S: Final = 1.0
ECHO_ROUND_TRIPS: Final = 6
"""Added to `ECHO_TIMEOUT_S`, for the hops to the root and back."""
ROUND_TRIP_WEIGHT: Final = 1 / 8
"""The weight of a new sample in the smoothed round-trip time, as in RFC 6298."""

PAGES_PER_STEP: Final = 64
"""A large batch is sent in steps of about this many pages per lane, so that the agent reads
acknowledgments in between."""
FORWARDED_MAX: Final = 512
"""The number of forwarded packets that are remembered, so that duplicates are not forwarded."""
BROADCAST_PAGES_MAX: Final = 8192
"""The number of pages that the root remembers, so that it broadcasts a resent page only once."""


class _Transfer(Struct):
    """A packet that one peer has not acknowledged yet. It may still wait for the peer's window.

    On the way up, the peer is an ancestor, and on the way down a descendant. If the root does not
    acknowledge an upward packet, this agent starts the downward broadcast itself, and sends the
    root a downward copy in a separate transfer.
    """

    peer: str
    message: Relay
    lane: Lane
    bypassed: _Transfer | None
    """The transfer to the peer's parent, if this one bypasses that parent."""
    is_passed_on: bool = False
    """Whether the peer has acknowledged the packet, and knows its descendants."""
    is_bypassed: bool = False
    """Whether the peer's children, or on the way up its parent, were sent the packet too."""
    is_finished: bool = False
    sent_at: list[float] = field(default_factory=list)
    """The time of each attempt."""

    @property
    def is_needless(self) -> bool:
        """Whether the packet has taken another way up, or a bypassed ancestor has passed it on."""
        if self.message.depth is None:
            return self.is_bypassed
        bypassed = self.bypassed
        return bypassed is not None and (bypassed.is_passed_on or bypassed.is_needless)


def _levels(bypassed: _Transfer | None) -> int:
    """Return how many levels of descendants are skipped by bypassing a transfer's peer."""
    return 0 if bypassed is None else 1 + _levels(bypassed.bypassed)


_TransferKey = tuple[int, str]
"""A packet's number and its recipient."""


class TreeRelay:
    """One agent's part in the tree broadcast.

    Messages go out through `send(peers, message)`. Pages that travel down are passed to
    `deliver(sender, pages, now)`, possibly more than once. `sender` is None if this agent has
    started their way down.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        *,
        name: str,
        peers: Callable[[], Sequence[str]],
        send: Callable[[Sequence[str], CatalogMessage], None],
        deliver: Callable[[str | None, Sequence[Page], float], None],
        now: float,
        rng: Random,
    ) -> None:
        self.tree = BroadcastTree().with_member(name)
        """This agent and its peers. The caller replaces it when the member list changes."""
        self.timeouts = 0
        """The number of transmissions that were not acknowledged in time."""
        self._config, self._name, self._rng = config, name, rng
        self._peers, self._send, self._deliver = peers, send, deliver
        self._queues = {lane: PageQueue(lane, config) for lane in Lane}
        """The pages for the next batches."""
        self._flush_at = inf
        self._awaiting_echo: OrderedDict[int, tuple[float, Page]] = OrderedDict()
        """Own pages that have not come back down, oldest first, with their deadlines."""
        self._budget = SendBudget.full(config.batch_rate_per_s, config.batch_burst, now=now)
        self._numbers = count()
        self._windows: dict[tuple[str, Lane], SendWindow[_Transfer]] = {}
        """Only those with a packet in flight."""
        self._transfers: dict[_TransferKey, _Transfer] = {}
        """The packets in flight."""
        self._deadlines: list[tuple[float, _TransferKey]] = []
        """A heap of the transfers' deadlines. The first is never that of a finished transfer."""
        self._started: deque[tuple[float, list[_Transfer]]] = deque()
        """When each recent packet was queued, and its transfers."""
        self._round_trip_s = 0.0
        self._round_trip_s_min = ACK_TIMEOUT_MAX_S
        """Unlike the smoothed time, this does not rise because of a slow peer."""
        self._received_at = -inf
        """When the last packet or acknowledgment arrived."""
        self._silent_peers: set[str] = set()
        """The peers that have not acknowledged a packet that was sent after `_received_at`."""
        self._forwarded: BoundedDict[int, None] = BoundedDict(FORWARDED_MAX)
        self._broadcast_pages: BoundedDict[int, None] = BoundedDict(BROADCAST_PAGES_MAX)

    @property
    def deadline_at(self) -> float:
        """When `handle_timer` is due, or infinity if there is nothing to send or to wait for."""
        ack_at = self._deadlines[0][0] if self._deadlines else inf
        return min(self._flush_at, ack_at, self._echo_deadline_at, self._slow_at)

    def submit(self, pages: Sequence[Page], *, now: float) -> None:
        """Queue pages for broadcast, with this agent as their origin in the tree.

        `handle_timer` sends them. It is due immediately, unless the rate limit delays the batch.
        """
        deadline_at = now + ECHO_TIMEOUT_S + ECHO_ROUND_TRIPS * self._round_trip_s
        for page in pages:
            self._awaiting_echo[_identity(page)] = deadline_at, page
        self._enqueue(pages, now)

    def handle_timer(self, *, now: float) -> None:
        """Send the next batch if it is due, and handle timeouts.

        This agent's own pages are queued again if they have not come back down the tree in time.
        Peers that have not acknowledged a packet in time are bypassed.
        """
        while self._echo_deadline_at <= now:
            _, (_, page) = self._awaiting_echo.popitem(last=False)
            if not self._hears_no_peer:
                self._enqueue([page], now)
        if now >= self._flush_at:
            self._flush(now)
        overdue: list[_Transfer] = []
        while self._deadlines and self._deadlines[0][0] <= now:
            overdue.append(self._transfers[heappop(self._deadlines)[1]])
            self._drop_finished_deadlines()
        self._silent_peers.update(one.peer for one in overdue if self._received_at < one.sent_at[0])
        for transfer in overdue:
            self._handle_timeout(transfer, now)
        while self._slow_at <= now:
            self._bypass_slow_peers(self._started.popleft()[1], now)

    def handle_relay(self, peer: str, message: Relay, *, now: float) -> None:
        """Acknowledge a packet and pass it on, up or down the tree."""
        self._record_receipt(now)
        depth = message.depth
        checksum = 0 if depth is None else self.tree.subtree(self._name, depth).checksum
        self._send((peer,), Ack(message.number, message.attempt, checksum))
        if depth is None:
            self._enqueue(message.pages, now)
            return
        # Ancestors at `depth` or deeper are unknown to the sender, so send them a copy.
        if skipped := self.tree.ancestors(self._name)[depth:]:
            self._send(skipped, Pages(message.pages, is_answer=False))
        self._accept(peer, message.pages, depth, now)

    def handle_ack(self, peer: str, ack: Ack, *, now: float) -> None:
        """Record that `peer` has received a packet.

        If the checksum shows that `peer` and this agent disagree about `peer`'s descendants, also
        send the packet directly to the children that this agent expects `peer` to have.
        """
        self._record_receipt(now)
        transfer = self._transfers.get((ack.number, peer))
        if transfer is None or ack.attempt >= len(transfer.sent_at):
            return
        sample_s = now - transfer.sent_at[ack.attempt]
        self._round_trip_s += ROUND_TRIP_WEIGHT * (sample_s - self._round_trip_s)
        self._round_trip_s_min = min(self._round_trip_s_min, sample_s)
        window = self._windows[peer, transfer.lane]
        window.acknowledged_at, window.is_stalled = now, False
        self._finish(transfer, now)
        depth = transfer.message.depth
        if depth is not None and ack.checksum != self.tree.subtree(peer, depth).checksum:
            self._bypass_child(transfer, now)
        else:
            transfer.is_passed_on = True

    def handle_detour(self, detour: Detour) -> None:
        """Send pages to the member `detour.to`, on behalf of an agent that cannot reach it."""
        if detour.to != self._name and detour.to in self.tree:
            self._send((detour.to,), Pages(detour.pages, is_answer=False))

    # -- up ---------------------------------------------------------------------------------

    @property
    def _echo_deadline_at(self) -> float:
        return next(iter(self._awaiting_echo.values()))[0] if self._awaiting_echo else inf

    def _enqueue(self, pages: Sequence[Page], now: float) -> None:
        is_root = self.tree.parent(self._name) is None
        for page in pages:
            # An origin resends a page whose echo is late, which must not add to an overload.
            if is_root and _identity(page) in self._broadcast_pages:
                continue
            if self._queues[lane_of((page,), self._config)].put(page) and is_root:
                self._broadcast_pages[_identity(page)] = None
        if any(self._queues.values()):
            self._flush_at = min(self._flush_at, self._budget.free_at(now=now))

    def _flush(self, now: float) -> None:
        """Send the next step of a batch. The batch ends when the queues are empty."""
        config, parent = self._config, self.tree.parent(self._name)
        for queue in self._queues.values():
            left = max(0, len(queue) - PAGES_PER_STEP)
            while len(queue) > left:
                if parent is None:
                    self._accept(None, queue.take_packet(), 0, now)
                else:
                    self._start_transfer([parent], queue.take_packet(), None, now)
        if any(self._queues.values()):
            return
        self._flush_at = inf
        self._budget.spend(1, now=now)
        self._budget.rate_per_s = (
            config.root_batch_rate_per_s if parent is None else config.batch_rate_per_s
        )

    def _bypass_parent(self, parent: str, pages: tuple[Page, ...], now: float) -> None:
        grandparent = self.tree.parent(parent)
        if grandparent is not None:
            self._start_transfer([grandparent], pages, None, now)
            return
        # Act as the root. The real one may only have lost a packet, so it gets a copy too.
        if parent in self.tree:
            self._start_transfer([parent], pages, 0, now)
        self._forward(parent, 0, pages, now, bypassed=None)

    # -- down -------------------------------------------------------------------------------

    def _accept(self, sender: str | None, pages: tuple[Page, ...], depth: int, now: float) -> None:
        self._forward(self._name, depth, pages, now, bypassed=None)
        for page in pages if self._awaiting_echo else ():
            self._awaiting_echo.pop(_identity(page), None)
        self._deliver(sender, pages, now)

    def _forward(
        self,
        member: str,
        depth: int,
        pages: tuple[Page, ...],
        now: float,
        *,
        bypassed: _Transfer | None,
    ) -> None:
        """Send pages to the children of `member`, unless this agent has already done so.

        `depth` is the depth of `member` in the tree, and `bypassed` the transfer to `member` if it
        is being bypassed. If this agent is one of the children, it also delivers the pages and
        forwards them to its own children.
        """
        children = list(self.tree.subtree(member, depth).children)
        if not children:
            return
        key = hash((member, depth, *map(_identity, pages)))
        if key in self._forwarded:
            return
        self._forwarded[key] = None
        if self._name in children:
            children.remove(self._name)
            self._accept(None, pages, depth + 1, now)
        self._start_transfer(children, pages, depth + 1, now, bypassed=bypassed)

    def _bypass_child(self, transfer: _Transfer, now: float) -> None:
        message = transfer.message
        if message.depth is None or transfer.is_bypassed or transfer.is_needless:
            return
        transfer.is_bypassed = True
        if _levels(transfer) <= BYPASSES_MAX:
            self._forward(transfer.peer, message.depth, message.pages, now, bypassed=transfer)

    def _send_detour(self, transfer: _Transfer) -> None:
        self._send(
            (self._rng.choice(self._peers()),), Detour(transfer.peer, transfer.message.pages)
        )

    # -- slow peers -------------------------------------------------------------------------

    @property
    def _slow_at(self) -> float:
        if not self._started:
            return inf
        return self._started[0][0] + SLOW_PEER_S + 2 * self._round_trip_s_min

    def _bypass_slow_peers(self, transfers: Sequence[_Transfer], now: float) -> None:
        late = [one for one in transfers if not (one.is_finished or one.is_needless)]
        # If most recipients are late, this agent or the burst is the cause, and more traffic harms.
        if len(late) > max(1, len(transfers) // 2) or self._hears_no_peer:
            return
        for transfer in late:
            if transfer.message.depth is None:
                transfer.is_bypassed = True
                self._bypass_parent(transfer.peer, transfer.message.pages, now)
            else:
                self._bypass_child(transfer, now)

    # -- transmission -----------------------------------------------------------------------

    def _record_receipt(self, now: float) -> None:
        self._received_at = now
        self._silent_peers.clear()

    @property
    def _hears_no_peer(self) -> bool:
        return len(self._silent_peers) >= SILENT_PEERS_MAX

    def _start_transfer(
        self,
        peers: list[str],
        pages: tuple[Page, ...],
        depth: int | None,
        now: float,
        *,
        bypassed: _Transfer | None = None,
    ) -> None:
        message, lane = Relay(next(self._numbers), 0, depth, pages), lane_of(pages, self._config)
        admitted: list[_Transfer] = []
        transfers = [_Transfer(peer, message, lane, bypassed) for peer in peers]
        if transfers:
            self._started.append((now, transfers))
        for transfer in transfers:
            peer = transfer.peer
            window = self._windows.get((peer, lane))
            if window is None:
                window = self._windows[peer, lane] = SendWindow(lane, bypasses=_levels(bypassed))
            if window.admit(transfer):
                admitted.append(transfer)
            elif window.is_stalled:
                self._bypass_child(transfer, now)
                # No window limits detours, so they must not multiply or use up connections.
                if lane is Lane.DATAGRAM and bypassed is None and peer in self.tree:
                    self._send_detour(transfer)
        if admitted:
            self._transmit(admitted, now)

    def _transmit(self, transfers: Sequence[_Transfer], now: float) -> None:
        """Send the same attempt of one packet to several peers, which encodes it only once."""
        message, attempt = transfers[0].message, len(transfers[0].sent_at)
        self._send([one.peer for one in transfers], replace(message, attempt=attempt))
        self._await_acks(transfers, now)

    def _await_acks(self, transfers: Sequence[_Transfer], now: float) -> None:
        message, attempt = transfers[0].message, len(transfers[0].sent_at)
        timeout_s = min(self._config.ack_timeout_s + 2 * self._round_trip_s, ACK_TIMEOUT_MAX_S)
        for transfer in transfers:
            transfer.sent_at.append(now)
            self._transfers[message.number, transfer.peer] = transfer
            deadline_at = now + timeout_s * 2**attempt
            heappush(self._deadlines, (deadline_at, (message.number, transfer.peer)))

    def _finish(self, transfer: _Transfer, now: float) -> None:
        """Forget a transfer, and send the next packet that waits for its window."""
        del self._transfers[transfer.message.number, transfer.peer]
        transfer.is_finished = True
        self._drop_finished_deadlines()
        window = self._windows[transfer.peer, transfer.lane]
        while (following := window.release()) is not None and following.is_needless:
            pass
        if following is not None:
            self._transmit([following], now)
        elif window.is_idle:
            del self._windows[transfer.peer, transfer.lane]

    def _handle_timeout(self, transfer: _Transfer, now: float) -> None:
        self.timeouts += 1
        window, attempts = self._windows[transfer.peer, transfer.lane], len(transfer.sent_at)
        is_silent = window.acknowledged_at < transfer.sent_at[0]
        if transfer.is_needless:
            self._finish(transfer, now)
        elif self._hears_no_peer:
            # The fault may be brief, so a packet on its way down keeps its later attempts.
            if transfer.message.depth is None or attempts == ATTEMPTS_MAX:
                self._finish(transfer, now)
            else:
                self._await_acks([transfer], now)
        elif attempts == 1 and not is_silent:
            self._transmit([transfer], now)
        elif transfer.message.depth is None:
            self._finish(transfer, now)
            self._bypass_parent(transfer.peer, transfer.message.pages, now)
        else:
            self._bypass_child(transfer, now)
            if is_silent and attempts >= DIRECT_ATTEMPTS and not window.is_stalled:
                window.is_stalled = True
                for waiting in list(window.waiting):
                    self._bypass_child(waiting, now)
            if window.is_stalled and transfer.peer not in self.tree:
                window.waiting.clear()
            self._retransmit(transfer, now)

    def _retransmit(self, transfer: _Transfer, now: float) -> None:
        attempts = len(transfer.sent_at)
        if attempts == ATTEMPTS_MAX or transfer.peer not in self.tree:
            self._finish(transfer, now)
            return
        self._transmit([transfer], now)
        if attempts >= DIRECT_ATTEMPTS:
            self._send_detour(transfer)

    def _drop_finished_deadlines(self) -> None:
        while self._deadlines and self._deadlines[0][1] not in self._transfers:
            heappop(self._deadlines)
        if not self._transfers:
            self._started.clear()


def _identity(page: Page) -> int:
    """Return a hash that is equal for all copies of a page."""
    return hash((page.is_external, page.origin, page.after, page.through, page.delay))
