"""A simulated pool with catalog replicas, behind a firewall between its client agents."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from itertools import cycle
from math import inf

from gossip.config import GossipConfig, SerfConfig, SwimConfig
from gossip.serf.events import Event, MemberFailed, MemberJoined, UserEventReceived
from gossip.swim.effects import ReachChanged, SuspicionConfirmed, SuspicionEnded
from svcmesh.simulate.member import SimulatedMember
from svcmesh.simulate.pool import SimulatedPool
from svcmesh.simulate.propagation import PropagationTracker
from svcmesh.simulate.replicas import SimulatedCatalog, node_id
from svcmesh.simulate.views import Views
from tests.faults.firewall_shapes import blocked_pairs

TAG_BYTES = 200
"""The size of a real agent's tags."""
LIMIT_S = 20.0


def _is_server(tags: Mapping[str, str]) -> bool:
    return tags["role"] == "server"


class FirewalledPool(SimulatedPool):
    """An established pool on an open network. Its delays are infinite if they exceed `LIMIT_S`."""

    def __init__(self, *, servers: int, clients: int, seed: int = 1) -> None:
        config = GossipConfig(swim=SwimConfig(ring_pings=True), serf=SerfConfig(coordinates=False))
        super().__init__(seed=seed, config=config)
        self.keeps_events, self.is_hub = False, _is_server
        self.omitted: dict[SimulatedMember, set[str]] = defaultdict(set)
        """The members that each member has declared failed, or knows that two members suspect."""
        self.silent: dict[SimulatedMember, frozenset[str]] = {}
        """The last result of each member that has ever concluded that it is cut off."""
        self.wrongly_omitted: set[tuple[str, str]] = set()
        """Each member that has ever omitted a running one, together with that one."""
        self.wrongly_failed: set[tuple[str, str]] = set()
        self.user_events: dict[SimulatedMember, list[str]] = defaultdict(list)
        self._views = views = Views()
        self.catalog = SimulatedCatalog(self, spread=PropagationTracker(self.clock, views=views))
        # The names decide which members watch each other.
        self.servers = [self._add(f"s{n}-{seed}", "server") for n in range(servers)]
        self.clients = [self._add(f"c{n}-{seed}", "client") for n in range(clients)]
        self.start_known(self.members)
        self.catalog.know_each_other()
        self.observers.append(self._observe)
        self.run_for(2)

    def add_firewall(self, shape: str, *, rejects: bool = False) -> None:
        for source, target in blocked_pairs(shape, self.clients):
            self.network.block(source.address, target.address, rejects=rejects)

    def cut(
        self, first: SimulatedMember, others: Sequence[SimulatedMember], *, rejects: bool = False
    ) -> None:
        for other in others:
            self.network.block(first.address, other.address, rejects=rejects)
            self.network.block(other.address, first.address, rejects=rejects)

    def dependents(self) -> list[SimulatedMember]:
        return [member for member in self.running() if member.machine.topology.is_dependent]

    def delay_s(self, has_arrived: Callable[[SimulatedMember], object]) -> float:
        """Return the time until `has_arrived` is true for every running member."""
        began_at = self.clock.now
        is_done = self.run_until(
            lambda: all(map(has_arrived, self.running())), limit_s=LIMIT_S, step_s=0.05
        )
        return self.clock.now - began_at if is_done else inf

    def registration_s(self, host: SimulatedMember) -> float:
        replicas, owner = self.catalog.replicas, node_id(host.name)
        replicas[host.name].register(1)
        records = replicas[host.name].replica.records(owner)
        return self.delay_s(lambda one: replicas[one.name].replica.records(owner) == records)

    def join_s(self, count: int, *, blocked: Sequence[SimulatedMember]) -> float:
        """Start `count` clients with a service each, which cannot reach the `blocked` members."""
        replicas = self.catalog.replicas
        hosts = [self._add(f"new{len(self.members)}", "client") for _ in range(count)]
        for host, server in zip(hosts, cycle(self.servers)):
            self.cut(host, blocked)
            host.start()
            replicas[host.name].register(1)
            host.join(server)

        def has_all(viewer: SimulatedMember) -> bool:
            replica = replicas[viewer.name].replica
            return replica.is_ready and all(
                viewer.machine.member(host.name) and replica.records(node_id(host.name))
                for host in hosts
            )

        return self.delay_s(has_all)

    def detection_s(self, host: SimulatedMember, *, host_too: bool = True) -> float:
        host.crash(host_too=host_too)
        return self.delay_s(lambda one: host.name in self.omitted[one])

    def _add(self, name: str, role: str) -> SimulatedMember:
        member = self.add(name, tags={"role": role, "other": "x" * TAG_BYTES}, starts=False)
        self._views.add(member)
        return member

    def _observe(self, viewer: SimulatedMember, event: Event) -> None:
        match event:
            case SuspicionConfirmed(name):
                self._omit(viewer, name, has_failed=False)
            case MemberFailed(member):
                self._omit(viewer, member.name, has_failed=True)
            case ReachChanged(silent):
                self.silent[viewer] = silent
                running = silent.intersection(one.name for one in self.running())
                self.wrongly_omitted.update((viewer.name, name) for name in running)
            case SuspicionEnded(name):
                self.omitted[viewer].discard(name)
            case MemberJoined(member):
                self.omitted[viewer].discard(member.name)
            case UserEventReceived():
                self.user_events[viewer].append(event.name)

    def _omit(self, viewer: SimulatedMember, name: str, *, has_failed: bool) -> None:
        self.omitted[viewer].add(name)
        if self.catalog.replicas[name].member.is_running:
            self.wrongly_omitted.add((viewer.name, name))
            if has_failed:
                self.wrongly_failed.add((viewer.name, name))
