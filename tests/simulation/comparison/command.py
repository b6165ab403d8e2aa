"""The command `compare`, which lists the schedules in which a version is worse than another."""

import sys
from pathlib import Path

import click

from tests.simulation.comparison.costs import COSTS
from tests.simulation.comparison.schedules import random_schedule
from tests.simulation.comparison.scoring import ERRORS
from tests.simulation.comparison.totals import total_of
from tests.simulation.comparison.versions import IncompleteRunError, open_version

KINDS = (*ERRORS, *COSTS)
MARGIN_SHARE = 0.2
MARGINS = dict.fromkeys(ERRORS, 10) | {"requests": 100, "bytes": 50_000, "lines": 20}
"""The increase that timing alone explains: tests/README.md#compare-two-versions"""
TIMINGS = 3
"""A schedule is listed if it is worse with each of this many timings."""
SEEDS_PER_TIMING = 1_000_000


@click.command()
@click.argument("old")
@click.argument("new", required=False)
@click.option("--first", default=1, help="The first seed.")
@click.option("--count", default=100, help="The number of seeds.")
@click.option("--scores", type=Path, help="Append scores to this file, and reuse those in it.")
@click.option("--schedule", help="Run these steps with the timing of each seed.")
@click.option("--other-timing", is_flag=True, help="Give NEW other timing, to measure the noise.")
@click.option("--log", is_flag=True, help="Print the steps and the agents' logs for NEW.")
def compare(old, new, first, count, scores, schedule, other_timing, log):
    """List the schedules in which DNS or a cost is clearly worse than in the commit OLD.

    NEW is a second commit, by default the working tree. The exit code is 1 if any is listed, or
    if the totals of all schedules show a consistent loss.
    """
    listed, pairs = [], []
    offset = TIMINGS * SEEDS_PER_TIMING if other_timing else 0
    with open_version(old, scores) as before, open_version(new, scores) as after:

        def runs(steps, seed):
            for attempt in range(TIMINGS):
                timing = seed + attempt * SEEDS_PER_TIMING
                old_score = before.score(steps, timing)
                new_score = after.score(steps, timing + offset, prints_log=log)
                figures = (f"{kind}={old_score[kind]}->{new_score[kind]}" for kind in KINDS)
                print("  again:" if attempt else f"seed {seed}:", *figures, flush=True)
                if not attempt:  # Only worse schedules are repeated, which would bias the totals.
                    pairs.append((old_score, new_score))
                yield old_score, new_score

        for seed in range(first, first + count):
            steps = schedule or random_schedule(seed)
            try:
                if kinds := worse_kinds(runs(steps, seed)):
                    listed.append(f"seed {seed} is worse ({', '.join(kinds)}): {steps}")
            except IncompleteRunError as error:
                listed.append(f"seed {seed} has no score: {steps}\n{error}")
    print(f"\nListed {len(listed)} of {count} schedules.", *listed, sep="\n")
    totals = [total_of(kind, pairs) for kind in KINDS]
    print(f"\nTotals of {len(pairs)} schedules:", *totals, sep="\n")
    sys.exit(bool(listed) or any(total.is_consistent_loss for total in totals))


def worse_kinds(runs):
    """Return the errors and costs that clearly increase in every pair of old and new scores.

    `runs` is consumed only as far as necessary, because each pair costs two simulations.
    """
    kinds = KINDS
    for old, new in runs:
        kinds = [
            kind for kind in kinds if new[kind] > old[kind] * (1 + MARGIN_SHARE) + MARGINS[kind]
        ]
        if not kinds:
            break
    return kinds
