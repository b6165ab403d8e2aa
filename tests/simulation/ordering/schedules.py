"""Builds and runs the schedules that check the catalog's order."""

from functools import partial
from random import Random
from unittest.mock import patch

from svcmesh.catalog import catalog
from svcmesh.catalog.replica.config import ReplicaConfig
from tests.simulation.log import logger
from tests.simulation.ordering.steps import Steps

CLUSTERS = ("s1 c1 c2", "s1 s2 s3 c1 c2", "s1 s2 s3 c1 c2 c3")
EVENTS = ("none", "none", "transfer", "transfer", "kill_leader", "pause_leader", "pause_follower")
INDEXES = (2**29, 2**30 - 1, 2**31 - 2, 2**31, 2**63)
ROUNDS = 2


def random_schedule(seed):
    rng = Random(seed)
    hosts = rng.choice(CLUSTERS).split()
    clients = [host for host in hosts if host[0] == "c"]
    steps = [f"ordering {rng.choice(('direct', 'tree'))} {' '.join(hosts)}"]

    def fault():
        first, second = rng.sample(hosts, 2)
        offset_s = rng.choice((-3600, -2, 2, 90_000))
        loss = f"lose {rng.choice((5, 15, 30))}"
        return rng.choice((loss, f"drop_udp {first} {second}", f"clock {first} {offset_s}"))

    def work():
        first, second = rng.sample(hosts, 2)
        return rng.choice(
            (
                *[f"traffic {rng.choice(EVENTS)}"] * 3,
                *[f"race {rng.choice((0, 1, 10, 100))}"] * 2,
                f"session {first} {second}",
                *[f"scale {first} {rng.choice(('read', 'lock', 'claim'))}"] * 2,
                f"register_again {first}",
                f"restart {first} {rng.choice(('kill', 'stop'))}",
                f"replace {rng.choice(clients)}",
                f"move_watchers {rng.randrange(2**30)}",
                f"send_index {first} {rng.choice(INDEXES)}",
            )
        )

    for _ in range(ROUNDS):
        steps += [fault() for _ in range(rng.randint(0, 3))]
        for _ in range(4):
            steps += [work(), f"deploy {rng.choice(hosts)}"]
        steps.append("check")
    return "; ".join(steps)


def run_schedule(cluster, schedule):
    """Run a schedule up to the first step that violates an invariant. Return the violations."""
    (_, mode, *hosts), *lines = (line.split() for line in schedule.split(";") if line.strip())
    config = partial(ReplicaConfig, broadcast_peers_max=1) if mode == "tree" else ReplicaConfig
    with patch.object(catalog, "ReplicaConfig", config):
        steps = Steps(cluster, " ".join(hosts), has_tree=mode == "tree")
        for name, *words in lines:
            logger.info("step: %s %s", name, " ".join(words))
            getattr(steps, name)(*(_parse(cluster, word) for word in words))
            for traceback in cluster.log.tracebacks:
                steps.report("no-traceback", traceback)
            if steps.violations:
                break
    return steps.violations


def _parse(cluster, word):
    if word.removeprefix("-").isdigit():
        return int(word)
    return next((node for node in cluster.nodes if node.name == word), word)
