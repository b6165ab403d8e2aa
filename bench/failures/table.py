"""Measure what DNS answers in each failure, and print the table of docs/discovery/failures.md.

    python -m bench.failures.table --bin .venv/bin/svcmesh consul

The scenarios mostly wait, so they run at the same time, each on its own cluster for each program.
All clusters start before the first failure. Each round's results go to standard error. Three rounds
take about eight minutes and 6 GB of memory. Needs root and nftables.
"""

import argparse
import sys
import tempfile
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import product
from pathlib import Path

from bench.failures.cluster import Cluster
from bench.failures.lookups import Outcome, summary
from bench.failures.scenarios import SCENARIOS, add_datacenters
from bench.lib.agents import Program
from bench.lib.namespace import enter_namespace

STARTS_AT_ONCE = 2


def start(scenario: str, cluster: Cluster) -> None:
    cluster.start()
    if scenario == "datacenter":
        add_datacenters(cluster)


def measure(scenario: str, cluster: Cluster, rounds: int) -> dict[str, str]:
    """Return the cells of one scenario and program, by the title of their row."""
    outcomes = defaultdict[str, list[Outcome]](list)
    for finished in range(rounds):
        try:
            cluster.settle()
        except SystemExit as error:
            if not finished:
                raise
            # Consul does not always recover. Keep the results of its earlier rounds.
            print(
                f"{cluster.command}: {scenario}: only {finished} rounds: {error}", file=sys.stderr
            )
            break
        for title, outcome in SCENARIOS[scenario](cluster).items():
            print(f"{cluster.command}: {title}: {summary([outcome])}", file=sys.stderr)
            outcomes[title].append(outcome)
    return {title: summary(found) for title, found in outcomes.items()}


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--bin", nargs="+", default=[Program.command, "consul"])
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=[*SCENARIOS])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    enter_namespace()
    with tempfile.TemporaryDirectory(prefix="agents-") as directory, ExitStack() as stack:
        runs = [
            (scenario, stack.enter_context(closing(Cluster(command, number, Path(directory)))))
            for number, (scenario, command) in enumerate(product(options.only, options.bin))
        ]
        with ThreadPoolExecutor(STARTS_AT_ONCE) as threads:
            list(threads.map(lambda run: start(*run), runs))
        with ThreadPoolExecutor(len(runs)) as threads:
            results = list(threads.map(lambda run: measure(*run, options.rounds), runs))
    table = defaultdict[str, dict[str, str]](lambda: dict.fromkeys(options.bin, "not supported"))
    for (_, cluster), cells in zip(runs, results, strict=True):
        for title, cell in cells.items():
            table[title][cluster.command] = cell
    for title, cells in table.items():
        print(f"| {title} | {' | '.join(cells.values())} |")


if __name__ == "__main__":
    main()
