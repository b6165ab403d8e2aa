"""Measure in simulation how long the small side of a partition keeps the hosts beyond the cut.

Each figure is the median time until every agent of the side has done the following for all of them:

    prefers   omits them if the name has an instance in reach. Only clients do that without SWIM
    suspects  has a confirmed suspicion, or has declared them failed
    fails     has declared them failed. Sessions and deregistrations wait for this

Only gossip runs, without a catalog or DNS. `small_side_agents.py` measures restarts and changes.

    python -m bench.membership.small_side
    python -m bench.membership.small_side --members 1000 --side 10 --seeds 1 --limit 60
"""

import argparse
import gc
from collections import defaultdict
from itertools import product
from math import inf
from statistics import median

from gossip.config import GossipConfig, SerfConfig, SwimConfig
from gossip.serf import as_member
from gossip.serf.events import Event, MemberFailed
from gossip.swim.effects import ReachChanged, SuspicionConfirmed
from svcmesh.simulate.member import SimulatedMember
from svcmesh.simulate.pool import SimulatedPool

STAGES = ("prefers", "suspects", "fails")
SERVER_COUNT = 3


def cut_off_side(member_count: int, side_count: int, seed: int) -> SimulatedPool:
    """Return an established pool in which only the clients of the side run."""
    config = GossipConfig(swim=SwimConfig(ring_pings=True), serf=SerfConfig(coordinates=False))
    pool = SimulatedPool(seed=seed, config=config)
    pool.keeps_events, pool.is_hub = False, lambda tags: tags["role"] == "server"
    for number in range(member_count):
        role = "server" if number >= member_count - SERVER_COUNT else "client"
        # The names decide which members watch each other.
        pool.add(f"n{number}-{pool.rng.getrandbits(20)}", tags={"role": role}, starts=False)
    side, rest = pool.members[:side_count], pool.members[side_count:]
    pool.network.partition(*([one.address for one in group] for group in (side, rest)))
    known = [(one.as_node(), as_member(one.as_node())) for one in pool.members]
    for member in side:
        member.start_known(known)
    return pool


def measure(pool: SimulatedPool, limit_s: float) -> dict[str, float]:
    """Return the seconds until each stage is complete, or infinity after `limit_s`."""
    viewers = pool.running()
    far = {one.name for one in pool.members if not one.is_running}
    waiting = {stage: set(product(viewers, far)) for stage in STAGES}
    began_at, seconds = pool.clock.now, defaultdict(lambda: inf)

    def observe(viewer: SimulatedMember, event: Event) -> None:
        match event:
            case ReachChanged(silent):
                stages, names = STAGES[:1], silent
            case SuspicionConfirmed(name):
                stages, names = STAGES[:2], [name]
            case MemberFailed(member):
                stages, names = STAGES, [member.name]
            case _:
                return
        for stage in stages:
            waiting[stage].difference_update(product([viewer], names))
            if not waiting[stage]:
                seconds.setdefault(stage, pool.clock.now - began_at)

    pool.observers.append(observe)
    pool.run_until(lambda: not waiting["fails"], limit_s=limit_s, step_s=1)
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--members", type=int, nargs="+", default=[9, 30, 100, 300])
    parser.add_argument("--side", type=int, nargs="+", default=[1, 10])
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--limit", type=float, default=4000, help="simulated seconds for each run")
    options = parser.parse_args()
    gc.set_threshold(500_000)
    for members, side in product(options.members, options.side):
        if side <= members - SERVER_COUNT:
            pools = (cut_off_side(members, side, seed + 1) for seed in range(options.seeds))
            runs = [measure(pool, options.limit) for pool in pools]
            figures = (f"{stage} {median(run[stage] for run in runs):.1f} s" for stage in STAGES)
            print(f"{side} of {members}:", ", ".join(figures), flush=True)


if __name__ == "__main__":
    main()
