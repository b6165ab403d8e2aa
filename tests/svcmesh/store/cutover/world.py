"""Virtual-time simulation of a store cutover and rollback.

It models the Consul servers, three svcmesh servers, agents in coexistence mode and their
applications. The state machine, `Attempt` and `ActiveStoreTracker` are the production code. Delays
and faults are simulated and determined by one seed.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any

import msgpack

from svcmesh.errors import SvcmeshError
from svcmesh.migration.coexistence.active_store import ActiveStore, ActiveStoreTracker
from svcmesh.net.rpc import OutcomeUnknownError
from svcmesh.store.cutover.attempt import TO_CONSUL, TO_SVCMESH, Attempt, Direction
from svcmesh.store.cutover.cutover_state import INITIAL_STATE, CutoverState, next_phase_after_force
from svcmesh.store.cutover.driver import Stores, abort_abandoned_attempts, run_attempt
from svcmesh.store.results import NoLeaderError
from svcmesh.store.state import encode_command
from svcmesh.store.state.commands import (
    AnyCommand,
    CutoverClose,
    CutoverSet,
    KvCas,
    KvSet,
    RestoreBegin,
    RestoreMoved,
    RestorePart,
)
from svcmesh.store.state.component import CUTOVER
from svcmesh.store.state.cutover_component import (
    CONSUL_PHASES,
    PAUSED_PHASES,
    CutoverComponent,
    CutoverPhase,
)
from svcmesh.store.state.machine import StoreState
from tests.support.builders import new_active_store_tracker

LOCK = "lock"

Keys = dict[str, tuple[bytes, int]]
"""Each key's value and modify index."""


class Consul:
    """Simulated Consul servers, which acknowledge writes only while a quorum is running."""

    def __init__(self, rng: Random, *, servers: int) -> None:
        self._rng = rng
        self.keys: Keys = {}
        self.index = 1000
        self.servers = servers
        self.running = set(range(servers))
        self.leaderless_until = 0.0

    @property
    def can_write(self) -> bool:
        now = asyncio.get_running_loop().time()
        return now >= self.leaderless_until and 2 * len(self.running) > self.servers

    async def lead(self) -> None:
        """Wait until the Consul servers have a leader."""
        while True:
            if self.can_write:
                return
            await asyncio.sleep(0.1)

    async def write(self, key: str, value: bytes, *, before: bytes | None = None) -> bool:
        """Write a key, conditional on its value being `before` if given (empty if absent)."""
        await asyncio.sleep(self._rng.choice((0.001, 0.01, 0.03, 0.3)))
        if not self.can_write:
            raise SvcmeshError("No cluster leader")
        found = self.keys.get(key, (b"", 0))[0]
        if before is not None and found != before:
            return False
        self.index += 1
        self.keys[key] = (value, self.index)
        await asyncio.sleep(self._rng.uniform(0.001, 0.03))
        return True


