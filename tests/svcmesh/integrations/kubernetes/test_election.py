"""One of a cluster's agents publishes, and another takes over without a gap."""

import asyncio

import pytest

from svcmesh.catalog.records import NODE_MAINTENANCE, CheckRecord, Kind, ServiceRecord
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.integrations.kubernetes import election
from svcmesh.integrations.kubernetes.election import Candidate, Election, Fitness
from tests.svcmesh.integrations.kubernetes.objects import endpoint_slice, pod, service
from tests.svcmesh.integrations.kubernetes.world import Agent, FakeApi, World, in_world

WEB = service(name="web"), endpoint_slice("web", pod("10.1.0.1"))


class History:
    """The successive sets of nodes on which an observing agent finds `web`."""

    def __init__(self, observer: Agent) -> None:
        self.observer, self.steps = observer, [" ".join(sorted(observer.publishers()))]
        observer.view.listen(self._record)

    def _record(self, *_: object) -> None:
        if (step := " ".join(sorted(self.observer.publishers()))) != self.steps[-1]:
            self.steps.append(step)


async def two_agents(world: World) -> tuple[Agent, Agent, History]:
    """Start the active agent `k1`, which would win a tie by its name, and the standby `k2`."""
    await world.apply(*WEB)
    observer = world.join("s1")
    active, standby = await world.start("k1"), await world.start("k2")
    assert observer.roles() == {"k1": "active", "k2": "standby"}
    return active, standby, History(observer)


@in_world
async def test_agents_that_start_together_settle_on_one_publisher(world: World) -> None:
    await world.apply(*WEB)
    observer = world.join("s1")
    await asyncio.gather(*(world.start(name) for name in ("k3", "k1", "k2")))
    await asyncio.sleep(5)
    assert sorted(observer.roles().values()) == ["active", "standby", "standby"]
    assert len(observer.records()) == 1


@in_world
async def test_graceful_restart_has_no_gap_and_the_agent_returns_as_standby(world: World) -> None:
    active, _, history = await two_agents(world)
    async with asyncio.timeout(3):
        await active.sync.hand_over()
    await world.kill("k1")
    await asyncio.sleep(0.1)
    assert history.steps == ["k1", "k1 k2", "k2"]
    await world.start("k1")
    await asyncio.sleep(60)
    assert history.steps == ["k1", "k1 k2", "k2"]
    assert history.observer.roles() == {"k1": "standby", "k2": "active"}


@pytest.mark.slow
@in_world
async def test_stopping_agent_sends_all_deletions_despite_the_rate_limit(
    world, monkeypatch
) -> None:
    slow = ReplicaConfig(publish_rate_per_s=200, publish_burst=10)
    monkeypatch.setattr("svcmesh.catalog.catalog.ReplicaConfig", lambda: slow)
    await world.apply(*WEB)
    observer, active, _ = world.join("s1"), await world.start("k1"), await world.start("k2")
    addresses = [f"10.1.{n // 250}.{n % 250}" for n in range(300)]
    await world.apply(endpoint_slice("web", *(pod(one, one) for one in addresses)))
    await asyncio.sleep(5)
    await active.sync.hand_over()
    await world.kill("k1")
    await asyncio.sleep(0.1)
    assert len(observer.view.node("k1").services) == 0
    assert len(observer.records()) == 300


@pytest.mark.parametrize(("repaired_per_s", "stop_s"), [(1 / 3, 5), (1 / 60, 8)])
@in_world
async def test_overlap_grows_with_the_cluster_but_ends_before_the_stop(
    world: World, monkeypatch, repaired_per_s: float, stop_s: float
) -> None:
    active, _, history = await two_agents(world)
    monkeypatch.setattr(election, "REPAIRED_INSTANCES_PER_S", repaired_per_s)
    began_at = asyncio.get_running_loop().time()
    await active.sync.hand_over()
    assert asyncio.get_running_loop().time() - began_at == pytest.approx(stop_s, abs=0.1)
    await world.kill("k1")
    await asyncio.sleep(0.1)  # The deletions may still be on their way to the observer.
    assert history.steps == ["k1", "k1 k2", "k2"]


