"""Applies a scenario's faults and catalog writes to a simulated pool at their scheduled times."""

from collections import Counter
from random import Random
from typing import assert_never

from gossip.serf.events import Event, LeaveFinished
from svcmesh.errors import ConfigError
from svcmesh.simulate.clock import Posting, cancel
from svcmesh.simulate.member import SimulatedMember
from svcmesh.simulate.pool import SimulatedPool
from svcmesh.simulate.recorder import Recorder
from svcmesh.simulate.replicas import SimulatedCatalog, SimulatedReplica
from svcmesh.simulate.scenario import Action, CatalogWrite, Fault, Scenario, Write
from svcmesh.simulate.views import Views, bits

AFTERMATH_S = 10.0
"""Members count as disturbed for this long after a fault, while gossip about it spreads."""

_DISTURBING = frozenset(Action) - {Action.JOIN, Action.EVENT, Action.LEAVE}


class Timeline:
    """Schedules the start and end of a scenario's faults.

    Invariant: a member is in `views.disturbed` from the start of a fault until `AFTERMATH_S` after
    its end, including the gaps of a repeated fault.
    """

    def __init__(
        self, scenario: Scenario, pool: SimulatedPool, *, views: Views, recorder: Recorder
    ) -> None:
        self.quiet_at = pool.clock.now
        """When the last fault ends, or when it starts if it never ends."""
        self._scenario, self._pool = scenario, pool
        self._views, self._recorder = views, recorder
        self._end = pool.clock.now + scenario.duration_s
        self._disturbances: Counter[int] = Counter()
        self._events_sent = 0
        self._aftermath: Posting | None = None
        """The callback that makes the recorder forget the last partition."""
        pool.observers.append(self._note)

    def schedule(self) -> None:
        """Schedule all faults, with their times relative to now."""
        for number, fault in enumerate(self._scenario.faults):
            # Each fault has its own generator, so adding a fault does not affect the others.
            rng = Random(f"{self._pool.seed} fault {number}")
            self._pool.clock.post(fault.at_s, self._strike, fault, rng, None)

    def _strike(self, fault: Fault, rng: Random, victims: list[int] | None) -> None:
        clock = self._pool.clock
        is_first = victims is None or fault.choose_again
        if victims is None or fault.choose_again:
            victims = self._choose(fault, rng)
        again_at = None if fault.every_s is None else clock.now + fault.every_s
        is_last = again_at is None or again_at > self._last_start(fault)
        if fault.do == Action.PARTITION:
            self._begin_partition(victims)
            if fault.for_s is not None:
                clock.post(fault.for_s, self._end_partition)
        else:
            for victim in victims:
                delay_s = rng.random() * fault.within_s if fault.within_s else 0.0
                is_over = is_last or fault.choose_again
                clock.post(delay_s, self._begin, fault, rng, victim, is_first, is_over)
        if fault.do != Action.EVENT:
            lasts_s = (fault.for_s or 0.0) + fault.within_s
            self.quiet_at = max(self.quiet_at, clock.now + lasts_s)
        if not is_last and again_at is not None:
            clock.post_at(again_at, self._strike, fault, rng, victims)

    def _last_start(self, fault: Fault) -> float:
        start = self._end - self._scenario.duration_s
        return self._end if fault.until_s is None else start + fault.until_s

    def _choose(self, fault: Fault, rng: Random) -> list[int]:
        if fault.do == Action.JOIN:
            assert isinstance(fault.members, int)
            return [-1] * fault.members
        try:
            return self._views.choose(fault.members, rng, among=bits(self._views.running))
        except KeyError as error:
            raise ConfigError(f"{fault.do}: no member {error}") from None

    def _begin(self, fault: Fault, rng: Random, victim: int, is_first: bool, is_last: bool) -> None:
        """Apply a fault to one member. The flags mark the first and last repetition."""
        pool = self._pool
        if fault.do == Action.JOIN:
            victim = self._join(rng)
        member = self._views.members[victim]
        if not member.is_running or not self._views.running >> victim & 1:
            return
        if fault.do in _DISTURBING and is_first:
            self._disturb(victim)
        match fault.do:
            case Action.CRASH | Action.POWER_OFF:
                self._recorder.begin_outage(victim, fault.do)
                self._views.note_ended(victim, at=self._pool.clock.now)
                member.crash(host_too=fault.do == Action.POWER_OFF)
            case Action.RESTART:
                member.crash()
                self._restart(victim)
                if is_last:
                    pool.clock.post(AFTERMATH_S, self._calm, victim)
            case Action.LEAVE:
                self._leave(victim)
            case Action.PAUSE:
                self._recorder.begin_outage(victim, fault.do)
                member.pause()
            case Action.BLOCK:
                self._recorder.begin_outage(victim, fault.do)
                member.block()
            case Action.SLOW:
                member.set_service_s(fault.service_s)
            case Action.LINK:
                pool.network.set_link(member.address, fault.link)
            case Action.DEAF:
                pool.network.set_deaf(member.address, True)
            case Action.MUTE:
                pool.network.set_mute(member.address, True)
            case Action.EVENT:
                self._send_event(member)
            case Action.JOIN | Action.PARTITION:
                pass
            case _:
                assert_never(fault.do)
        if fault.for_s is not None and fault.do != Action.RESTART:
            pool.clock.post(fault.for_s, self._finish, fault, victim, is_last)

    def _finish(self, fault: Fault, victim: int, is_last: bool) -> None:
        """End the fault of one member."""
        pool, member = self._pool, self._views.members[victim]
        match fault.do:
            case Action.CRASH | Action.POWER_OFF:
                if not member.is_running:
                    self._restart(victim)
            case Action.LEAVE:
                if member.is_running:
                    member.crash()
                others = bits(self._views.running)
                self._restart(victim)
                if others:
                    # All of its known peers may have left, so join explicitly, as an agent would.
                    member.join(self._views.members[others[0]])
            case Action.JOIN:
                if member.is_running and self._views.running >> victim & 1:
                    self._leave(victim)
            case Action.PAUSE | Action.BLOCK:
                if member.is_paused:
                    member.resume()
            case Action.SLOW:
                member.set_service_s(self._scenario.service_s)
            case Action.LINK:
                pool.network.set_link(member.address, None)
            case Action.DEAF:
                pool.network.set_deaf(member.address, False)
            case Action.MUTE:
                pool.network.set_mute(member.address, False)
            case Action.RESTART | Action.EVENT | Action.PARTITION:
                pass
            case _:
                assert_never(fault.do)
        if self._views.running >> victim & 1:
            # Otherwise another fault has stopped the member, and the outage continues.
            self._recorder.end_outage(victim)
        if fault.do in _DISTURBING and is_last:
            pool.clock.post(AFTERMATH_S, self._calm, victim)

    def _join(self, rng: Random) -> int:
        hosts = bits(self._views.running)
        (member,) = self._pool.add_stopped(1)
        victim = self._views.add(member)
        self._views.note_started(victim)
        member.start()
        if hosts:
            member.join(self._views.members[rng.choice(hosts)])
        return victim

    def _leave(self, victim: int) -> None:
        self._views.note_ended(victim, at=self._pool.clock.now)
        self._views.members[victim].leave()

    def _restart(self, victim: int) -> None:
        self._views.note_started(victim)
        self._views.members[victim].restart()

    def _send_event(self, member: SimulatedMember) -> None:
        self._events_sent += 1
        name = f"event {self._events_sent}"
        self._recorder.begin_rumor(name)
        member.user_event(name, b"")

    def _begin_partition(self, victims: list[int]) -> None:
        if self._aftermath is not None:
            cancel(self._aftermath)
        inside = set(victims)
        members = self._views.members
        partitions = {number: int(number in inside) for number in range(len(members))}
        self._recorder.set_partitions(partitions)
        self._pool.network.partition(
            *(
                [members[number].address for number, home in partitions.items() if home == island]
                for island in (0, 1)
            )
        )

    def _end_partition(self) -> None:
        self._pool.network.partition()
        self._aftermath = self._pool.clock.post(AFTERMATH_S, self._recorder.set_partitions, {})

    def _disturb(self, victim: int) -> None:
        self._disturbances[victim] += 1
        self._views.disturbed |= 1 << victim

    def _calm(self, victim: int) -> None:
        self._disturbances[victim] -= 1
        if not self._disturbances[victim]:
            self._views.disturbed &= ~(1 << victim)

    def _note(self, member: SimulatedMember, event: Event) -> None:
        if isinstance(event, LeaveFinished):
            # Deferred, because the state machine is still emitting its effects.
            self._pool.clock.post(0.0, self._end_process, member, member.machine)

    def _end_process(self, member: SimulatedMember, machine: object) -> None:
        if member.is_running and member.machine is machine:
            member.crash()