class SvcmeshServers:
    """Simulated svcmesh servers: one state store and a leader that can change."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self.store, self._index = StoreState(), 0
        self.leader: int | None = 0
        self.held: Callable[[str, int], None] = lambda _guest, _edition: None

    def apply(self, command: AnyCommand) -> Any:
        self._index += 1
        status, value = self.store.apply(self._index, encode_command(command, wall_ms=1_000_000))
        if status == "error":
            raise SvcmeshError(value)
        return value

    async def propose(self, by: int | None, command: AnyCommand) -> Any:
        """Propose a command as server `by`, which may lose leadership before it commits."""
        if by is None or by != self.leader:
            raise NoLeaderError
        await asyncio.sleep(self._rng.uniform(0.001, 0.02))
        if by != self.leader:
            if self._rng.random() < 0.5:
                with suppress(SvcmeshError):
                    self.apply(command)
            raise OutcomeUnknownError("it may have happened")
        value = self.apply(command)
        await asyncio.sleep(self._rng.uniform(0.001, 0.02))
        return value

    def word(self) -> CutoverState:
        counting = self.store.part(CutoverComponent)
        return CutoverState(counting.version, counting.phase)

    async def write(self, key: str, value: bytes, *, before: bytes | None = None) -> bool:
        """Write a key, with the same semantics as `Consul.write`."""
        row = self.store.keys.get(key)
        if before is None:
            return bool(await self.propose(self.leader, KvSet(key, value, 0)))
        if (b"" if row is None else row.value) != before:
            return False
        index = 0 if row is None else row.modify_index
        return bool(await self.propose(self.leader, KvCas(key, value, 0, index)))

    async def attend(self, agent: str, known: CutoverState, is_held: bool) -> CutoverState:
        """Simulate `PauseTracker.poll` with network delays."""
        await asyncio.sleep(self._rng.choice((0.001, 0.005, 0.02, 0.1)))
        leader = self.leader
        if leader is None:
            raise NoLeaderError
        word = self.word()
        if known.phase is CutoverPhase.FORCED and (phase := next_phase_after_force(word, known)):
            await self.propose(leader, CutoverSet(word.version, phase.value))
        if is_held:
            self.held(agent, known.version)
        if self.word() == known and (is_held or known.phase not in PAUSED_PHASES):
            changed = asyncio.Event()
            watch = self.store.watch((CUTOVER,), changed.set)
            try:
                async with asyncio.timeout(5.0):
                    await changed.wait()
            except TimeoutError:
                pass
            finally:
                self.store.cancel_watch(watch)
        if leader != self.leader:
            raise NoLeaderError
        word = self.word()
        await asyncio.sleep(self._rng.choice((0.001, 0.005, 0.02, 0.1)))
        return word


class Leader:
    """A svcmesh server that runs cutover attempts and aborts those of previous leaders."""

    def __init__(self, number: int, world: World) -> None:
        self.number, self._world = number, world
        self._running = asyncio.Event()
        self._restoration = ""
        self._known: dict[str, int] = {}

    # The `Log` protocol of `cutover/driver.py`.

    def committed_state(self) -> CutoverState:
        if self._world.group.leader != self.number:
            raise NoLeaderError
        return self._world.group.word()

    async def commit_phase(self, phase: CutoverPhase, *, seen: CutoverState) -> None:
        body = (seen.version, phase.value)
        await self._world.group.propose(self.number, CutoverSet(*body))

    async def take_over(self, *, seen: CutoverState) -> None:
        await self._world.group.propose(self.number, RestoreMoved(self._restoration, seen.version))

    # The `Stores` protocol, together with `take_over` above.

    async def close(self) -> None:
        consul = self._world.consul
        if consul.servers == 1:
            return
        await asyncio.sleep(self._world.rng.choice((0.05, 0.5, 5.0)))
        for host in self._world.hosts[1:]:
            host.end(self._world.group.word().version)

    async def read_last(self) -> None:
        consul = self._world.consul
        await asyncio.sleep(self._world.rng.choice((0.001, 0.05, 3.0)))
        now = dict(consul.keys)
        changed = [
            [key, value, 0, 0, "", at, at]
            for key, (value, at) in now.items()
            if self._known.get(key) != at
        ]
        head = {
            "format": 2, "index": consul.index, "key_index": consul.index, "sequences": {},
            "session_index": consul.index, "sessions": [], "delays": {}, "autopilot": {},
            "autopilot_index": 1, "restoring": None,
        }  # fmt: skip
        parts = [head] if not self._known else [["m", head]]
        data = b"".join(map(msgpack.packb, [*parts, ["l", changed]]))
        self._known |= {key: at for key, (_, at) in now.items()} | {"": 0}
        await self._put(data)

    async def _put(self, data: bytes) -> None:
        await self._world.group.propose(self.number, RestorePart(self._restoration, data))

    async def move(self) -> bool:
        """Copy Consul's data and run a cutover attempt. Return True on success."""
        if self._running.is_set() or self.committed_state().phase is CutoverPhase.SVCMESH:
            return False
        self._running.set()
        try:
            self._restoration, self._known = f"{self.number}-{self._world.rng.random()}", {}
            await self._world.group.propose(self.number, RestoreBegin(self._restoration))
            await self.read_last()
            await asyncio.sleep(self._world.rng.uniform(0.0, 1.0))
            return await self._attempt(TO_SVCMESH, self)
        except SvcmeshError:
            return False
        finally:
            self._running.clear()

    async def mark_rolled_back(self) -> bool:
        """Run a rollback attempt. Return True on success."""
        if self._running.is_set() or self.committed_state().phase is not CutoverPhase.SVCMESH:
            return False
        self._running.set()
        try:
            return await self._attempt(TO_CONSUL, _Back(self, self._world))
        except SvcmeshError:
            return False
        finally:
            self._running.clear()

    async def _attempt(self, way: Direction, stores: Stores) -> bool:
        time = asyncio.get_running_loop().time
        attempt = Attempt(self._world.agents, self.committed_state(), now=time(), way=way)

        def held(agent: str, version: int) -> None:
            attempt.record_paused(agent, version, now=time())

        self._world.group.held = held
        return await run_attempt(attempt, self, stores)

    async def run(self) -> None:
        await abort_abandoned_attempts(self, self._running)


