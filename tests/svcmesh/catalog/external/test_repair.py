"""The last write to an external node wins, even on an agent that lacks the earlier writes."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from itertools import count
from random import Random
from typing import Any

import pytest

from gossip.types import Address
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.external.repair import WAIT_S_MAX, WAIT_S_MIN, ExternalRepair
from svcmesh.catalog.local_node import LocalNode
from svcmesh.catalog.records import Body, CheckRecord, Kind, NodeRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import body_key, encode_body
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.entries import Origin
from svcmesh.catalog.replica.errors import CatalogFullError
from svcmesh.catalog.replica.external import store
from svcmesh.catalog.replica.messages import Want
from svcmesh.catalog.view.view import CatalogView
from svcmesh.services.definitions.external import Deregistration
from svcmesh.services.external import plan_deregistration
from svcmesh.store.forwarding.external_records import replace_all
from tests.support import virtual

NODE = NodeRecord("db1", "192.0.2.9", "dc1")
MOVED = NodeRecord("db1", "192.0.2.10", "dc1")
OLD, NEW = ServiceRecord("old", "old"), ServiceRecord("new", "new")
CHECK = CheckRecord("alive", "alive", "critical", service_id="old")


@pytest.fixture(autouse=True)
def synchronized_clocks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the wall clock advance with every reading, so that writes are ordered as made."""
    monkeypatch.setattr("svcmesh.catalog.catalog._wall_ms", count(1_700_000_000_000).__next__)


class Pool:
    """Three agents whose messages take a random time. Isolated agents exchange none."""

    def __init__(self, seed: int = 0) -> None:
        self.isolated: set[Catalog] = set()
        self._rng = Random(seed)
        self._by_name = {name: self._start(name) for name in "abc"}
        self.agents = self.a, self.b, self.c = tuple(self._by_name.values())

    def _start(self, name: str) -> Catalog:
        def send(to: object, payload: bytes, *_: object, **__: object) -> None:
            peer = self._by_name[to.host if isinstance(to, Address) else str(to)]
            if not {catalog, peer} & self.isolated:
                delay_s = self._rng.uniform(0.001, 0.05)
                asyncio.get_running_loop().call_later(
                    delay_s, peer.receive, payload, Address(name, 1)
                )

        node = LocalNode(name, name, "dc1", epoch=1, index_start=1, expects_peers=False)
        catalog = Catalog(node, send=send, raise_epoch=lambda _: None)
        catalog.start()
        for member in "abc":
            catalog.member_alive(member, member, is_peer=True)
        return catalog

    async def heal(self) -> None:
        self.isolated.clear()
        await asyncio.sleep(30)

    def assert_everywhere(self, *bodies: Body) -> None:
        for agent in self.agents:
            assert records(agent) == sorted(bodies, key=repr)
        assert len({agent.replica.fingerprint for agent in self.agents}) == 1


def records(agent: Catalog) -> list[Body]:
    return sorted((body for _, body in agent.external_records()), key=repr)


def register(agent: Catalog, *bodies: Body) -> None:
    agent.put_all_external([("db1", body) for body in bodies])


def deregister(agent: Catalog, service_id: str = "") -> None:
    for kind, id_ in plan_deregistration(Deregistration("db1", service_id=service_id), agent.view):
        agent.delete_external("db1", kind, id_)


