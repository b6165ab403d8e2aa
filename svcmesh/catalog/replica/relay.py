"""Broadcast along the tree (`tree.py`), so that each agent receives a change about once.

A change first travels up to the root, and then down to every agent. On the way up, each agent
limits how often it sends, so under load the changes of many origins share packets. On the way down,
packets are forwarded immediately.

Every hop is acknowledged. If a peer does not acknowledge in time, the sender bypasses it, by
sending to the peer's parent or children itself. It also retransmits to a child, at first directly
and then through another agent as well.

A child may not know all of its descendants, for example just after a join. Its acknowledgment
therefore has a checksum of them. If the sender computes a different one, it bypasses the child too.

An agent may crash after acknowledging a change that it has only queued. An origin therefore sends
its change up a second time if the change has not come back down (its echo) within `ECHO_TIMEOUT_S`
plus `ECHO_ROUND_TRIPS` round-trip times.

An agent that sends datagrams but receives none would bypass every member, and so multiply each of
its changes. If it receives nothing while it sends to `SILENT_PEERS_MAX` different peers and waits
for them, it sends each packet only once, until it receives something.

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

from svcmesh.catalog.replica.broadcast import ENVELOPE_BYTES
from svcmesh.catalog.replica.codec import encoded_bytes
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Ack, CatalogMessage, Detour, Page, Pages, Relay
from svcmesh.catalog.replica.tree import BroadcastTree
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

ACK_TIMEOUT_MAX_S: Final = 1.0
ECHO_TIMEOUT_S: Final = 1.0
ECHO_ROUND_TRIPS: Final = 6
"""Added to `ECHO_TIMEOUT_S`, for the hops to the root and back."""
ROUND_TRIP_WEIGHT: Final = 1 / 8
"""The weight of a new sample in the smoothed round-trip time, as in RFC 6298."""

PACKETS_PER_BATCH_MAX: Final = 128
QUEUED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Limit on the changes that wait to travel up. Further changes are left to anti-entropy."""
UNACKNOWLEDGED_MAX: Final = 1024
"""Limit on the packets that wait for acknowledgments. Further packets are sent only once."""
FORWARDED_MAX: Final = 512
"""The number of forwarded packets that are remembered, so that duplicates are not forwarded."""


class _Transfer(Struct):
    """A sent packet that some recipients have not acknowledged yet.

    On the way up, the recipient is one ancestor. On the way down, the recipients are the children
    of one member. If the root does not acknowledge an upward packet, this agent starts the downward
    broadcast itself, and sends the root a downward copy in a separate transfer.
    """

    message: Relay
    waiting: list[str]
    """The recipients that have not acknowledged it."""
    bypasses: int
    """How many levels of descendants were bypassed to reach these recipients."""
    sent_at: list[float] = field(default_factory=list)
    """The time of each attempt."""


