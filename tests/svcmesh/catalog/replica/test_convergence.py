"""End-to-end replication: every write reaches every agent despite network faults."""

from random import Random

import pytest
from msgspec.structs import replace

from svcmesh.catalog.records import CheckRecord, HealthStatus, Kind, NodeId
from svcmesh.catalog.replica.budget import limits
from svcmesh.catalog.replica.changes import SendCatalog
from svcmesh.catalog.replica.config import ReplicaConfig
from svcmesh.catalog.replica.messages import Relay
from svcmesh.catalog.replica.replica import Replica
from svcmesh.catalog.replica.sending.broadcast import BroadcastMode
from svcmesh.simulate.network import Link
from tests.support.sampling import sampled
from tests.svcmesh.catalog.replica.convergence_checker import (
    assert_converged,
    converge,
    has_converged,
)
from tests.svcmesh.catalog.replica.equality_checker import EqualityChecker
from tests.svcmesh.catalog.replica.replicas import Agent, Cluster, Watcher, scenario
from tests.svcmesh.catalog.replica.resurrection_checker import ResurrectionChecker
from tests.svcmesh.catalog.replica.rows import check, node_record, service
from tests.svcmesh.catalog.replica.transfer_checker import TransferChecker

SEEDS = sampled(range(4), quick=2)
LOSSY = Link(latency_s_min=0.0005, latency_s_max=0.02, loss=0.1, duplicate=0.05)


def converged_cluster(seed: int, count: int, *, config: ReplicaConfig | None = None) -> Cluster:
    cluster = Cluster(seed, config=config)
    cluster.start_many(count, service("web"))
    converge(cluster, limit_s=10.0)
    return cluster


@pytest.mark.parametrize("seed", SEEDS)
def test_agents_started_together_converge(seed: int) -> None:
    with scenario(seed):
        cluster = Cluster(seed)
        cluster.start_many(6, service("a"), service("b"), check("c", HealthStatus.PASSING))
        converge(cluster, limit_s=5.0)
        assert len(cluster.agents[0].shown.rows()) == 6 * 4


@pytest.mark.parametrize("seed", SEEDS)
def test_write_reaches_all_agents_within_milliseconds(seed: int) -> None:
    with scenario(seed):
        cluster = converged_cluster(seed, 5)
        writer = cluster.agents[2]
        cluster.put(writer, service("web", 2), service("new"))
        cluster.run(0.02)
        assert_converged(cluster)
        cluster.delete(writer, Kind.SERVICE, "new")
        cluster.run(0.02)
        assert_converged(cluster)


@pytest.mark.parametrize("seed", SEEDS)
def test_anti_entropy_repairs_lost_broadcasts(seed: int) -> None:
    with scenario(seed):
        cluster = converged_cluster(seed, 5)
        cluster.network.link = Link(loss=1.0)
        for n in range(20):
            cluster.put(cluster.agents[n % 5], service(f"s{n}"))
            cluster.run(0.05)
        cluster.network.link = Link()
        assert not has_converged(cluster)
        converge(cluster, limit_s=8.0)


@pytest.mark.parametrize("seed", SEEDS)
def test_disconnected_agents_sync_through_a_third(seed: int) -> None:
    with scenario(seed):
        cluster = converged_cluster(seed, 3)
        one, other, _ = cluster.agents
        cluster.cut(one, other)
        cluster.cut(other, one)
        cluster.put(one, service("web", 2))
        cluster.put(other, service("web", 3))
        converge(cluster, limit_s=12.0)


@pytest.mark.parametrize("seed", SEEDS)
def test_agent_that_cannot_send_converges_after_healing(seed: int) -> None:
    with scenario(seed):
        cluster = converged_cluster(seed, 4)
        mute, *others = cluster.agents
        for other in others:
            cluster.cut(mute, other)
        cluster.put(mute, service("web", 2))
        cluster.put(others[0], service("web", 3))
        cluster.run(5.0)
        # The agent still receives broadcasts.
        assert mute.shown.services("n1") == {"web": 3}
        assert others[0].shown.services("n0") == {"web": 1}
        cluster.heal()
        converge(cluster, limit_s=8.0)