class Writing:
    """Schedules a scenario's catalog writes on simulated members."""

    def __init__(self, catalog: SimulatedCatalog, *, views: Views) -> None:
        self._catalog, self._views = catalog, views

    def schedule(self, writes: tuple[CatalogWrite, ...]) -> None:
        """Schedule `writes`, with their times relative to now."""
        pool = self._catalog.pool
        for number, write in enumerate(writes):
            # Each write has its own generator, as each fault does.
            rng = Random(f"{pool.seed} catalog write {number}")
            pool.clock.post(write.at_s, self._begin, write, rng)

    def _begin(self, write: CatalogWrite, rng: Random) -> None:
        members, replicas = self._views.members, self._catalog.replicas
        eligible = bits(self._views.running)
        if write.do != Write.REGISTER:
            eligible = [number for number in eligible if replicas[members[number].name].services]
        try:
            chosen = self._views.choose(write.members, rng, among=eligible)
        except KeyError as error:
            raise ConfigError(f"{write.do}: no member {error}") from None
        for number in chosen:
            delay_s = rng.random() * write.within_s if write.within_s else 0.0
            replica = replicas[members[number].name]
            self._catalog.pool.clock.post(delay_s, self._write, write, replica)

    def _write(self, write: CatalogWrite, replica: SimulatedReplica) -> None:
        if not replica.member.is_running or replica.member.is_paused:
            # A stopped or paused agent cannot accept the request.
            return
        match write.do:
            case Write.REGISTER:
                replica.register(write.services)
            case Write.CHANGE:
                replica.change(write.services)
            case Write.DEREGISTER:
                replica.deregister(write.services)
            case _:
                assert_never(write.do)