class _Back:
    """The `Stores` protocol of `cutover/driver.py` for a rollback."""

    def __init__(self, leader: Leader, world: World) -> None:
        self._leader, self._world = leader, world

    async def close(self) -> None:
        version = self._world.group.word().version
        await self._world.group.propose(self._leader.number, CutoverClose(version))

    async def read_last(self) -> None:
        store = self._world.group.store
        version, index = self._world.group.word().version, store.index
        entries = [row for part in store.keys.walk().batches() for row in part]
        keys: Keys = {row[0]: (row[1], row[-1]) for row in entries}
        for host in self._world.hosts:
            await asyncio.sleep(self._world.rng.choice((0.001, 0.1, 2.0)))
            host.receive_state(version, keys, index)

    async def take_over(self, *, seen: CutoverState) -> None:
        await self._leader.commit_phase(CutoverPhase.ROLLED_BACK, seen=seen)


class Host:
    """A Consul server's host, on which `svcmesh migrate host` stops and restarts Consul."""

    def __init__(self, number: int, world: World) -> None:
        self._number, self._world = number, world
        self._since = 0
        """The cutover state version at which the server was stopped or received data."""
        self._taken: tuple[Keys, int] | None = None

    def end(self, version: int) -> None:
        """Stop this host's Consul server."""
        self._since, self._taken = version, None
        self._world.consul.running.discard(self._number)

    def receive_state(self, version: int, keys: Keys, index: int) -> None:
        """Store the rollback data on the disk of the stopped Consul server."""
        assert self._number not in self._world.consul.running
        self._since, self._taken = version, (dict(keys), index)

    async def run(self) -> None:
        """Stop or start the Consul server as the cutover state changes, with a delay."""
        rng, consul = self._world.rng, self._world.consul
        while True:
            await asyncio.sleep(rng.uniform(0.05, 0.3))
            word = self._world.group.word()
            if self._world.group.leader is None or word.version <= self._since:
                continue
            await asyncio.sleep(rng.choice((0.0, 0.1, 1.0)))
            if word != self._world.group.word():
                continue
            if word.phase is CutoverPhase.SVCMESH:
                self.end(word.version)
            elif word.phase in CONSUL_PHASES and self._number not in consul.running:
                if self._taken is not None and not consul.running:
                    consul.keys, consul.index = self._taken
                self._since, self._taken = word.version, None
                consul.running.add(self._number)


class Native:
    """An application that uses a Consul server directly and is unaware of the cutover."""

    def __init__(self, name: str, consul: Consul) -> None:
        self.name, self.write = name, consul.write


class CoexistenceAgent:
    """An agent in coexistence mode, whose applications write keys and acquire a lock."""

    def __init__(self, name: str, world: World) -> None:
        self.name, self._world = name, world
        self.disk = INITIAL_STATE
        self.advertised = INITIAL_STATE
        """The cutover state in this agent's gossip tag."""
        self.is_cut_off = False
        self.active_store: ActiveStoreTracker | None = None
        self._task: asyncio.Task[None] | None = None
        self._ended = asyncio.Event()
        self._requests: set[asyncio.Task[bool]] = set()

    def start(self) -> None:
        self._ended = asyncio.Event()
        self.active_store = new_active_store_tracker()
        self.active_store.wait_for_consul_leader = self._world.consul.lead
        self.active_store.begin(self.disk)
        self._task = asyncio.create_task(
            self.active_store.run(self._poll, self._save, self._advertise)
        )

    async def crash(self) -> None:
        task, self.active_store, self._task = self._task, None, None
        self._ended.set()
        if task is not None:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    async def _save(self, state: CutoverState) -> bool:
        await asyncio.sleep(0.002)
        self.disk = state
        return True

    def _advertise(self, state: CutoverState) -> None:
        self.advertised = state

    async def _poll(self, known: CutoverState, is_held: bool) -> CutoverState:
        if self.is_cut_off:
            await asyncio.sleep(0.05)
            raise NoLeaderError
        return await self._world.group.attend(self.name, known, is_held)

    async def write(self, key: str, value: bytes, *, before: bytes | None = None) -> bool:
        """Forward a write to the authoritative store.

        Raises:
            SvcmeshError: The write may or may not have been applied.
        """
        if self.active_store is None:
            raise SvcmeshError("connection refused")
        request = asyncio.create_task(self._forward(self.active_store, key, value, before))
        # A request in flight continues on the server even if the agent crashes.
        self._requests.add(request)
        request.add_done_callback(self._requests.discard)
        ended = asyncio.create_task(self._ended.wait())
        await asyncio.wait((request, ended), return_when=asyncio.FIRST_COMPLETED)
        if ended.done():
            request.add_done_callback(lambda one: one.cancelled() or one.exception())
            raise SvcmeshError("connection closed")
        ended.cancel()
        return request.result()

    async def _forward(
        self, counting: ActiveStoreTracker, key: str, value: bytes, before: bytes | None
    ) -> bool:
        counts = await counting.wait_settled()
        if counts is None:
            raise SvcmeshError("nobody can say which store counts")
        store = self._world.group if counts is ActiveStore.SVCMESH else self._world.consul
        with counting.writing():
            return await store.write(key, value, before=before)

    def forget_requests(self) -> None:
        """Cancel all requests in flight."""
        for request in self._requests:
            request.cancel()