@pytest.mark.parametrize("seed", SEEDS)
def test_partitions_converge_separately_and_together_after_healing(seed: int) -> None:
    with scenario(seed):
        cluster = converged_cluster(seed, 6)
        left, right = cluster.agents[:3], cluster.agents[3:]
        cluster.partition(left, right)
        cluster.run(1.0)
        cluster.put(left[0], service("web", 2))
        cluster.put(right[0], service("web", 3))
        cluster.delete(right[1], Kind.SERVICE, "web")
        converge(cluster, limit_s=8.0, among=left)
        converge(cluster, limit_s=8.0, among=right)
        assert left[1].shown.services("n3") == {"web": 1}
        cluster.heal()
        converge(cluster, limit_s=8.0)


@pytest.mark.parametrize("meta_bytes", [10, 5000])
def test_large_cluster_broadcasts_along_the_tree(meta_bytes: int) -> None:
    cluster = converged_cluster(1, 13, config=ReplicaConfig(broadcast_peers_max=4))
    cluster.run(5.0)
    assert cluster.agents[0].replica.broadcast_mode is BroadcastMode.TREE
    messages = sum(agent.messages_sent for agent in cluster.running)
    cluster.put(cluster.agents[0], replace(service("web", 2), meta={"a": "x" * meta_bytes}))
    cluster.run(0.05)
    assert all(agent.shown.services("n0") == {"web": 2} for agent in cluster.running)
    # One packet and one acknowledgment for each hop, plus a few anti-entropy messages.
    assert sum(agent.messages_sent for agent in cluster.running) - messages <= 2 * (12 + 3) + 6


def test_batches_fill_datagrams_without_exceeding_them() -> None:
    cluster = converged_cluster(1, 10, config=ReplicaConfig(broadcast_peers_max=4))
    sizes = []
    cluster.watchers.append(
        lambda _, effect: (
            isinstance(effect, SendCatalog)
            and isinstance(effect.envelope.message, Relay)
            and sizes.append(len(effect.payload))
        )
    )
    for number in range(100):
        cluster.put(cluster.agents[number % 10], service(f"job{number}"))
        cluster.run(0.002)
    cluster.run(0.5)
    assert 950 < max(sizes) <= cluster.config.datagram_bytes_max


def test_changes_that_the_tree_delivers_do_not_speed_up_anti_entropy() -> None:
    cluster = converged_cluster(1, 10, config=ReplicaConfig(broadcast_peers_max=4))
    cluster.run(5.0)
    before = sum(agent.replica.metrics["comparisons"] for agent in cluster.agents)
    for port in range(2, 11):
        cluster.put(cluster.agents[port - 1], service("web", port))
        cluster.run(1.0)
    rounds = sum(agent.replica.metrics["comparisons"] for agent in cluster.agents) - before
    assert rounds / len(cluster.agents) < 5


def test_members_without_a_catalog_receive_no_messages() -> None:
    now = 0.0
    replica = Replica(
        ReplicaConfig(),
        name="n0",
        node_id=NodeId("a" * 8),
        epoch=1,
        expects_peers=True,
        now=now,
        rng=Random(1),
    )
    effects = replica.member_alive("n0", NodeId("a" * 8), is_peer=True, now=now)
    effects += replica.member_alive("plain", NodeId("b" * 8), is_peer=False, now=now)
    effects += replica.put_own(node_record("n0"), now=now)
    while now < 10.0:
        now = replica.next_deadline_at
        effects += replica.handle_timer(now=now, wall_ms=0)
    assert not [effect for effect in effects if isinstance(effect, SendCatalog)]


def since_at(agent: Agent) -> float:
    """Return when the agent's comparison result with any peer last changed."""
    return max(peer.since_at for peer in agent.replica.peers.values() if peer is not None)


