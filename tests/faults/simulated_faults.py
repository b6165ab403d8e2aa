"""Run thousands of randomized fault simulations of Raft and the catalog on all cores.

    python -m tests.faults.simulated_faults --seeds 10000 [--first 0] [--workers 2] [--done FILE]

A storm is a seeded simulation from the test suite. It injects crashes that lose unsynced data, lost
disks, partitions, lost and duplicated messages, and clock drift, then lets the system recover and
checks its invariants. A failed seed is printed with the command that replays it. With `--done`,
passed blocks of seeds are recorded in a file and skipped on the next run, so an interrupted run
resumes. The exit status is 1 if any seed failed.
"""

import argparse
import os
import sys
import time
import traceback
from collections.abc import Mapping
from concurrent.futures import ProcessPoolExecutor, as_completed
from importlib import import_module
from pathlib import Path
from typing import NamedTuple


class Storm(NamedTuple):
    """A simulation function that takes a seed, and its keyword arguments."""

    module: str
    function: str
    options: Mapping[str, int] = {}
    every: int = 1
    """Run only seeds divisible by this number. Catalog simulations take seconds per seed."""

    def run(self, seed: int) -> None:
        """Run the simulation with `seed`. A failure raises an exception."""
        function = getattr(import_module(self.module), self.function)
        function(seed, **self.options)

    def replay(self, seed: int) -> str:
        """Return the shell command that replays the simulation with `seed`."""
        arguments = ", ".join([str(seed), *(f"{key}={self.options[key]}" for key in self.options)])
        call = f"from {self.module} import {self.function}; {self.function}({arguments})"
        return f"python -c '{call}'"


RAFT = "tests.svcmesh.raft"
CATALOG = "tests.svcmesh.catalog.replica"
CHURN = f"{CATALOG}.test_convergence"
STORMS = (
    Storm(f"{RAFT}.test_simulation", "storm", {"size": 3}),
    Storm(f"{RAFT}.test_simulation", "storm", {"size": 5}),
    Storm(f"{RAFT}.test_cluster_lifecycle", "storm"),
    Storm(f"{RAFT}.test_cluster_lifecycle", "disk_is_copied"),
    Storm(CHURN, "churn", {"agents": 8, "steps": 800}, every=20),
    Storm(CHURN, "churn_with_short_tombstones", {"agents": 7, "steps": 300}, every=20),
    Storm(CHURN, "churn_with_amnesia", {"agents": 7, "steps": 500}, every=20),
    Storm(f"{CATALOG}.test_hostile", "bombard", {"messages": 4000}, every=20),
)
BLOCK = 20
"""The number of consecutive seeds in one worker task."""


def run_block(first: int) -> tuple[int, list[str]]:
    """Run a block of seeds. Return `first` and each failure's replay command and traceback."""
    failed = []
    for seed in range(first, first + BLOCK):
        for storm in STORMS:
            if seed % storm.every:
                continue
            try:
                storm.run(seed)
            # Any exception is a failure to report.
            except Exception:
                failed.append(f"{storm.replay(seed)}\n{traceback.format_exc()}")
    return first, failed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seeds", type=int, default=10_000, help="in blocks of 20")
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--workers", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--done", type=Path, help="file that records the passed blocks")
    options = parser.parse_args()
    done: set[int] = set()
    if options.done is not None and options.done.exists():
        done = {int(line) for line in options.done.read_text().split()}
    starts = range(options.first, options.first + options.seeds, BLOCK)
    left = [start for start in starts if start not in done]
    failures, finished, began_at = 0, len(starts) - len(left), time.monotonic()
    with ProcessPoolExecutor(options.workers) as pool:
        for future in as_completed([pool.submit(run_block, start) for start in left]):
            first, failed = future.result()
            finished += 1
            failures += len(failed)
            for text in failed:
                print(f"\nfailed: {text}")
            if options.done is not None and not failed:
                with options.done.open("a") as file:
                    file.write(f"{first}\n")
            rate = (finished - len(starts) + len(left)) / (time.monotonic() - began_at)
            left_s = (len(starts) - finished) / rate
            print(
                f"\r{finished * BLOCK} of {len(starts) * BLOCK} seeds, {failures} failures, "
                f"{left_s / 60:.0f} minutes left ",
                end="", file=sys.stderr, flush=True,
            )  # fmt: skip
    print(f"\n{len(starts) * BLOCK} seeds: {failures} failures")
    raise SystemExit(failures > 0)


if __name__ == "__main__":
    main()
