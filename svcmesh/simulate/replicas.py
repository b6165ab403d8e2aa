"""Catalog replicas on simulated members: a driver for `Replica`, like `catalog/catalog.py`.

Replicas exchange the same messages as real agents. Messages are encoded to measure their size, but
passed by reference, so all members share one copy of each record. Thousands of replicas would not
fit in memory otherwise.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import count, groupby
from math import inf
from random import Random
from typing import Final
from uuid import UUID, uuid5

from gossip.serf.events import (
    Event,
    MemberFailed,
    MemberJoined,
    MemberLeft,
    MemberReaped,
    MemberUpdated,
)
from gossip.types import Address
from svcmesh.catalog.records import Kind, NodeId, ServiceRecord
from svcmesh.catalog.replica.changes import CatalogEffect, RecordChanged, Route, SendCatalog
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Envelope
from svcmesh.catalog.replica.replica import Replica
from svcmesh.simulate.bursts import expect_bursts
from svcmesh.simulate.clock import Posting, cancel
from svcmesh.simulate.member import SimulatedMember
from svcmesh.simulate.pool import SimulatedPool
from svcmesh.simulate.propagation import VERSION, PropagationTracker, ServiceChange
from svcmesh.simulate.sharing import STEPS_MAX, SharedStore, Steps
from svcmesh.simulate.traffic import Traffic

EPOCH_MS: Final = 1_800_000_000_000
"""The wall-clock time at which the simulation starts."""
_NODE_IDS: Final = UUID("6c1f7a0e-4f0b-4c57-9d0e-0f6f1f0f5a11")


@cache
def node_id(member: str) -> NodeId:
    """Return a deterministic node ID for a member name."""
    return NodeId(str(uuid5(_NODE_IDS, member)))


class SimulatedReplica:
    """The catalog replica of one simulated member, and the services registered on its host.

    Invariant: while the member runs, it is woken at the replica's earliest deadline.
    """

    def __init__(self, catalog: SimulatedCatalog, member: SimulatedMember) -> None:
        self.member = member
        self.services: dict[str, ServiceRecord] = {}
        """The host's registered services by ID. They persist across restarts."""
        self._catalog, self._clock = catalog, catalog.pool.clock
        self._replica: Replica | None = None
        self._starts = 0
        self._ids = count(1)
        self._wake_at = inf
        self._wake_up: Posting | None = None

    @property
    def replica(self) -> Replica:
        """The replica of the running process."""
        assert self._replica is not None, f"{self.member.name} is not running"
        return self._replica

    def begin(self) -> None:
        """Create a new replica that contains only the host's own services."""
        self._starts += 1
        name, now = self.member.name, self._clock.now
        self._catalog.spread.note_started(name)
        self._replica = Replica(
            ReplicaConfig(),
            name=name,
            node_id=node_id(name),
            epoch=self._starts,
            expects_peers=True,
            now=now,
            rng=Random(f"{self._catalog.pool.seed} catalog {name} {self._starts}"),
            own_store=partial(SharedStore, steps=self._catalog.steps),
        )
        self._replica.use_topology(self.member.machine.topology)
        for service in self.services.values():
            self._act(self._replica.put_own(service, now=now))
        self._rearm()

    def end(self) -> None:
        """Drop the replica: the process has ended."""
        self._replica = None
        self._sleep_until(inf)

    def receive(self, envelope: Envelope) -> None:
        """Process a catalog message from another member."""
        now = self._clock.now
        replica = self._replica
        assert replica is not None
        effects = replica.handle_envelope(envelope, now=now, wall_ms=_wall_ms(now))
        if effects:
            self._act(effects)
        else:
            # Usually a duplicate of a broadcast that was already received.
            self._rearm()

    def note(self, event: Event) -> None:
        """Pass a gossip membership event to the replica."""
        if self._replica is None:
            return
        now = self._clock.now
        match event:
            case MemberJoined(member) | MemberUpdated(member):
                name = member.name
                effects = self._replica.member_alive(name, node_id(name), is_peer=True, now=now)
            case MemberFailed(member):
                effects = self._replica.member_failed(member.name, now=now)
            case MemberLeft(member) | MemberReaped(member):
                effects = self._replica.member_gone(member.name, now=now)
            case _:
                return
        self._act(effects)

    # -- writes -----------------------------------------------------------------------------

    def register(self, services: int) -> None:
        """Register `services` additional services on this host."""
        for _ in range(services):
            number = next(self._ids)
            self._put(f"{self.member.name}-service-{number}", f"service-{number}")

    def change(self, services: int) -> None:
        """Re-register the host's oldest `services` services with new metadata."""
        for service in list(self.services.values())[:services]:
            self._put(service.id, service.name)

    def deregister(self, services: int) -> None:
        """Deregister the host's oldest `services` services."""
        for id_ in list(self.services)[:services]:
            del self.services[id_]
            self._catalog.spread.begin(node_id(self.member.name), id_, is_delete=True)
            self._act(self.replica.delete_own(Kind.SERVICE, id_, now=self._clock.now))

    def _put(self, id_: str, name: str) -> None:
        meta = {VERSION: self._catalog.spread.begin(node_id(self.member.name), id_)}
        service = ServiceRecord(id=id_, name=name, tags=("primary",), port=8080, meta=meta)
        self.services[id_] = service
        self._act(self.replica.put_own(service, now=self._clock.now))

    # -- the driver -------------------------------------------------------------------------

    def _act(self, effects: Sequence[CatalogEffect]) -> None:
        catalog = self._catalog
        changes = [effect for effect in effects if isinstance(effect, RecordChanged)]
        if changes:
            catalog.spread.note(self.member.name, changes)
        sends = (effect for effect in effects if isinstance(effect, SendCatalog))
        # The sends of one broadcast are consecutive and share one payload object.
        for _, same in groupby(sends, key=lambda send: id(send.payload)):
            first, *others = same
            to = [catalog.addresses[send.to] for send in (first, *others)]
            size_bytes = len(first.payload)
            catalog.traffic.count(size_bytes, times=len(to))
            by_stream = first.route is Route.STREAM
            self.member.send_direct(to, first.envelope, size_bytes=size_bytes, by_stream=by_stream)
        self._rearm()

    def _rearm(self) -> None:
        if self._replica is not None and (at := self._replica.next_deadline_at) != self._wake_at:
            self._sleep_until(at)

    def _sleep_until(self, at: float) -> None:
        if self._wake_up is not None:
            cancel(self._wake_up)
            self._wake_up = None
        self._wake_at = at
        if at < inf:
            self._wake_up = self._clock.enter(max(at, self._clock.now), self._wake, ())

    def _wake(self) -> None:
        self.member.take_turn(self._run_timers, self._replica)

    def _run_timers(self, replica: Replica) -> None:
        if self._replica is replica:
            now = self._clock.now
            self._wake_at = inf
            self._act(replica.handle_timer(now=now, wall_ms=_wall_ms(now)))