def test_disagreement_is_reported_until_repaired() -> None:
    cluster = converged_cluster(3, 2)
    one, other = cluster.agents
    cluster.run(3.0)
    assert one.replica.agrees
    agreed_since_at = max(since_at(agent) for agent in (one, other))
    cluster.network.link = Link(loss=1.0)
    cluster.put(other, service("web", 2))
    cluster.run(0.1)
    cluster.network.link = Link()
    seen: set[bool | None] = set()
    for _ in range(4000):
        cluster.run(0.001)
        seen |= {one.replica.agrees, other.replica.agrees}
    assert seen == {True, False}
    assert one.replica.agrees
    assert other.replica.agrees
    assert max(since_at(agent) for agent in (one, other)) > agreed_since_at


FAULTS = ("partition", "unnoticed", "cut", "restart", "fresh", "leave", "crash", "die")
FAULTS_AND_AMNESIA = (*FAULTS, "amnesia")
SMALL_PAGES = ReplicaConfig(page_bytes=512, datagram_bytes_max=500)


def churn(
    seed: int,
    *,
    agents: int,
    steps: int,
    config: ReplicaConfig = SMALL_PAGES,
    waits_s: tuple[float, ...] = (0.0, 0.01, 0.5, 2.0),
    faults: tuple[str, ...] = FAULTS,
    watchers: tuple[Watcher, ...] = (),
) -> None:
    """Apply random writes and faults, heal the network, and assert convergence."""
    with scenario(seed):
        cluster = Cluster(seed, config=config, link=LOSSY)
        cluster.watchers += watchers
        equality, transfers = EqualityChecker(cluster), TransferChecker(cluster)
        if "amnesia" not in faults:
            # An agent that loses its epoch is behind its old records until a peer reports them.
            ResurrectionChecker(cluster)
        rng = Random(f"{seed} churn")
        for n in range(agents):
            offset_s = rng.choice([0.0, 0.5, -3600.0, 3600.0])
            transfers.note_writes(cluster.start(f"n{n}", service("web", 1), wall_offset_s=offset_s))
        version = 1
        for _ in range(steps):
            version += 1
            agent = rng.choice(cluster.running)
            match rng.choice([*["write"] * 4, "external", "fault", "heal", "wait"]):
                case "write":
                    for _ in range(rng.choice([1, 1, 3, 10])):
                        version += 1
                        _write(cluster, rng, agent, version)
                        transfers.note_writes(agent)
                case "external":
                    if rng.random() < 0.3:
                        cluster.delete_external(agent, rng.choice("xy"), Kind.SERVICE, "e")
                    else:
                        cluster.put_external(agent, rng.choice("xy"), service("e", version))
                case "fault":
                    _fault(cluster, rng, agent, rng.choice(faults))
                    transfers.note_writes(cluster.running[-1])
                case "heal":
                    cluster.heal()
                case other:
                    assert other == "wait"
            cluster.run(rng.choice(waits_s))
        cluster.heal()
        cluster.network.link = Link()
        converge(cluster, limit_s=60.0)
        # Anti-entropy continues until the versions agree too.
        cluster.run(10.0)
        assert_converged(cluster)
        if len({frozenset(agent.shown.names) for agent in cluster.running}) == 1:
            assert len({agent.replica.fingerprint for agent in cluster.running}) == 1
            assert all(agent.replica.agrees for agent in cluster.running)
        assert equality.equal_pairs_seen


def _write(cluster: Cluster, rng: Random, agent: Agent, version: int) -> None:
    """Register, change or deregister an instance or a check, in the order that an agent uses."""

    def put_check(id: str, service_id: str) -> None:
        status = rng.choice(list(HealthStatus))
        cluster.put(agent, CheckRecord(id, id, status, str(version), service_id=service_id))

    name = rng.choice("abcdef")
    checks = [f"{name}1", f"{name}2"]
    # Some take several pages, some more than a datagram.
    body = service(name, version, padding_bytes=rng.choice([0, 0, 300, 2000]))
    if (old := agent.own.get((Kind.SERVICE, name))) is None:
        put_check(rng.choice(checks), name)
        cluster.put(agent, replace(body, create_index=version))
        return
    match rng.choice(["result", "result", "update", "other check", "node check", "deregister"]):
        case "result":
            put_check(rng.choice(checks), name)
        case "update":
            cluster.put(agent, replace(body, create_index=old.create_index))
        case "other check":
            rng.shuffle(checks)
            put_check(checks[0], name)
            cluster.delete(agent, Kind.CHECK, checks[1])
        case "node check" if rng.random() < 0.5:
            put_check("node", "")
        case "node check":
            cluster.delete(agent, Kind.CHECK, "node")
        case _:
            cluster.delete(agent, Kind.SERVICE, name)
            for id in checks:
                cluster.delete(agent, Kind.CHECK, id)


