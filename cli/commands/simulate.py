"""`svcmesh simulate`: simulates a gossip pool under faults, in virtual time."""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from svcmesh.lib.phrases import format_count

from ..errors import CommandError
from ..flags import command, flag
from ..output import echo
from ..tables import FORMAT, pretty_json, print_json, print_table

if TYPE_CHECKING:
    from svcmesh.simulate.results import RunSummary
    from svcmesh.simulate.runner import Run
    from svcmesh.simulate.scenario import Scenario

VIOLATED_STATUS: Final = 2
"""Exit code if an expectation of the scenario was not met."""

OnProgress = Callable[[float, int], None]


@command(arguments="SCENARIO")
def simulate(
    args: tuple[str, ...],
    list: bool = flag("List the built-in scenarios."),
    seed: tuple[str, ...] = flag("Random seed for a run. Can be repeated.", "number"),
    members: int | None = flag("Number of members in the pool.", "number"),
    duration: int | None = flag("How many seconds to simulate.", "seconds"),
    out: str | None = flag("Write results.json and SVG charts to this directory.", "directory"),
    as_json: bool = FORMAT,
) -> int | None:
    """Run the real membership code on a simulated network and clock.

    SCENARIO is a TOML or JSON file (docs/reference/simulator.md), or the name of a built-in
    scenario. Flags override the scenario's values. The same scenario and seed always give the same
    result.

    Some gossip settings exist only in scenarios. A higher suspicion_max_mult makes an unconfirmed
    suspicion last longer. A higher crash_floor_s gives a restarting process more time before
    refused connections mark it as failed. A higher push_pull_interval_s repairs missed updates
    later, with less traffic.

    The exit code is 2 if an expectation of the scenario is not met.
    """
    # Lazy import: not needed for the help or for flag errors.
    from svcmesh.errors import ConfigError
    from svcmesh.simulate.results import summarize, to_json
    from svcmesh.simulate.runner import run
    from svcmesh.simulate.scenario_files import builtin_names, load

    if list:
        rows = [(name, load(name).description) for name in builtin_names()]
        print_table(("Scenario", "What happens"), rows)
        return None
    if len(args) != 1:
        raise CommandError("Specify one scenario: a file, or a name from `svcmesh simulate -list`")
    directory = None if out is None else _make_directory(out)
    try:
        scenario = _with_overrides(load(args[0]), seeds=seed, members=members, duration=duration)
        runs = []
        for number in scenario.seeds:
            with _progress(f"{scenario.name}, seed {number}") as on_progress:
                runs.append(run(scenario, number, on_progress))
    except ConfigError as error:
        raise CommandError(f"Error: {error}") from None
    if directory is not None:
        _write(directory, runs)
    summary = summarize(runs)
    if as_json:
        print_json(to_json(runs))
    else:
        _report(scenario, summary)
    return VIOLATED_STATUS if summary.violations else 0


def _with_overrides(
    scenario: Scenario, *, seeds: tuple[str, ...], members: int | None, duration: int | None
) -> Scenario:
    try:
        numbers = tuple(int(seed) for seed in seeds) or scenario.seeds
    except ValueError:
        raise CommandError(f"-seed: expected an integer, got {' '.join(seeds)}") from None
    return replace(
        scenario,
        seeds=numbers,
        members=scenario.members if members is None else members,
        duration_s=scenario.duration_s if duration is None else float(duration),
    )


@contextmanager
def _progress(label: str) -> Iterator[OnProgress | None]:
    """Show a progress bar on a terminal, and yield the callback that advances it."""
    if not sys.stderr.isatty() or os.environ.get("TERM") == "dumb":
        yield None
        return
    with click.progressbar(
        range(100),
        label=label,
        file=sys.stderr,
        item_show_func=lambda handled: f"{handled or 0:,} events",
    ) as bar:
        yield lambda part, handled: bar.update(round(100 * part) - bar.pos, handled)


def _make_directory(path: str) -> Path:
    directory = Path(path)
    try:
        directory.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise CommandError(f"-out: {error.filename}: {error.strerror}") from None
    return directory


def _write(directory: Path, runs: list[Run]) -> None:
    from svcmesh.simulate.plots import render_charts
    from svcmesh.simulate.results import to_json

    texts = {"results.json": pretty_json(to_json(runs)) + "\n", **render_charts(runs)}
    for name, text in texts.items():
        try:
            (directory / name).write_text(text, encoding="utf-8")
        except OSError as error:
            raise CommandError(f"-out: {error.filename}: {error.strerror}") from None


def _report(scenario: Scenario, summary: RunSummary) -> None:
    echo(f"{scenario.name}: {scenario.description or 'custom scenario'}")
    size = f"{scenario.members} members, {scenario.duration_s:g} s"
    echo(f"{size}, {format_count(len(scenario.seeds), 'run')}, {summary.handled:,} events\n")
    converged = [_seconds(after) for after in summary.converged_after_s]
    rows = [
        ("failures reported for stopped members", str(summary.detections)),
        ("failures reported for unresponsive members", str(summary.unresponsive)),
        ("false positives", str(summary.false_positives)),
        ("false positives at healthy members", str(summary.false_at_healthy)),
        ("convergence after the last fault", ", ".join(converged)),
        ("datagrams per member per second", f"{summary.packets_per_member_s:.2f}"),
        ("bytes per member per second", f"{summary.bytes_per_member_s:.0f}"),
    ]
    catalog = summary.catalog
    if catalog is not None:
        agreed = [_seconds(after) for after in catalog.agreed_after_s]
        rows += [
            ("catalog changes", str(catalog.changes)),
            ("changes that did not reach every agent", str(catalog.missed)),
            ("catalog convergence after the last change", ", ".join(agreed)),
            ("packets per member, for all changes", f"{catalog.packets_per_member:.0f}"),
            ("bytes per member, for all changes", f"{catalog.bytes_per_member:.0f}"),
        ]
    print_table(("Result", "Value"), rows)
    latencies = [
        ("first detection", summary.first_detection),
        ("full dissemination", summary.full_dissemination),
        ("user event at 99.99 %", summary.events),
    ]
    if catalog is not None:
        latencies.append(("catalog change at the last agent", catalog.last_agent))
    measured = [(name, each) for name, each in latencies if each.count]
    if measured:
        echo()
        print_table(
            ("Latency", "Count", "Median", "99 %", "99.9 %", "Most"),
            [
                (name, str(e.count), *map(_seconds, (e.median, e.p99, e.p999, e.most)))
                for name, e in measured
            ],
        )
    if summary.violations:
        echo("\nUnmet expectations:")
        for violation in summary.violations:
            echo(f"  {violation}")


def _seconds(value: float | None) -> str:
    return "never" if value is None else f"{value:.2f} s"
