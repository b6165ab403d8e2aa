"""Servers that exchange service summaries."""

from collections.abc import Mapping
from random import Random

from svcmesh.cluster.wan.summaries.codec import (
    Changes,
    Hello,
    SummaryMessage,
    decode_untrusted,
    encode,
)
from svcmesh.cluster.wan.summaries.counting import ServiceCount
from svcmesh.cluster.wan.summaries.machine import Peer, Send, Summaries, SummariesConfig
from svcmesh.cluster.wan.summaries.table import Entry

ME = Peer("me.dc1", "dc1", "b")
NEIGHBOUR = Peer("n.dc1", "dc1", "c")
FAR = Peer("far.dc2", "dc2", "a")
FARTHER = Peer("farther.dc2", "dc2", "b")
WALL_MS = 1_800_000_000_000


class Counts:
    """Counts that a test sets."""

    def __init__(self, **services: int) -> None:
        self.services = {name: ServiceCount(n, n) for name, n in services.items()}
        self.changed: list[str] = []

    def set(self, name: str, number: int) -> None:
        if number:
            self.services[name] = ServiceCount(number, number)
        else:
            self.services.pop(name, None)
        self.changed.append(name)

    def all(self) -> Mapping[str, ServiceCount]:
        return self.services

    def of(self, name: str) -> ServiceCount:
        return self.services.get(name, ServiceCount(0, 0))

    @property
    def has_changed(self) -> bool:
        return bool(self.changed)

    def take_changed(self) -> list[str]:
        taken, self.changed = self.changed, []
        return taken


class Server:
    """The state machine under test, with a simulated clock."""

    def __init__(
        self,
        counts: Counts | None = None,
        *others: Peer,
        me: Peer = ME,
        config: SummariesConfig | None = None,
    ) -> None:
        self.counts = counts or Counts()
        self.is_ready = True
        self.now = 0.0
        self.machine = Summaries(
            me,
            self.counts,
            is_ready=lambda: self.is_ready,
            now=0.0,
            rng=Random(1),
            config=config,
        )
        self.meet(*(others or (NEIGHBOUR, FAR, FARTHER)))

    def meet(self, *others: Peer) -> None:
        self.machine.set_peers([ME, *others], {one.datacenter for one in others}, now=self.now)

    def run(self, duration_s: float) -> list[tuple[str, SummaryMessage]]:
        """Advance time and return the messages sent, except `Hello`."""
        sent: list[Send] = []
        end = self.now + duration_s
        while self.machine.next_deadline_at <= end:
            self.now = max(self.now, self.machine.next_deadline_at)
            wall_ms = WALL_MS + int(self.now * 1000)
            sent += self.machine.handle_timer(now=self.now, wall_ms=wall_ms)
        self.now = end
        return [each for each in read(sent) if not isinstance(each[1], Hello)]

    def set(self, name: str, number: int) -> None:
        self.counts.set(name, number)
        self.machine.note_counts(now=self.now)

    def receive(
        self, message: SummaryMessage, sender: Peer = FAR
    ) -> list[tuple[str, SummaryMessage]]:
        payload = encode(message, sender.name)
        return read(self.machine.handle_message_untrusted(payload, now=self.now))

    def known(self, datacenter: str = "dc2") -> dict[str, int]:
        return {name: entry.instances for name, entry in self.machine.entries(datacenter)}


def read(sent: list[Send]) -> list[tuple[str, SummaryMessage]]:
    return [(each.to, decode_untrusted(each.payload)[1]) for each in sent]


def changes_message(
    after: int,
    through: int,
    *names: str,
    generation: int = 5,
    latest: int | None = None,
    pass_on: bool = False,
    datacenter: str = "dc2",
) -> Changes:
    """Build a `Changes` message with consecutive sequence numbers ending at `through`."""
    first = through - len(names) + 1
    changes = tuple((name, Entry(1, 1, 1, n)) for n, name in enumerate(names, first))
    latest = through if latest is None else latest
    return Changes(datacenter, generation, after, through, latest, pass_on, changes)
