"""Random faults in a Raft cluster."""

from random import Random

from svcmesh.raft.types import Membership
from tests.svcmesh.raft.checkers import SafetyChecker, check_linearizable
from tests.svcmesh.raft.cluster import SimCluster

STORM_S = 12.0
CALM_S = 6.0
WORK_S = 2.0
"""After `CALM_S` of recovery, operations must complete within this time."""


class Nemesis:
    """Injects random faults into a cluster, and repairs them at the end."""

    def __init__(self, cluster: SimCluster, seed: int) -> None:
        self._cluster, self._rng = cluster, Random(seed)
        self._founders = [server.id for server in cluster.running]

    def act(self) -> None:
        cluster, rng = self._cluster, self._rng
        servers = list(cluster.servers.values())
        victim = rng.choice(servers)
        match rng.randrange(9):
            case 0 | 1:
                if victim.is_running:
                    victim.crash()
            case 2:
                for server in servers:
                    if not server.is_running:
                        server.start()
            case 3:
                side = rng.sample(servers, rng.randint(1, len(servers) // 2))
                cluster.split({server.id for server in side})
            case 4:
                # Drop a random set of directed links.
                cluster.cut = {
                    (a, b) for a in cluster.servers for b in cluster.servers if rng.random() < 0.3
                }
            case 5:
                cluster.heal()
            case 6:
                victim.is_paused = victim.is_running
                cluster.clock.post(rng.uniform(0.1, 2.0), lambda: _resume(victim))
            case 7:
                self._change_members()
            case _:
                if cluster.leaders:
                    cluster.leader().transfer(victim.id)

    def heal(self) -> None:
        """Restart and resume all servers, and make the network reliable."""
        cluster = self._cluster
        cluster.heal()
        cluster.loss = cluster.duplication = 0.0
        for server in cluster.servers.values():
            server.is_paused = False
            if not server.is_running:
                server.start()

    def _change_members(self) -> None:
        if not self._cluster.leaders:
            return
        leader = self._cluster.leader()
        voters = set(leader.machine.members.voters)
        learners = set(leader.machine.members.learners)
        server = self._rng.choice(list(self._cluster.servers))
        if server in voters and len(voters) > 2:
            voters.discard(server)
        elif server in learners:
            voters.add(server)
        else:
            learners.add(server)
        leader.change_members(Membership.of(voters, learners - voters))


def _resume(server: object) -> None:
    server.is_paused = False  # crashed ones are fine


def storm(seed: int, *, size: int, spares: int = 1) -> None:
    """Run one simulation with faults, then check safety and progress after repairing them."""
    rng = Random(seed)
    checker = SafetyChecker()
    cluster = SimCluster(
        seed,
        size,
        observer=checker,
        loss=rng.choice((0.0, 0.02, 0.1)),
        duplication=rng.choice((0.0, 0.1)),
        latency_s=rng.choice(((0.001, 0.01), (0.001, 0.1), (0.02, 0.04))),
        save_s_max=rng.choice((0.001, 0.02, 0.1)),
        clock_drift=0.1,
        spares=spares,
    )
    nemesis = Nemesis(cluster, seed)
    for number in range(4):
        cluster.start_client(number, by_lease=number == 3)
    ends_at = cluster.clock.now + STORM_S
    while cluster.clock.now < ends_at:
        cluster.run(rng.uniform(0.1, 1.2))
        nemesis.act()
        checker.check_logs(cluster)
    nemesis.heal()
    cluster.run(CALM_S)
    done_before = sum(o.returned_at is not None for o in cluster.history)
    cluster.run(WORK_S)
    checker.check_logs(cluster)
    check_linearizable(cluster.history)
    done = sum(o.returned_at is not None for o in cluster.history)
    assert done > done_before, "no progress after faults were repaired"
