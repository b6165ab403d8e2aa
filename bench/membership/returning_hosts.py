"""Measure in simulation how soon clients are back in all answers after a short outage.

python -m bench.membership.returning_hosts --members 9 --side 3 --seconds 8
python -m bench.membership.returning_hosts --blocked incoming
"""

import argparse
import gc
from itertools import product
from statistics import mean

from tests.faults.firewalls import FirewalledPool

SERVER_COUNT = 3
LIMIT_S, QUIET_S, STEP_S = 120, 3, 0.1


def measure(options: argparse.Namespace, seed: int) -> float:
    """Return the seconds from the link's return until no member omits another any more."""
    pool = FirewalledPool(servers=SERVER_COUNT, clients=options.members - SERVER_COUNT, seed=seed)
    # Let each member's first redial timer expire, because all of those are in lockstep.
    pool.run_for(30 + 30 * pool.rng.random())
    side = pool.clients[: options.side]
    for near, far in product(side, [one for one in pool.members if one not in side]):
        if options.blocked != "outgoing":
            pool.network.block(far.address, near.address)
        if options.blocked != "incoming":
            pool.network.block(near.address, far.address)
    pool.run_for(options.seconds)
    pool.network.heal()
    healed_at = wrong_at = pool.clock.now
    while pool.clock.now < min(wrong_at + QUIET_S, healed_at + LIMIT_S):
        pool.run_for(STEP_S)
        if any(pool.omitted.values()) or any(pool.silent.values()):
            wrong_at = pool.clock.now
    return wrong_at - healed_at


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--members", type=int, default=9)
    parser.add_argument("--side", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=8, help="the duration of the outage")
    parser.add_argument("--blocked", choices=("both", "incoming", "outgoing"), default="both")
    parser.add_argument("--seeds", type=int, default=20)
    options = parser.parse_args()
    gc.set_threshold(500_000)
    times_s = [measure(options, seed + 1) for seed in range(options.seeds)]
    print(f"all back after a mean of {mean(times_s):.1f} s, and at most {max(times_s):.1f} s")


if __name__ == "__main__":
    main()