class TreeRelay:
    """One agent's part in the tree broadcast.

    Messages go out through `send(peers, message)`. Pages that travel down are passed to
    `deliver(pages, now)`, possibly more than once.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        *,
        name: str,
        peers: Callable[[], Sequence[str]],
        send: Callable[[Sequence[str], CatalogMessage], None],
        deliver: Callable[[Sequence[Page], float], None],
        now: float,
        rng: Random,
    ) -> None:
        self.tree = BroadcastTree().with_member(name)
        """This agent and its peers. The caller replaces it when the member list changes."""
        self.timeouts = 0
        """The number of transmissions that were not acknowledged in time."""
        self._config, self._name, self._rng = config, name, rng
        self._peers, self._send, self._deliver = peers, send, deliver
        self._queue: deque[tuple[Page, int]] = deque()
        """The pages for the next batches, with their sizes in bytes."""
        self._queued_bytes = 0
        self._flush_at = inf
        self._awaiting_echo: OrderedDict[int, tuple[float, Page]] = OrderedDict()
        """Own pages that have not come back down, oldest first, with their deadlines."""
        self._budget = SendBudget.full(config.batch_rate_per_s, config.batch_burst, now=now)
        self._numbers = count()
        self._transfers: dict[int, _Transfer] = {}
        self._deadlines: list[tuple[float, int]] = []
        """A heap of (deadline, transfer number). The first is never that of a finished transfer."""
        self._round_trip_s = 0.0
        self._received_at = -inf
        """When the last packet or acknowledgment arrived."""
        self._silent_peers: set[str] = set()
        """The peers that have not acknowledged a packet that was sent after `_received_at`."""
        self._forwarded: BoundedDict[int, None] = BoundedDict(FORWARDED_MAX)

    @property
    def deadline_at(self) -> float:
        """When `handle_timer` is due, or infinity if there is nothing to send or to wait for."""
        ack_at = self._deadlines[0][0] if self._deadlines else inf
        return min(self._flush_at, ack_at, self._echo_deadline_at)

    def submit(self, pages: Sequence[Page], *, now: float) -> None:
        """Queue pages of this agent's own writes for broadcast.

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
        while self._deadlines and self._deadlines[0][0] <= now:
            self._handle_timeout(self._transfers[heappop(self._deadlines)[1]], now)
            self._drop_finished_deadlines()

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
        self._accept(message.pages, depth, now)

    def handle_ack(self, peer: str, ack: Ack, *, now: float) -> None:
        """Record that `peer` has received a packet.

        If the checksum shows that `peer` and this agent disagree about `peer`'s descendants, also
        send the packet directly to the children that this agent expects `peer` to have.
        """
        self._record_receipt(now)
        transfer = self._transfers.get(ack.number)
        if transfer is None or peer not in transfer.waiting or ack.attempt >= len(transfer.sent_at):
            return
        sample_s = now - transfer.sent_at[ack.attempt]
        self._round_trip_s += ROUND_TRIP_WEIGHT * (sample_s - self._round_trip_s)
        transfer.waiting.remove(peer)
        if not transfer.waiting:
            del self._transfers[ack.number]
            self._drop_finished_deadlines()
        depth = transfer.message.depth
        if depth is not None and ack.checksum != self.tree.subtree(peer, depth).checksum:
            self._bypass_child(peer, transfer, now)

    def handle_detour(self, detour: Detour) -> None:
        """Send pages to the member `detour.to`, on behalf of an agent that cannot reach it."""
        if detour.to != self._name and detour.to in self.tree:
            self._send((detour.to,), Pages(detour.pages, is_answer=False))

    # -- up ---------------------------------------------------------------------------------

    @property
    def _echo_deadline_at(self) -> float:
        return next(iter(self._awaiting_echo.values()))[0] if self._awaiting_echo else inf

    def _enqueue(self, pages: Sequence[Page], now: float) -> None:
        for page in pages:
            if self._queued_bytes < QUEUED_BYTES_MAX:
                size = encoded_bytes(page)
                self._queue.append((page, size))
                self._queued_bytes += size
        self._schedule_flush(now)

    def _schedule_flush(self, now: float) -> None:
        if self._queue:
            self._flush_at = min(self._flush_at, self._budget.free_at(now=now))

    def _flush(self, now: float) -> None:
        self._flush_at = inf
        config, parent = self._config, self.tree.parent(self._name)
        self._budget.spend(1, now=now)
        self._budget.rate_per_s = (
            config.root_batch_rate_per_s if parent is None else config.batch_rate_per_s
        )
        for _ in range(PACKETS_PER_BATCH_MAX):
            if not self._queue:
                break
            if parent is None:
                self._accept(self._take_packet(), 0, now)
            else:
                self._start_transfer([parent], self._take_packet(), None, now)
        self._schedule_flush(now)

    def _take_packet(self) -> tuple[Page, ...]:
        """Remove and return the queued pages that fit in one datagram, but at least one."""
        room_bytes = self._config.datagram_bytes_max - ENVELOPE_BYTES
        pages: list[Page] = []
        while self._queue and (not pages or self._queue[0][1] <= room_bytes):
            page, size = self._queue.popleft()
            pages.append(page)
            room_bytes -= size
            self._queued_bytes -= size
        return tuple(pages)

    def _bypass_parent(self, parent: str, pages: tuple[Page, ...], now: float) -> None:
        grandparent = self.tree.parent(parent)
        if grandparent is not None:
            self._start_transfer([grandparent], pages, None, now)
            return
        # Act as the root. The real one may only have lost a packet, so it gets a copy too.
        if parent in self.tree:
            self._start_transfer([parent], pages, 0, now)
        self._forward(parent, 0, pages, now, bypasses=0)

    # -- down -------------------------------------------------------------------------------

    def _accept(self, pages: tuple[Page, ...], depth: int, now: float) -> None:
        self._forward(self._name, depth, pages, now, bypasses=0)
        for page in pages if self._awaiting_echo else ():
            self._awaiting_echo.pop(_identity(page), None)
        self._deliver(pages, now)

    def _forward(
        self, member: str, depth: int, pages: tuple[Page, ...], now: float, *, bypasses: int
    ) -> None:
        """Send pages to the children of `member`, unless this agent has already done so.

        `depth` is the depth of `member` in the tree. `bypasses` is the number of levels that were
        bypassed to reach the children. If this agent is one of the children, it also delivers the
        pages and forwards them to its own children.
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
            self._accept(pages, depth + 1, now)
        self._start_transfer(children, pages, depth + 1, now, bypasses=bypasses)

    def _bypass_child(self, child: str, transfer: _Transfer, now: float) -> None:
        message = transfer.message
        assert message.depth is not None
        if transfer.bypasses < BYPASSES_MAX:
            self._forward(child, message.depth, message.pages, now, bypasses=transfer.bypasses + 1)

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
        bypasses: int = 0,
    ) -> None:
        message = Relay(next(self._numbers), 0, depth, pages)
        if len(self._transfers) >= UNACKNOWLEDGED_MAX:
            self._send(peers, message)
        elif peers:
            transfer = self._transfers[message.number] = _Transfer(message, peers, bypasses)
            self._transmit(transfer, now)

    def _transmit(self, transfer: _Transfer, now: float) -> None:
        attempt = len(transfer.sent_at)
        transfer.sent_at.append(now)
        self._send(transfer.waiting, replace(transfer.message, attempt=attempt))
        timeout_s = min(self._config.ack_timeout_s + 2 * self._round_trip_s, ACK_TIMEOUT_MAX_S)
        heappush(self._deadlines, (now + timeout_s * 2**attempt, transfer.message.number))

    def _handle_timeout(self, transfer: _Transfer, now: float) -> None:
        message, attempts = transfer.message, len(transfer.sent_at)
        self.timeouts += len(transfer.waiting)
        if self._received_at < transfer.sent_at[0]:
            self._silent_peers.update(transfer.waiting)
        if self._hears_no_peer:
            del self._transfers[message.number]
            return
        if message.depth is None:
            del self._transfers[message.number]
            self._bypass_parent(transfer.waiting[0], message.pages, now)
            return
        if attempts == 1:
            for child in transfer.waiting:
                self._bypass_child(child, transfer, now)
        transfer.waiting = [child for child in transfer.waiting if child in self.tree]
        if not transfer.waiting or attempts == ATTEMPTS_MAX:
            del self._transfers[message.number]
            return
        self._transmit(transfer, now)
        for child in transfer.waiting if attempts >= DIRECT_ATTEMPTS else ():
            self._send((self._rng.choice(self._peers()),), Detour(child, message.pages))

    def _drop_finished_deadlines(self) -> None:
        while self._deadlines and self._deadlines[0][1] not in self._transfers:
            heappop(self._deadlines)


def _identity(page: Page) -> int:
    """Return a hash that is equal for all copies of a page."""
    return hash((page.is_external, page.origin, page.after, page.through))