@in_world
async def test_stop_does_not_wait_without_a_standby(world: World) -> None:
    active, standby, history = await two_agents(world)
    async with asyncio.timeout(0.5):
        await standby.sync.hand_over()
        await active.sync.hand_over()
    await asyncio.sleep(5)
    assert history.steps == ["k1"]


@in_world
async def test_stop_waits_at_most_ten_seconds_for_an_unresponsive_standby(world: World) -> None:
    active, _, history = await two_agents(world)
    await world.kill("k2")
    began_at = asyncio.get_running_loop().time()
    await active.sync.hand_over()
    assert asyncio.get_running_loop().time() - began_at == pytest.approx(10, abs=0.1)
    assert history.steps == ["k1"]


@in_world
async def test_standby_takes_over_as_soon_as_the_active_agent_fails(world: World) -> None:
    _, _, history = await two_agents(world)
    await world.start("k3")
    await world.kill("k1")
    world.isolate("k1")
    await asyncio.sleep(0.1)
    assert history.steps == ["k1", "", "k2"]


@in_world
async def test_suspected_agent_is_replaced_and_yields_after_it_refutes(world: World) -> None:
    _, standby, history = await two_agents(world)
    standby.view.suspects.update("k1", is_suspected=True)
    await asyncio.sleep(0.1)
    standby.view.suspects.update("k1", is_suspected=False)
    await asyncio.sleep(60)
    assert history.steps == ["k1", "k1 k2", "k2"]


@in_world
async def test_failed_agent_that_returns_yields_to_one_that_started_later(world: World) -> None:
    await world.apply(*WEB)
    observer, _ = world.join("s1"), await world.start("k1")
    world.isolate("k1")
    late = world.join("k2")
    late.catalog.member_alive("k1", world.agents["k1"].node_id, is_peer=True)
    late.catalog.member_failed("k1")
    await late.watch("", "", None)
    await asyncio.sleep(30)
    world.reconnect("k1")
    await asyncio.sleep(15)
    assert observer.roles() == {"k1": "standby", "k2": "active"}


@in_world
async def test_stop_does_not_wait_for_a_failed_standby(world: World) -> None:
    active, _, _ = await two_agents(world)
    world.isolate("k2")
    async with asyncio.timeout(0.5):
        await active.sync.hand_over()
    assert active.publishers() == {"k1"}


@in_world
async def test_maintenance_moves_the_active_role_permanently(world: World) -> None:
    active, _, history = await two_agents(world)
    active.catalog.put_own(CheckRecord(NODE_MAINTENANCE, "Maintenance", "critical"))
    await asyncio.sleep(5)
    active.catalog.delete_own(Kind.CHECK, NODE_MAINTENANCE)
    await asyncio.sleep(60)
    assert history.steps == ["k1", "", "k2"]
    assert history.observer.roles() == {"k1": "standby", "k2": "active"}


@in_world
async def test_agent_that_alone_loses_the_api_server_is_replaced(world: World) -> None:
    active, _, history = await two_agents(world)
    active.api.fail()
    await asyncio.sleep(10)
    active.api.recover()
    await asyncio.sleep(60)
    assert history.steps == ["k1", "k1 k2", "k2"]


@in_world
async def test_outage_that_both_agents_notice_changes_no_role(world: World) -> None:
    active, standby, history = await two_agents(world)
    active.api.fail()
    await asyncio.sleep(0.7)
    standby.api.fail()
    await asyncio.sleep(60)
    standby.api.recover()
    await asyncio.sleep(0.2)
    active.api.recover()
    await asyncio.sleep(60)
    assert history.steps == ["k1"]


