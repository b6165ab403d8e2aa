"""A server's part in replication for the client agents that firewalls separate. No I/O.

Such a client is a *dependent*, and the servers are its *hubs* (`gossip/swim/hubs/`). Here the
*mesh* is the agents that reach each other directly, and not the service mesh.

A dependent is not in the broadcast tree. It sends its writes to the servers, and runs anti-entropy
with them. A server forwards all new records to its dependents, and broadcasts those that came from
a dependent to the mesh. A record that is too large for a datagram is only announced, and the
receivers fetch it.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence

from gossip.swim.hubs.fanout import RETAINED_S, UPDATES_MAX, Fanout
from gossip.swim.hubs.topology import Topology
from svcmesh.catalog.replica.broadcast import ENVELOPE_BYTES, pages_for_tree
from svcmesh.catalog.replica.codec import encoded_bytes
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.local_state import ReplicaState
from svcmesh.catalog.replica.messages import Page, Pages, Summaries, Summary
from svcmesh.catalog.replica.paging import PAGE_BYTES, size_bytes

_Update = Page | Summary


class HubRelay:
    """Passes records on through `send(peers, message)` and `broadcast(message, now)`.

    It does nothing on a client agent, and sends nothing while there is no dependent.
    """

    def __init__(
        self,
        config: ReplicaConfig,
        state: ReplicaState,
        topology: Topology,
        *,
        send: Callable[[Sequence[str], Pages | Summaries], None],
        broadcast: Callable[[Pages | Summaries, float], None],
    ) -> None:
        self._config, self._state, self._topology = config, state, topology
        self._send, self._broadcast = send, broadcast
        self._room_bytes = config.datagram_bytes_max - ENVELOPE_BYTES
        self._fanout = Fanout(topology, _encoded_bytes, room_bytes=self._room_bytes)
        self._from_mesh: deque[tuple[float, str, _Update]] = deque(maxlen=UPDATES_MAX)
        """Recent updates with their times and senders, which may turn out to be dependents."""

    @property
    def deadline_at(self) -> float:
        return self._fanout.deadline_at

    def handle_timer(self, *, now: float) -> None:
        if now >= self.deadline_at:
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
        for page in pages:
            for update in self._split(page):
                self._fanout.add(update, now=now)
                if sender in self._topology.dependents:
                    self._send_to_mesh(update, now)
                elif sender is not None:
                    self._from_mesh.append((now, sender, update))

    def note_new_dependent(self, name: str, *, now: float) -> None:
        """Broadcast the updates that the agent `name` sent shortly before it became a dependent."""
        self._expire(now)
        for _, sender, update in list(self._from_mesh):
            if sender == name:
                self._send_to_mesh(update, now)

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
    return encoded_bytes(update) if isinstance(update, Page) else 2 * PAGE_BYTES


def _messages(updates: Sequence[_Update]) -> list[Pages | Summaries]:
    messages: list[Pages | Summaries] = []
    if pages := tuple(one for one in updates if isinstance(one, Page)):
        messages.append(Pages(pages, is_answer=False))
    if summaries := tuple(one for one in updates if isinstance(one, Summary)):
        messages.append(Summaries((), summaries, is_answer=False))
    return messages