def with_b_isolated(scenario: Callable[[Pool], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    """Turn `scenario` into a test in which all agents know the node, and `b` is then cut off."""

    async def main() -> None:
        pool = Pool()
        register(pool.a, NODE)
        await pool.heal()
        pool.isolated = {pool.b}
        await scenario(pool)

    return lambda: virtual.run(main())


@with_b_isolated
async def test_deregistering_a_node_deletes_records_that_had_not_arrived(pool: Pool) -> None:
    register(pool.a, OLD, CHECK)
    deregister(pool.b)
    await pool.heal()
    pool.assert_everywhere()


@with_b_isolated
async def test_registering_the_node_again_does_not_undo_its_deregistration(pool: Pool) -> None:
    register(pool.a, OLD, CHECK)
    deregister(pool.b)
    register(pool.b, NODE, NEW)
    await pool.heal()
    pool.assert_everywhere(NODE, NEW)


@with_b_isolated
async def test_deregistering_a_service_deletes_checks_that_had_not_arrived(pool: Pool) -> None:
    register(pool.a, OLD, NEW, CHECK)
    deregister(pool.b, "old")
    register(pool.b, OLD)
    await pool.heal()
    pool.assert_everywhere(NODE, OLD, NEW)


@with_b_isolated
async def test_registration_after_a_deregistration_survives(pool: Pool) -> None:
    deregister(pool.b)
    register(pool.a, NODE, OLD, CHECK)
    await pool.heal()
    pool.assert_everywhere(NODE, OLD, CHECK)


@with_b_isolated
async def test_registration_that_looks_unchanged_wins(pool: Pool) -> None:
    register(pool.a, MOVED)
    register(pool.b, NODE)
    await pool.heal()
    pool.assert_everywhere(NODE)


@with_b_isolated
async def test_restored_record_that_looks_unchanged_wins(pool: Pool) -> None:
    register(pool.a, MOVED)
    await replace_all(pool.b, dict(pool.b.external_records()))
    await pool.heal()
    pool.assert_everywhere(NODE)


@with_b_isolated
async def test_later_service_keeps_its_node(pool: Pool) -> None:
    deregister(pool.a)
    register(pool.b, NEW)
    await pool.heal()
    pool.assert_everywhere(NODE, NEW)


@with_b_isolated
async def test_amendment_loses_to_a_write_that_had_not_arrived(pool: Pool) -> None:
    deregister(pool.a)
    pool.b.amend_external("db1", MOVED)
    assert records(pool.b) == [MOVED]
    await pool.heal()
    pool.assert_everywhere()


@with_b_isolated
async def test_amendment_of_an_unknown_record_loses_to_an_earlier_write(pool: Pool) -> None:
    register(pool.a, OLD)
    pool.b.amend_external("db1", ServiceRecord("old", "other"))
    await pool.heal()
    pool.assert_everywhere(NODE, OLD)


@with_b_isolated
async def test_repair_loses_to_a_later_registration(pool: Pool) -> None:
    register(pool.a, OLD)
    deregister(pool.b)
    pool.isolated = {pool.c}
    register(pool.c, NODE, OLD)
    await asyncio.sleep(30)
    assert records(pool.a) == []
    await pool.heal()
    pool.assert_everywhere(NODE, OLD)


@with_b_isolated
async def test_deregistering_agent_repairs_without_waiting(pool: Pool) -> None:
    register(pool.a, OLD)
    deregister(pool.b)
    register(pool.b, NODE)
    await asyncio.sleep(0.1)
    pool.isolated.clear()
    want = Want(True, pool.a.replica.written_external[0], 0, None)
    pool.a.send_records("b", [want], by_stream=False)
    await asyncio.sleep(0.2)
    assert pool.b.view.node("db1").services == {}


def test_bystander_repairs_the_writes_of_an_earlier_release(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(store, "marker_key", lambda _: None)

    async def main() -> None:
        pool = Pool()
        for agent in (pool.a, pool.b):
            agent.replica.external.on_stored = lambda *_: None
        pool.isolated = {pool.b}
        register(pool.a, NODE, OLD)
        deregister(pool.b)
        await pool.heal()
        pool.assert_everywhere()

    virtual.run(main())


def serial_result(writes: list[str]) -> Iterator[Body]:
    """Yield the records that remain if one agent makes all `writes`."""
    held: dict[str, Body] = {}
    for write in writes:
        match write:
            case "old":
                held |= {"node": NODE, "old": OLD}
            case "checked":
                held |= {"node": NODE, "old": OLD, "check": CHECK}
            case "new":
                held |= {"node": MOVED, "new": NEW}
            case "delete-old":
                held = {name: body for name, body in held.items() if name in ("node", "new")}
            case "delete-check":
                held.pop("check", None)
            case _:
                held = {}
    yield from held.values()


WRITES: dict[str, Callable[[Catalog], None]] = {
    "old": lambda agent: register(agent, NODE, OLD),
    "checked": lambda agent: register(agent, NODE, OLD, CHECK),
    "new": lambda agent: register(agent, MOVED, NEW),
    "delete-old": lambda agent: deregister(agent, "old"),
    "delete-check": lambda agent: agent.delete_external("db1", Kind.CHECK, CHECK.id),
    "delete-node": deregister,
}


@pytest.mark.parametrize("seed", range(25))
def test_writes_in_partitions_converge_to_their_serial_result(seed: int) -> None:
    async def main() -> None:
        pool, rng = Pool(seed), Random(seed)
        writes = rng.choices(list(WRITES), k=8)
        for write in writes:
            pool.isolated = {agent for agent in pool.agents if rng.random() < 0.5}
            WRITES[write](rng.choice(pool.agents))
            await asyncio.sleep(rng.choice([0, 0.02, 2]))
        await pool.heal()
        pool.assert_everywhere(*serial_result(writes))

    virtual.run(main())


BODIES = {"node": NODE, "old": OLD, "new": NEW, "check": CHECK}
BODIES["host"] = CheckRecord("host", "host", "critical")


class Repairer:
    """One agent's `ExternalRepair`.

    A write is `NAME@CLOCK`, and a deletion `-NAME@CLOCK`, where `NAME` is a key of `BODIES`.
    """

    def __init__(self, node_id: str) -> None:
        self.repairs: list[str] = []
        self.obstacle = ""
        view = CatalogView(local_node_id=node_id, datacenter="dc1", index_start=1)
        self.store = store.ExternalStore(ReplicaConfig(), emit=view.apply, touch=lambda *_: None)
        self.repair = ExternalRepair(
            node_id,
            self.store,
            view,
            write=self._write,
            may_write=lambda: self.obstacle != "not ready",
            delayed_writers=set,
        )

    def receive(self, writes: str) -> None:
        """Store the writes, as those of the agents `writer` and `deleter`."""
        for write in writes.split():
            name, clock = write.lstrip("-").split("@")
            key, is_deletion = body_key(BODIES[name], node="db1"), write.startswith("-")
            writer = "deleter" if is_deletion else "writer"
            self._store(writer, key, None if is_deletion else BODIES[name], int(clock))

    def _store(self, writer, key, body, clock) -> None:
        self.store.write_at(
            Origin(writer, 1), (key, body and encode_body(body), body), clock, now=0
        )

    def _write(self, key, body, clock) -> None:
        if self.obstacle == "full":
            raise CatalogFullError(1)
        name = next(name for name, one in BODIES.items() if body_key(one, node="db1") == key)
        self.repairs.append(f"{'' if body else '-'}{name}@{clock}")
        self._store("repairer", key, body, clock)


@pytest.mark.parametrize(
    ("first", "then", "expected"),
    [
        ("node@1 check@1 old@1", "-node@5", "-old@5 -check@5"),
        ("-node@5", "old@4", "-old@5"),
        ("-node@5", "host@4", "-host@5"),
        ("-node@5 node@6", "check@4", "-check@5"),
        ("node@1 host@1 new@1 check@1", "-old@5", "-check@5"),
        ("-old@5 old@6", "host@4 check@4", "-check@5"),
        ("old@5 host@5", "-node@5", ""),
        ("node@1 old@6 new@6", "-node@5", "node@6"),
        ("node@1 host@6", "-node@5", ""),
        ("node@1 old@6", "-node@5 node@9", ""),
        ("node@1 check@6 old@1", "-old@5", ""),
        ("node@1 host@1 new@1", "-check@5", ""),
        ("", "-node@5", ""),
    ],
)
def test_writers_repair_at_once_and_other_agents_after_a_bounded_wait(
    caplog, first, then, expected
):
    async def main() -> None:
        for node_id in "writer", "deleter", "bystander":
            agent = Repairer(node_id)
            agent.receive(first)
            await asyncio.sleep(60)
            agent.receive(then)
            await asyncio.sleep(0.99 * WAIT_S_MIN)
            assert agent.repairs == ([] if node_id == "bystander" else expected.split())
            await asyncio.sleep(WAIT_S_MAX)
            assert agent.repairs == expected.split()

    virtual.run(main())
    assert not caplog.records


@pytest.mark.parametrize("obstacle", ["not ready", "full"])
def test_repair_is_retried_until_it_can_be_written(obstacle):
    async def main() -> None:
        agent = Repairer("deleter")
        agent.obstacle = obstacle
        agent.receive("node@1 new@6 -node@5")
        await asyncio.sleep(0.1)
        agent.receive("old@1")
        await asyncio.sleep(3 * WAIT_S_MAX)
        assert agent.repairs == []
        agent.obstacle = ""
        await asyncio.sleep(WAIT_S_MAX)
        assert sorted(agent.repairs) == ["-old@5", "node@6"]

    virtual.run(main())


@pytest.mark.parametrize(("node_id", "turns"), [("deleter", 0), ("bystander", 3)])
def test_nothing_is_repaired_after_close(node_id, turns):
    async def main() -> None:
        agent = Repairer(node_id)
        for writes in "old@1 -node@5", "new@1":
            agent.receive(writes)
            for _ in range(turns):
                await asyncio.sleep(0)
        agent.repair.close()
        await asyncio.sleep(60)
        assert agent.repairs == []

    virtual.run(main())


def test_deletion_that_was_purged_before_its_repair_does_not_hinder_other_repairs():
    async def main() -> None:
        agent = Repairer("bystander")
        agent.receive("new@1 -node@5")
        await asyncio.sleep(0.1)
        agent.store.forget_deletes(before=1)
        agent.receive("check@1 -old@7")
        await asyncio.sleep(60)
        assert agent.repairs == ["-check@7"]

    virtual.run(main())
