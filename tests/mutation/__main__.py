"""Mutate the source and list the mutations that the quick tests miss. Run it as `make mutate`."""

# ruff: noqa: T201

import argparse
import os
import pickle
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from itertools import groupby
from math import inf
from pathlib import Path
from random import Random

from tests.mutation.isolation import isolate
from tests.mutation.mutations import Mutation, find_mutations, insert_switches
from tests.mutation.plugin import PLAN_VARIABLE, Plan
from tests.mutation.results import Verdict, read_results
from tests.mutation.selection import (
    SelectionError,
    changed_lines,
    choose_test_files,
    git,
    named_lines,
)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.mutation", description=__doc__)
    add = parser.add_argument
    add("--files", nargs="*", default=[], help="DIRECTORY, FILE, FILE:LINE or FILE:FIRST-LAST")
    add("--since", help="only lines changed since this revision (default: the last release)")
    add("--tests", nargs="*", default=[], help="test files and directories (default: nearby ones)")
    add("--count", type=int, default=100, help="the most mutations to try (default: 100)")
    add("--minutes", type=float, default=5, help="the time limit (default: 5)")
    add("--seed", type=int, default=0, help="chooses the mutations (default: 0)")
    add("--timeout", type=float, default=10, help="extra seconds for each test (default: 10)")
    add(
        "--effort", type=float, default=inf, help="seconds of tests after which a mutation survives"
    )
    add("--drops", action="store_true", help="only drop conditions and statements")
    add("--results", type=Path, help="append the verdicts to this file, and skip those in it")
    add("--retry", action="store_true", help="try only the undetected mutations in that file")
    arguments = parser.parse_args()
    if arguments.retry and not arguments.results:
        parser.error("--retry needs --results")
    for name in ("count", "minutes", "timeout", "effort"):
        if getattr(arguments, name) <= 0:
            parser.error(f"--{name} must be greater than 0")
    return arguments


def possible_mutations(files: list[str], since: str | None) -> list[Mutation]:
    """Return the mutations in `files`. If both arguments are given, a line must match both."""
    if not files and not since:
        from tests.interop.releases import PREVIOUS_RELEASE

        since = PREVIOUS_RELEASE
    filters = [named_lines(files)] if files else []
    if since:
        filters.append(changed_lines(since))

    def is_selected(mutation: Mutation) -> bool:
        first, last, _, _ = mutation.span
        return all(
            any(
                line in numbers
                for numbers in lines[mutation.path]
                for line in range(first, last + 1)
            )
            for lines in filters
        )

    paths = sorted(path for path in filters[0] if path in filters[-1])
    found = (each for path in paths for each in find_mutations(path, Path(path).read_text()))
    return list(filter(is_selected, found))


def copy_checkout(copy: Path, mutations: list[Mutation]) -> None:
    """Copy the working tree to `copy`, and add `mutations` to it."""
    names = git("ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
    files = [path for path in map(Path, names) if path.is_file()]
    # With the bytecode and the modification times, only the mutated files are compiled again.
    for directory in {file.parent for file in files}:
        (copy / directory / "__pycache__").mkdir(parents=True, exist_ok=True)
        files += directory.glob("__pycache__/*.pyc")
    for file in files:
        shutil.copy2(file, copy / file)
    (copy / "svcmesh_cli").symlink_to("cli")  # The name under which `cli` is installed.
    for path, numbered in groupby(enumerate(mutations), key=lambda pair: pair[1].path):
        (copy / path).write_text(insert_switches((copy / path).read_text(), dict(numbered)))


def run_pytest(copy: Path, plan: Plan) -> int:
    test_files = sorted({file for files in plan.test_files.values() for file in files})
    plan_file = plan.scratch / "plan"
    plan_file.write_bytes(pickle.dumps(plan))
    options = ["-qq", "--no-header", "-p", "tests.mutation.plugin", "-p", "no:cacheprovider"]
    options.append("--tb=native")  # pytest's own tracebacks take longer than most tests.
    command = [sys.executable, "-m", "pytest", *options, f"--basetemp={plan.scratch}/t"]
    environment = os.environ | {PLAN_VARIABLE: str(plan_file), "PYTHONPATH": str(copy)}
    with subprocess.Popen([*command, *test_files], cwd=copy, env=environment) as process:
        # On Ctrl-C, which pytest receives too, wait for its report.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, lambda *_: process.send_signal(signal.SIGINT))
        return process.wait()


def main() -> int:
    arguments = parse_arguments()
    deadline_at = time.monotonic() + 60 * arguments.minutes
    possible = possible_mutations(arguments.files, arguments.since)
    possible = [each for each in possible if each.is_drop or not arguments.drops]
    sample = Random(arguments.seed).sample(possible, min(arguments.count, len(possible)))
    known = read_results(arguments.results) if arguments.results else {}
    wanted = (Verdict.SURVIVED, Verdict.NOT_REACHED) if arguments.retry else (None,)
    sample = [each for each in sample if known.get(each.name) in wanted]
    if not sample:
        print("The selected lines contain nothing to mutate.")
        return 0
    mutations = sorted(sample, key=lambda mutation: (mutation.path, mutation.span))
    test_files = choose_test_files({each.path for each in mutations}, arguments.tests)
    if not any(test_files.values()):
        raise SelectionError("found no test files for the selected lines; name some with TESTS=")
    print(
        f"Trying {len(mutations)} of {len(possible)} mutations, seed {arguments.seed}.", flush=True
    )
    try:
        isolate()
    except (OSError, subprocess.CalledProcessError) as error:
        print(f"Warning: mutated code runs as root without isolation: {error}", flush=True)
    with tempfile.TemporaryDirectory(prefix="mutate-") as scratch:
        copy = Path(scratch, "checkout")
        copy_checkout(copy, mutations)
        results = arguments.results and arguments.results.absolute()
        limits = deadline_at, arguments.timeout, arguments.effort
        return run_pytest(copy, Plan(mutations, test_files, *limits, results, Path(scratch)))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except SelectionError as error:
        print(f"mutate: {error}", file=sys.stderr)
        sys.exit(2)
