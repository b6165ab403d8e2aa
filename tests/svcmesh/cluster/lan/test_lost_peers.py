"""Detection of an agent that is alone, with a real gossip state machine in virtual time."""

import asyncio
from dataclasses import replace
from unittest.mock import Mock, call

import pytest
from msgspec import structs

from gossip import lan
from gossip.serf.events import (
    MemberEvent,
    MemberFailed,
    MemberReaped,
    MemberStatus,
)
from svcmesh.catalog.readiness import Doubt
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import SyncPhase
from svcmesh.cluster.lan.lost_peers import REJOIN_S, LostPeers
from tests.gossip.machines import Bench, alive, dead, name, of_type
from tests.support.virtual import in_virtual_time
from tests.svcmesh.cluster.scripted_catalog import ScriptedCatalog
from tests.svcmesh.cluster.scripted_gossip import (
    FAILED,
    LEFT,
    client,
)

STEP_S = 0.25
HOSTS = [name(number) for number in range(1, 10)]
SILENT_S = ReplicaConfig().silent_s


def complete_catalog():
    """Return a catalog that has the records of `HOSTS`, and expects no messages from them."""
    catalog = ScriptedCatalog()
    for host in HOSTS:
        catalog.add_host(host)
        catalog.member_alive(host, f"id-{host}", is_peer=False)
    catalog.expect_no_peers(any_more=True)
    return catalog


class Agent:
    """An agent with the peers m1 to mN. It stands in for the pool and its gossip."""

    def __init__(self, peers: int) -> None:
        self.bench = Bench(members=peers, swim=replace(lan(), tcp_pings=False))
        self.machine, self.gossip = self.bench.machine, self
        self.is_leader = False
        self.doubts_at_failures: list[Doubt | None] = []
        self.bench.effects.clear()
        self.restart()

    def restart(self, catalog=None) -> None:
        self.catalog = catalog or complete_catalog()
        self.readiness = self.catalog.readiness
        self.monitor = LostPeers(self, self.catalog, lambda: self.is_leader)
        self.monitor.start()

    @property
    def unanswered_probe_count(self) -> int:
        return self.machine.unanswered_probe_count

    def accusations(self, member):
        return [(step.at, step) for step in self.machine.accusations(member)]

    def failed(self):
        return self.machine.failed()

    def reconnect(self, names):
        self.machine.reconnect(names, now=self.bench.now)

    def missing_peers(self) -> list[str]:
        return [member.name for member, _ in self.failed()]

    def present_count(self) -> int:
        return sum(one.status is MemberStatus.ALIVE for one in self.machine.members())

    @property
    def lost(self) -> set[str]:
        return {host for host in HOSTS if self.catalog.view.node(host).is_lost}

    async def silence_catalog(self) -> None:
        """Sync the catalog with a peer, which then sends no more catalog messages."""
        self.catalog.add_host("m1")
        await asyncio.sleep(1)
        self.catalog.peer_phase = None
        await asyncio.sleep(2 * SILENT_S)

    def receive(self, message) -> None:
        self.bench.receive(message)
        self.deliver()

    def force_leave(self, number: int) -> None:
        self.bench.record(self.machine.force_leave(name(number), prune=False, now=self.bench.now))
        self.deliver()

    def deliver(self) -> None:
        for event in of_type(MemberEvent, self.bench.effects):
            self.monitor.note(event)
            if isinstance(event, MemberFailed):
                self.doubts_at_failures.append(self.readiness.doubt)
        self.bench.effects.clear()

    async def run_for(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP_S)):
            self.bench.run_for(STEP_S)
            self.deliver()
            await asyncio.sleep(STEP_S)

    async def cut_off(self) -> None:
        self.bench.peers_answer = False
        while self.present_count() > 1:
            await self.run_for(1)


@in_virtual_time
@pytest.mark.parametrize("peers", [1, 2, 4, 9])
async def test_agent_that_is_cut_off_is_alone_from_the_first_failure(peers: int) -> None:
    agent = Agent(peers)
    await agent.cut_off()
    assert agent.doubts_at_failures == [Doubt.ALONE] * peers
    assert agent.lost == {name(number + 1) for number in range(peers)}


@in_virtual_time
async def test_peer_that_failed_while_others_answered_is_not_among_the_lost() -> None:
    agent = Agent(3)
    agent.receive(dead(name(1), 1, "m2"))
    await agent.run_for(5)
    assert agent.doubts_at_failures == [None]
    agent.bench.peers_answer = False
    await agent.run_for(1.75)
    assert agent.readiness.doubt is None, "one unanswered probe is not enough"
    await agent.run_for(3.5)
    assert (agent.readiness.doubt, agent.present_count()) == (Doubt.ALONE, 3)
    await agent.cut_off()
    assert agent.lost == {"m2", "m3"}


@in_virtual_time
@pytest.mark.parametrize(
    ("reporter", "is_refused", "doubt"),
    [("m1", False, None), ("m2", True, None), ("m2", False, Doubt.ALONE)],
    ids=["left", "confirmed crash", "timeout"],
)
async def test_only_a_failure_without_a_confirmed_crash_counts(
    reporter: str, is_refused: bool, doubt: Doubt | None
) -> None:
    agent = Agent(2)
    agent.receive(structs.replace(dead(name(1), 1, reporter), refused=is_refused))
    agent.receive(dead(name(2), 1, "m2"))
    assert agent.readiness.doubt is doubt
    agent.restart()
    assert agent.readiness.doubt is doubt


