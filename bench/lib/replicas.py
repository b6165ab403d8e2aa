"""Catalog replicas in virtual time, and hosts whose instances are replaced by deployments."""

from collections import Counter, deque
from collections.abc import Callable, Iterable
from random import Random

from svcmesh.catalog.records import Body, CheckRecord, HealthStatus, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key, decode_body_untrusted, encode_body
from svcmesh.catalog.replica.changes import CatalogEffect, SendCatalog
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Entry, Origin
from svcmesh.catalog.replica.messages import Page
from svcmesh.catalog.replica.node_records import NodeRecordStore
from svcmesh.catalog.replica.replica import Replica
from svcmesh.simulate.clock import VirtualClock
from svcmesh.simulate.replicas import node_id

INSTANCES = 30
REPLACEMENTS_PER_HOUR = 50
"""Each host's share of 140 changes a second among 5,000 hosts, if half are deregistrations."""
LATENCY_S = 0.001
BYTES_PER_S = 5_000_000
"""How fast an agent processes the messages that it receives."""
TICK_S = 0.02


class Host:
    """Writes a node's records. Each instance has one check, and a unique ID as long as Nomad's."""

    def __init__(self, name: str) -> None:
        self.name, self.id = name, node_id(name)
        self._instances: deque[tuple[ServiceRecord, CheckRecord]] = deque()
        self._unsent: list[Entry] = []
        self._seq = 0
        self._write(NodeRecord(name, "10.0.0.1", "dc1"))
        for _ in range(INSTANCES):
            self._register()

    def replace_oldest(self) -> None:
        for record in self._instances.popleft():
            self._seq += 1
            self._unsent.append(Entry(body_key(record), self._seq, None, None))
        self._register()

    def take_page(self) -> Page:
        """Return the writes since the last call."""
        entries, self._unsent = tuple(self._unsent), []
        after = self._seq - len(entries)
        return Page(False, Origin(self.id, 1), 1, 0, after, self._seq, False, entries)

    def _register(self) -> None:
        name, unique = f"service-{self._seq % 199}", f"{self._seq:08x}{self.id[8:]}"
        service = ServiceRecord(f"_nomad-task-{unique}-group-{name}-http", name, ("v1",), 8080)
        check = CheckRecord(
            f"_nomad-check-{unique}",
            "health",
            HealthStatus.PASSING,
            output="200 OK",
            service_id=service.id,
            service_name=name,
        )
        self._instances.append((service, check))
        self._write(check)
        self._write(service)

    def _write(self, record: Body) -> None:
        self._seq += 1
        key, raw = body_key(record), encode_body(record)
        body = decode_body_untrusted(key.kind, key.id, raw)
        self._unsent.append(Entry(key, self._seq, raw, body))


class Pool:
    """Replicas on a network without loss. The caller reports the members to each."""

    def __init__(self, config: ReplicaConfig) -> None:
        self.clock = VirtualClock()
        self.replicas: dict[str, Replica] = {}
        self.stores: dict[str, NodeRecordStore] = {}
        self.received_bytes = Counter[str]()
        self._config = config
        self._busy_until: dict[str, float] = {}

    def add(self, name: str, hosts: Iterable[Host]) -> Replica:
        """Create a replica that lists `hosts` as members, but has no peer yet."""

        def create_store(config: ReplicaConfig, **callbacks: Callable) -> NodeRecordStore:
            self.stores[name] = NodeRecordStore(config, **callbacks)
            return self.stores[name]

        replica = self.replicas[name] = Replica(
            self._config,
            name=name,
            node_id=node_id(name),
            epoch=1,
            expects_peers=False,
            now=self.clock.now,
            rng=Random(name),
            own_store=create_store,
        )
        for host in hosts:
            replica.member_alive(host.name, host.id, is_peer=False, now=self.clock.now)
        return replica

    def meet(self, name: str, member: str) -> None:
        """Tell the replica `name` that `member` is alive."""
        is_peer, now = member in self.replicas, self.clock.now
        self._send(
            self.replicas[name].member_alive(member, node_id(member), is_peer=is_peer, now=now)
        )

    def run(self, duration_s: float) -> None:
        for _ in range(round(duration_s / TICK_S)):
            self.clock.run_for(TICK_S)
            for replica in self.replicas.values():
                if replica.next_deadline_at <= self.clock.now:
                    self._send(replica.handle_timer(now=self.clock.now, wall_ms=0))

    def converge(self) -> float:
        """Run until all replicas have the same records, and return how long that took."""
        began_at = self.clock.now
        while len({replica.fingerprint for replica in self.replicas.values()}) > 1:
            self.run(0.1)
        return self.clock.now - began_at

    def _send(self, effects: Iterable[CatalogEffect]) -> None:
        for message in effects:
            if isinstance(message, SendCatalog):
                starts_at = max(self.clock.now + LATENCY_S, self._busy_until.get(message.to, 0))
                self._busy_until[message.to] = starts_at + len(message.payload) / BYTES_PER_S
                self.clock.post_at(self._busy_until[message.to], self._receive, message)

    def _receive(self, message: SendCatalog) -> None:
        self.received_bytes[message.to] += len(message.payload)
        replica = self.replicas[message.to]
        self._send(replica.handle_envelope(message.envelope, now=self.clock.now, wall_ms=0))
