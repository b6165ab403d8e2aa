"""A pool of simulated gossip members that share a virtual clock and network.

One seed determines all randomness: the network's, and that of each run of each member.
"""

from collections.abc import Callable, Mapping, Sequence
from random import Random

from gossip.config import GossipConfig
from gossip.serf import as_member
from gossip.serf.events import Event
from gossip.serf.roles import IsHub
from gossip.types import Address, MemberName
from svcmesh.simulate.clock import VirtualClock
from svcmesh.simulate.member import PORT, Admit, SimulatedMember
from svcmesh.simulate.network import Link, SimulatedNetwork

Observer = Callable[[SimulatedMember, Event], None]


class SimulatedPool:
    """A gossip pool of simulated members, with their virtual clock and in-memory network."""

    def __init__(
        self, *, seed: int, config: GossipConfig | None = None, link: Link | None = None
    ) -> None:
        self.seed = seed
        self.clock = VirtualClock()
        self.rng = Random(seed)
        self.network = SimulatedNetwork(self.clock, rng=self.new_rng(), link=link)
        self.members: list[SimulatedMember] = []
        self.sent_bytes = 0
        """Datagram payload bytes sent, excluding labels, encryption and headers."""
        self.handled = 0
        """The number of packets, stream messages and timers that members have handled."""
        self.service_s = 0.0
        """Processing time per received message for newly added members."""
        self.is_hub: IsHub | None = None
        """Selects the hubs by their tags, for the members that start from now on."""
        self.keeps_events = True
        """Whether members record their events. Large pools use `observers` instead."""
        self.observers: list[Observer] = []
        """Callbacks that receive every event as it occurs."""
        self.equip: Callable[[SimulatedMember], None] = lambda _member: None
        """Called with each new member before it starts, for example to attach a catalog replica."""
        self._config = config or GossipConfig()

    def new_rng(self) -> Random:
        """Return a new random number generator derived from the pool's seed."""
        return Random(self.rng.getrandbits(64))

    def note(self, member: SimulatedMember, event: Event) -> None:
        """Record a member's event and pass it to the observers."""
        if self.keeps_events:
            member.events.append((self.clock.now, event))
        for observer in self.observers:
            observer(member, event)

    def add(
        self,
        name: str | None = None,
        *,
        address: Address | None = None,
        config: GossipConfig | None = None,
        tags: Mapping[str, str] | None = None,
        admit: Admit | None = None,
        starts: bool = True,
    ) -> SimulatedMember:
        """Add a member and, if `starts` is set, start it. Name and address are optional."""
        number = len(self.members) + 1
        member = SimulatedMember(
            self,
            MemberName(name or f"n{number}"),
            address or Address(f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}", PORT),
            config=config or self._config,
            tags=tags or {},
            admit=admit,
        )
        self.members.append(member)
        self.equip(member)
        if starts:
            member.start()
        return member

    def add_stopped(self, count: int) -> list[SimulatedMember]:
        """Add `count` members without starting them."""
        return [self.add(starts=False) for _ in range(count)]

    def start_known(self, members: Sequence[SimulatedMember]) -> None:
        """Start `members` as an established pool in which all know each other."""
        nodes = [member.as_node() for member in members]
        known = [(node, as_member(node)) for node in nodes]
        for member in members:
            member.start_known(known)

    def running(self) -> list[SimulatedMember]:
        """Return the members whose process is running."""
        return [member for member in self.members if member.is_running]

    def run_for(self, duration_s: float) -> None:
        """Advance the simulation by `duration_s` seconds."""
        self.clock.run_for(duration_s)

    def run_until(
        self, condition: Callable[[], bool], *, limit_s: float, step_s: float = 0.1
    ) -> bool:
        """Run until `condition` holds, checking every `step_s`. Return False after `limit_s`."""
        end = self.clock.now + limit_s
        while not condition():
            if self.clock.now >= end:
                return False
            self.clock.run_for(min(step_s, end - self.clock.now))
        return True