class World:
    """All simulated components, and the writes that were acknowledged."""

    def __init__(self, seed: int, *, consul_servers: int, agents: int = 4) -> None:
        self.rng = Random(seed)
        self.consul = Consul(Random(seed + 1), servers=consul_servers)
        self.group = SvcmeshServers(Random(seed + 2))
        self.agents = {f"g{n}": CoexistenceAgent(f"g{n}", self) for n in range(agents)}
        self.leaders = [Leader(number, self) for number in range(3)]
        self.hosts = [Host(number, self) for number in range(consul_servers)]
        self.acknowledged: set[str] = set()
        self.holders: set[str] = set()
        self.slowest_s = 0.0
        """The highest request latency observed."""
        self._tasks: list[asyncio.Task[Any]] = []

    def start(self) -> None:
        for agent in self.agents.values():
            agent.start()
        work = [one.run() for one in (*self.leaders, *self.hosts)] + [self._gossip()]
        if self.consul.servers > 1:
            work += [self._write_there(), self._lock(Native("there", self.consul))]
        for agent in self.agents.values():
            work += [self._write(agent), self._lock(agent)]
        self._tasks = [asyncio.create_task(one) for one in work]

    async def end(self) -> None:
        for agent in self.agents.values():
            await agent.crash()
            agent.forget_requests()
        for task in self._tasks:
            task.cancel()
        for outcome in await asyncio.gather(*self._tasks, return_exceptions=True):
            if isinstance(outcome, Exception):
                raise outcome

    async def _gossip(self) -> None:
        """Deliver each agent's gossip tag to the other agents after a delay."""
        while True:
            words = [agent.advertised for agent in self.agents.values() if agent.active_store]
            await asyncio.sleep(self.rng.uniform(0.1, 1.0))
            for agent in self.agents.values():
                if agent.active_store is not None and not agent.is_cut_off:
                    agent.active_store.handle_gossip(words)

    async def _write(self, agent: CoexistenceAgent) -> None:
        rng, number, time = Random(agent.name), 0, asyncio.get_running_loop().time
        while True:
            number, began_at = number + 1, time()
            key = f"{agent.name}/{number}"
            try:
                if await agent.write(key, b"x"):
                    self.acknowledged.add(key)
            except SvcmeshError:
                pass
            self.slowest_s = max(self.slowest_s, time() - began_at)
            await asyncio.sleep(rng.uniform(0.01, 0.2))

    async def _write_there(self) -> None:
        """Write directly to Consul, as an application on a Consul server's host would."""
        number = 0
        while True:
            number += 1
            try:
                if await self.consul.write(f"there/{number}", b"x"):
                    self.acknowledged.add(f"there/{number}")
            except SvcmeshError:
                await asyncio.sleep(0.1)

    async def _lock(self, agent: CoexistenceAgent | Native) -> None:
        """Repeatedly acquire, hold and release the lock."""
        rng, me = Random(agent.name + "lock"), agent.name.encode()
        while True:
            await asyncio.sleep(rng.uniform(0.05, 0.5))
            try:
                has_it = await agent.write(LOCK, me, before=b"")
            except SvcmeshError:
                # The outcome is unknown, so check the stores below and release the lock if it is
                # held.
                has_it = False
            if not has_it:
                with_it = self.consul.keys.get(LOCK, (b"", 0))[0] == me
                row = self.group.store.keys.get(LOCK)
                if not with_it and (row is None or row.value != me):
                    continue
            else:
                assert not self.holders, f"{agent.name} has the lock of {self.holders}"
                self.holders.add(agent.name)
                await asyncio.sleep(rng.uniform(0.05, 1.0))
                self.holders.discard(agent.name)
            while True:
                try:
                    await agent.write(LOCK, b"", before=me)
                except SvcmeshError:
                    await asyncio.sleep(0.1)
                else:
                    break

    def lost(self) -> set[str]:
        """Return the acknowledged writes that are missing from the authoritative store."""
        if self.group.word().phase is CutoverPhase.SVCMESH:
            return {key for key in self.acknowledged if self.group.store.keys.get(key) is None}
        return self.acknowledged - self.consul.keys.keys()