class SimulatedCatalog:
    """The catalog replicas of all members of a simulated pool, and their shared state."""

    def __init__(self, pool: SimulatedPool, *, spread: PropagationTracker) -> None:
        """Attach a replica to every member that is added to the pool from now on."""
        self.pool, self.spread = pool, spread
        self.traffic = Traffic()
        self.steps = Steps(STEPS_MAX)
        self.addresses: dict[str, Address] = {}
        self.replicas: dict[str, SimulatedReplica] = {}
        """Keyed by member name."""
        pool.equip = self._equip
        expect_bursts(pool.network, Envelope)
        pool.observers.append(lambda member, event: self.replicas[member.name].note(event))

    def know_each_other(self) -> None:
        """Add all running members to every replica, as in an established cluster."""
        first, *others = self.running()
        now = self.pool.clock.now
        for replica in others:
            name = replica.member.name
            first.replica.member_alive(name, node_id(name), is_peer=True, now=now)
        for replica in others:
            replica.replica.adopt_members(first.replica)

    def running(self) -> Sequence[SimulatedReplica]:
        """Return the replicas whose member is running."""
        return [host for host in self.replicas.values() if host.member.is_running]

    def agree(self) -> bool:
        """Return whether the catalogs of all running replicas have the same hash."""
        return len({host.replica.fingerprint for host in self.running()}) <= 1

    def _equip(self, member: SimulatedMember) -> None:
        self.addresses[member.name] = member.address
        self.replicas[member.name] = member.tenant = SimulatedReplica(self, member)


@dataclass(frozen=True, slots=True)
class CatalogOutcome:
    """The propagation times and traffic of the catalog writes in one run."""

    changes: tuple[ServiceChange, ...]
    took_s: tuple[float | None, ...]
    """For each change, the time to reach the last agent; None if an agent is missing it."""
    agreed_at: float | None
    """The time from which all replicas agreed at every check; None if they differ."""
    packets_per_member: float
    """Catalog packets sent from the first write until agreement or the end of the run."""
    bytes_per_member: float


class AgreementWatch:
    """Tracks when all catalog replicas converge, and the traffic sent until then."""

    def __init__(self, catalog: SimulatedCatalog) -> None:
        self._catalog = catalog
        self._agreed_at: float | None = None
        self._before = self._after = replace(catalog.traffic)

    def check(self) -> None:
        """Compare the replicas and update the convergence time and traffic."""
        catalog = self._catalog
        if not catalog.spread.changes:
            self._before = self._after = replace(catalog.traffic)
        elif not catalog.agree():
            self._agreed_at, self._after = None, replace(catalog.traffic)
        elif self._agreed_at is None:
            self._agreed_at, self._after = catalog.pool.clock.now, replace(catalog.traffic)

    def outcome(self) -> CatalogOutcome:
        """Return the catalog results at the end of the run."""
        catalog, members = self._catalog, max(1, len(self._catalog.running()))
        return CatalogOutcome(
            changes=tuple(catalog.spread.changes),
            took_s=tuple(map(catalog.spread.took_s, catalog.spread.changes)),
            agreed_at=self._agreed_at,
            packets_per_member=(self._after.packets - self._before.packets) / members,
            bytes_per_member=(self._after.bytes - self._before.bytes) / members,
        )


def _wall_ms(now: float) -> int:
    return EPOCH_MS + int(now * 1000)