@in_virtual_time
async def test_leader_is_never_alone() -> None:
    agent = Agent(1)
    agent.is_leader = True
    await agent.cut_off()
    await agent.silence_catalog()
    assert (agent.doubts_at_failures, agent.lost, agent.readiness.is_whole) == ([None], set(), True)
    agent.is_leader = False
    await agent.run_for(1)
    assert (agent.readiness.doubt, agent.lost) == (Doubt.ALONE, {"m1"})


@in_virtual_time
async def test_state_ends_when_every_failed_peer_is_force_left() -> None:
    agent = Agent(2)
    await agent.cut_off()
    agent.force_leave(1)
    assert (agent.readiness.doubt, agent.lost) == (Doubt.ALONE, {"m2"})
    agent.force_leave(2)
    assert (agent.readiness.doubt, agent.lost) == (None, set())


@in_virtual_time
async def test_reaped_peer_counts_until_it_is_no_longer_dialed() -> None:
    agent = Agent(1)
    await agent.cut_off()
    agent.monitor.note(MemberReaped(agent.failed()[0][0]))
    await agent.run_for(1)
    assert agent.readiness.doubt is Doubt.ALONE
    agent.missing_peers = list
    await agent.run_for(1)
    assert agent.readiness.doubt is None


@in_virtual_time
@pytest.mark.parametrize("returning", [1, 2])
async def test_agent_waits_briefly_for_the_other_lost_peers_after_one_returns(
    returning: int,
) -> None:
    agent = Agent(2)
    await agent.cut_off()
    agent.bench.peers_answer = True
    for number in range(returning):
        agent.receive(alive(number + 1, 2))
    await agent.run_for(REJOIN_S - 1)
    assert agent.readiness.doubt is (Doubt.ALONE if returning == 1 else None)
    await agent.run_for(15)
    assert (agent.readiness.doubt, agent.lost) == (None, set())


@in_virtual_time
async def test_silence_isolates_a_server_only_while_it_is_not_the_leader() -> None:
    agent = Agent(0)
    await agent.silence_catalog()
    for is_leader in (True, False):
        agent.is_leader = is_leader
        await agent.run_for(1)
        assert (agent.readiness.doubt, agent.readiness.is_isolated) == (None, not is_leader)


@in_virtual_time
async def test_failure_counts_even_if_its_history_was_evicted(
    caplog: pytest.LogCaptureFixture,
) -> None:
    agent = Agent(1)
    agent.accusations = lambda _: []
    await agent.cut_off()
    await agent.run_for(5)
    assert agent.readiness.doubt is Doubt.ALONE
    assert sum("lost contact" in message for message in caplog.messages) == 1


@in_virtual_time
async def test_failure_that_was_copied_from_a_peer_does_not_count():
    agent = Agent(0)
    agent.monitor.note(MemberFailed(client("m1", FAILED), is_copied=True))
    assert agent.readiness.doubt is None


@in_virtual_time
async def test_pruned_peer_stops_counting_at_once():
    agent = Agent(0)
    agent.monitor.note(MemberFailed(client("m1", FAILED)))
    agent.monitor.note(MemberReaped(client("m1", LEFT)))
    assert (agent.readiness.doubt, agent.lost) == (None, set())


@in_virtual_time
async def test_lost_peers_are_dialed_and_awaited_again_after_each_outage():
    agent = Agent(0)
    agent.missing_peers, agent.reconnect = lambda: ["m1"], Mock()
    for outage in 1, 2:
        agent.present_count = lambda: 1
        agent.monitor.note(MemberFailed(client("m1", FAILED)))
        await asyncio.sleep(2 * REJOIN_S)
        agent.present_count = lambda: 2
        await asyncio.sleep(REJOIN_S - 1)
        assert (agent.lost, agent.reconnect.mock_calls) == ({"m1"}, [call(["m1"])] * outage)
        await asyncio.sleep(2)
        assert agent.lost == set()


@in_virtual_time
@pytest.mark.parametrize(("is_closed", "doubt"), [(False, None), (True, Doubt.PARTIAL)])
async def test_partial_catalog_is_served_soon_after_an_election(is_closed, doubt):
    agent = Agent(0)
    agent.restart(ScriptedCatalog(expects_peers=True))
    agent.catalog.peer_phase = SyncPhase.PARTIAL
    agent.catalog.add_host("m1")
    await asyncio.sleep(5)
    assert (agent.readiness.doubt, agent.readiness.is_isolated) == (Doubt.PARTIAL, False)
    if is_closed:
        agent.monitor.close()
    agent.is_leader = True
    await asyncio.sleep(1)
    assert agent.readiness.doubt is doubt


@in_virtual_time
async def test_leadership_is_not_polled_while_nothing_is_missing():
    agent, statuses = Agent(0), []
    agent.catalog.on_cluster_status = statuses.append
    await asyncio.sleep(5)
    assert statuses == []