def _fault(cluster: Cluster, rng: Random, agent: Agent, fault: str) -> None:
    running = cluster.running
    match fault:
        case "partition" | "unnoticed":
            split = rng.randrange(1, len(running))
            cluster.partition(running[:split], running[split:], is_noticed=fault == "partition")
        case "cut":
            cluster.cut(agent, rng.choice(running))
        case "restart":
            cluster.restart(agent)
        case "fresh":
            cluster.restart(agent, with_epoch=False, with_id=False)
        case "leave":
            cluster.leave(agent)
            cluster.run(rng.choice([0.0, 1.0]))
            cluster.restart(agent)
        case "crash":
            cluster.crash(agent)
            cluster.run(rng.choice([0.1, 2.0]))
            cluster.restart(agent)
        case "lag":
            # Such an agent also drops broadcasts, which the lossy network does for it here.
            agent.replica.limit_pages(128)
        case "amnesia":
            # The agent keeps its node ID but loses its epoch, and its clock was set back.
            cluster.restart(agent, epoch=agent.epoch - rng.randrange(100_000))
        case other:
            assert other == "die"
            if len(running) > 3:
                cluster.crash(agent)


FORGETFUL = replace(SMALL_PAGES, tombstone_s=5.0)
LONG_WAITS_S = (0.0, 0.1, 2.0, 15.0)


def churn_with_short_tombstones(seed: int, *, agents: int, steps: int) -> None:
    """Run churn in which tombstones are purged before every agent has received them."""
    churn(seed, agents=agents, steps=steps, config=FORGETFUL, waits_s=LONG_WAITS_S)


def churn_with_amnesia(seed: int, *, agents: int, steps: int) -> None:
    """Run churn in which some agents lose their epochs."""
    churn(seed, agents=agents, steps=steps, faults=FAULTS_AND_AMNESIA)


@pytest.mark.parametrize("seed", SEEDS)
def test_random_faults_converge_without_resurrection(seed: int) -> None:
    churn(seed, agents=6, steps=150)


@pytest.mark.parametrize("seed", SEEDS)
def test_agents_that_lose_their_epochs_converge_on_the_latest_records(seed: int) -> None:
    churn_with_amnesia(seed, agents=6, steps=150)


@pytest.mark.parametrize("seed", SEEDS)
def test_purged_tombstones_cause_no_resurrection_under_faults(seed: int) -> None:
    churn_with_short_tombstones(seed, agents=6, steps=150)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("peers_max", [64, 2], ids=["direct", "tree"])
def test_writes_that_are_delayed_or_overtaken_show_no_part_of_a_transfer(
    seed: int, peers_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("BURST_BYTES", "BURST_WRITES_PER_RECORD", "HOT_WRITES"):
        monkeypatch.setattr(limits, name, 0)
    monkeypatch.setattr(limits, "BYTES_PER_S", 1000)
    delayed = []

    def note_delays(_: Agent, effect: object) -> None:
        if isinstance(effect, SendCatalog):
            pages = getattr(effect.envelope.message, "pages", ())
            delayed.extend(page for page in pages if page.delay and page.entries)

    churn(
        seed,
        agents=4,
        steps=120,
        config=replace(SMALL_PAGES, broadcast_peers_max=peers_max),
        waits_s=(0.0, 0.01, 0.3),
        faults=("lag", "unnoticed", "cut", "restart"),
        watchers=(note_delays,),
    )
    assert any(page.head for page in delayed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(100, 108))
def test_long_fault_sequences_converge(seed: int) -> None:
    churn(seed, agents=8, steps=400)
    churn_with_amnesia(seed, agents=7, steps=250)
    churn_with_short_tombstones(seed, agents=7, steps=200)


@pytest.mark.slow
def test_large_cluster_converges_after_faults() -> None:
    churn(0, agents=45, steps=100)