@pytest.mark.parametrize(
    ("isolated", "steps"), [("k1", ["k1", "", "k2", "k1 k2", "k2"]), ("k2", ["k1", "k1 k2", "k2"])]
)
@in_world
async def test_each_side_of_a_partition_publishes_until_they_meet(world, isolated, steps) -> None:
    active, standby, history = await two_agents(world)
    world.isolate(isolated)
    await asyncio.sleep(60)
    assert (active.publishers(), standby.publishers()) == ({"k1"}, {"k2"})
    world.reconnect(isolated)
    await asyncio.sleep(10)
    assert history.steps == steps


@in_world
async def test_agent_that_starts_alone_publishes_but_displaces_no_one(world: World) -> None:
    await world.apply(*WEB)
    observer, _ = world.join("s1"), await world.start("k2")
    world.isolated.add("k1")
    alone = await world.start("k1")
    assert alone.publishers() == set()
    await asyncio.sleep(30)
    assert alone.publishers() == {"k1"}
    world.reconnect("k1")
    await asyncio.sleep(15)
    assert observer.roles() == {"k1": "standby", "k2": "active"}


@pytest.mark.parametrize(("cluster", "publishers"), [("west", {"k1"}), ("east", set())])
@in_world
async def test_only_an_active_agent_of_the_same_cluster_counts(world, cluster, publishers) -> None:
    await world.apply(*WEB)
    meta = {"cluster": cluster, "role": "active", "term": "\u00b2"}
    world.join("s1").catalog.put_own(ServiceRecord("other", "kubernetes-sync", meta=meta))
    assert (await world.start()).publishers() == publishers


@in_world
async def test_successor_claims_its_term_first_and_is_active_last(world: World) -> None:
    active, standby, _ = await two_agents(world)
    steps = []

    def record(*_: object) -> None:
        own = standby.view.node("k2").services
        meta = own["k8s:east"].record.meta
        steps.append((meta.get("term"), len(own) - 1, meta["role"]))

    standby.view.listen(record)
    await active.sync.hand_over()
    assert [*dict.fromkeys(steps)][-3:] == [
        ("2", 0, "standby"),
        ("2", 1, "standby"),
        ("2", 1, "active"),
    ]


def test_publisher_stays_until_its_successor_has_published_everything() -> None:
    own = Election("k1")
    own.decide(Fitness.WATCHING, [], is_alone=False, overlap_s=2, now=0)
    for now in (1, 60):
        successor = Candidate("k2", Fitness.WATCHING, term=2, is_active=False)
        own.decide(Fitness.WATCHING, [successor], is_alone=False, overlap_s=2, now=now)
    assert own.term == 1


def test_agent_that_is_left_alone_outranks_the_publisher_that_it_knew() -> None:
    own, lost = Election("k2"), Candidate("k1", Fitness.FAILED, term=4, is_active=True)
    own.decide(Fitness.WATCHING, [lost], is_alone=True, overlap_s=2, now=0)
    assert own.term == 5


@pytest.mark.parametrize(
    ("uids", "is_different"), [("ab", True), ("aa", False), (("a", ""), False), (("", "b"), False)]
)
@in_world
async def test_different_clusters_with_one_name_are_both_published_and_reported(
    world: World, uids, is_different, caplog
) -> None:
    for name, uid in zip(("k1", "k2"), uids, strict=True):
        cluster, own = World(), service("kubernetes", namespace="default", sync=None)
        own["metadata"]["uid"] = uid
        await cluster.apply(own, *WEB)
        agent = world.join(name)
        agent.api = FakeApi(cluster)
        await agent.watch("", "", None)
        await asyncio.sleep(10)
    assert agent.publishers() == ({"k1", "k2"} if is_different else {"k1"})
    assert ("by k1" in agent.sync.failures.get("kubernetes.cluster", "")) is is_different
    assert caplog.text.count('is also published as "east"') == 2 * is_different
    await world.kill("k1")
    world.isolate("k1")
    await asyncio.sleep(1)
    assert agent.sync.failures == {}
