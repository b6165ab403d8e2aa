"""A server's part in replication for the client agents that firewalls separate. No I/O.

Such a client is a *dependent*, and the servers are its *hubs* (`gossip/swim/hubs/`). Here the
*mesh* is the agents that reach each other directly, and not the service mesh.

A dependent is not in the broadcast tree. It sends its writes to the servers, and runs anti-entropy
with them. A server forwards all new records to its dependents, and broadcasts those that came from
a dependent to the mesh. A record that is too large for a datagram is only announced, and the
receivers fetch it.

Gossip can take a minute to notice a rule between only a few clients. The broadcast tree gets around
such a rule, because its hops are acknowledged, but a small pool's direct broadcast does not. There,
one server sends the clients in the mesh a *recap*: the versions of the records that have changed in
the last second. A client that lacks one fetches it.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from math import inf
from typing import Final

from msgspec.structs import replace

from gossip.swim.hubs.fanout import RETAINED_S, UPDATES_MAX, Fanout
from gossip.swim.hubs.topology import Topology
from svcmesh.catalog.records import NodeId
from svcmesh.catalog.replica.codec import encoded_bytes
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.local_state import ReplicaState
from svcmesh.catalog.replica.messages import Page, Pages, Summaries, Summary
from svcmesh.catalog.replica.paging import PAGE_BYTES, size_bytes
from svcmesh.catalog.replica.sending.broadcast import ENVELOPE_BYTES, pages_for_tree

RECAP_DELAY_S: Final = 1.0
SUMMARY_BYTES_MAX: Final = 2 * PAGE_BYTES

_Update = Page | Summary


class HubRelay:
    """Passes records on through `send(peers, message)` and `broadcast(message, now)`.

    It does nothing on a client agent, and sends only recaps while there is no dependent.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        state: ReplicaState,
        topology: Topology,
        *,
        peers: Callable[[], Sequence[str]],
        send: Callable[[Sequence[str], Pages | Summaries], None],
        broadcast: Callable[[Pages | Summaries, float], None],
    ) -> None:
        self._config, self._state, self._topology = config, state, topology
        self._peers, self._send, self._broadcast = peers, send, broadcast
        self._room_bytes = config.datagram_bytes_max - ENVELOPE_BYTES
        self._fanout = Fanout(topology, _encoded_bytes, room_bytes=self._room_bytes)
        self._from_mesh: deque[tuple[float, _Update]] = deque(maxlen=UPDATES_MAX)
        """Recent updates with their times. Their writers may turn out to be dependents."""
        self._recap: dict[tuple[bool, Origin], Page] = {}
        """A page of each log that has changed since the last recap."""
        self._recap_at = inf

    @property
    def deadline_at(self) -> float:
        return min(self._fanout.deadline_at, self._recap_at)

    def handle_timer(self, *, now: float) -> None:
        if now >= self._recap_at:
            self._send_recap()
        if now >= self._fanout.deadline_at:
            for updates, names in self._fanout.take_batch(now=now):
                for message in _messages(updates):
                    self._send(names, message)

    def note_written(self, rumor: Pages | Summaries, *, now: float) -> None:
        """Send this server's own writes to its dependents."""
        if isinstance(rumor, Pages):
            self.note_received(None, rumor.pages, now=now)
        elif self._topology.is_hub:
            for summary in rumor.summaries:
                self._fanout.add(summary, now=now)

    def note_received(self, sender: str | None, pages: Iterable[Page], *, now: float) -> None:
        """Forward pages with new records. `sender` is None if they are already being broadcast."""
        if not self._topology.is_hub:
            return
        self._expire(now)
        is_direct = len(self._peers()) <= self._config.broadcast_peers_max
        for page in pages:
            if is_direct and sender is not None and sender not in self._topology.dependents:
                self._recap[page.is_external, page.origin] = page
                self._recap_at = min(self._recap_at, now + RECAP_DELAY_S)
            for update in self._split(page):
                self._fanout.add(update, now=now)
                if sender in self._topology.dependents:
                    self._send_to_mesh(update, now)
                else:
                    self._from_mesh.append((now, update))

    def note_new_dependent(self, node_id: NodeId, *, now: float) -> None:
        """Broadcast the updates that an agent wrote shortly before it became a dependent."""
        self._expire(now)
        for _, update in list(self._from_mesh):
            if update.origin.node_id == node_id:
                self._send_to_mesh(update, now)

    def _send_recap(self) -> None:
        topology, pages = self._topology, self._recap.values()
        self._recap, self._recap_at = {}, inf
        clients = [
            peer
            for peer in self._peers()
            if not (topology.is_hub_name(peer) or peer in topology.dependents)
        ]
        if len(clients) < 2 or not topology.is_first_hub:
            return
        summaries = [summary for page in pages for summary in self._announcement(page)]
        per_datagram = max(1, self._room_bytes // SUMMARY_BYTES_MAX)
        for start in range(0, len(summaries), per_datagram):
            for message in _messages(summaries[start : start + per_datagram]):
                self._send(clients, message)

    def _expire(self, now: float) -> None:
        while self._from_mesh and self._from_mesh[0][0] < now - RETAINED_S:
            self._from_mesh.popleft()

    def _send_to_mesh(self, update: _Update, now: float) -> None:
        for message in _messages([update]):
            self._broadcast(message, now)

    def _split(self, page: Page) -> list[_Update]:
        """Return the parts of a page that fit in datagrams, and an announcement of any others."""
        # A part of a full transfer is of use only to the agent that requested it.
        if page.is_full:
            return self._announcement(page)
        if page.delay is not None and not (page.entries and self._fits(page)):
            # The batch may have large records, which this server had before they were announced.
            return [replace(page, after=page.through, entries=()), *self._announcement(page)]
        if self._fits(page):
            return [page]
        parts = list(filter(self._fits, pages_for_tree(page, self._config)))
        is_complete = sum(len(part.entries) for part in parts) == len(page.entries)
        return [*parts, *([] if is_complete else self._announcement(page))]

    def _fits(self, page: Page) -> bool:
        return size_bytes(page) <= self._room_bytes + PAGE_BYTES

    def _announcement(self, page: Page) -> list[_Update]:
        if page.is_external:
            summary = self._state.external.summary(page.origin)
        else:
            summary = self._state.own.summary(page.origin.node_id)
        return [] if summary is None else [summary]


def _encoded_bytes(update: _Update) -> int:
    return encoded_bytes(update) if isinstance(update, Page) else SUMMARY_BYTES_MAX


def _messages(updates: Sequence[_Update]) -> list[Pages | Summaries]:
    messages: list[Pages | Summaries] = []
    if pages := tuple(one for one in updates if isinstance(one, Page)):
        messages.append(Pages(pages, is_answer=False))
    if summaries := tuple(one for one in updates if isinstance(one, Summary)):
        messages.append(Summaries((), summaries, is_answer=False))
    return messages
