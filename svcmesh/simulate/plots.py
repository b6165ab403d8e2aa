"""SVG charts of the results of a scenario's runs."""

from collections.abc import Iterable, Sequence

from svcmesh.simulate.charts import Chart, Line, Point, Span
from svcmesh.simulate.runner import Run
from svcmesh.simulate.scenario import Action, Scenario


def render_charts(runs: Sequence[Run]) -> dict[str, str]:
    """Return the SVG text of each result chart, keyed by file name."""
    charts = {
        "convergence.svg": convergence(runs),
        "detection.svg": detection(runs),
        "false-positives.svg": false_positives(runs),
        "traffic.svg": traffic(runs),
    }
    if any(run.record.rumors for run in runs):
        charts["events.svg"] = events(runs)
    return {name: chart.to_svg() for name, chart in charts.items()}


def convergence(runs: Sequence[Run]) -> Chart:
    """Return a chart of the share of correct membership views over time, for up to six runs."""
    lines = [
        Line(
            f"seed {run.seed}",
            [(s.at - run.started_at, s.right_share * 100) for s in run.record.samples],
        )
        for run in runs
    ]
    return Chart(
        f"{runs[0].scenario.name}: membership convergence",
        "seconds",
        "correct views, %",
        lines[:6],
        _fault_spans(runs[0].scenario),
        y_max=100.0,
    )


def detection(runs: Sequence[Run]) -> Chart:
    """Return a chart of the time until one member, and all members, detect an outage."""
    outages = [outage for run in runs for outage in run.record.outages]
    firsts = [o.first_at - o.began_at for o in outages if o.first_at is not None]
    fulls = [o.all_at - o.began_at for o in outages if o.all_at is not None]
    return Chart(
        f"{runs[0].scenario.name}: failure detection time",
        "seconds since the outage began",
        "outages, %",
        [
            Line("detected by the first member", _cumulative(firsts, len(outages)), True),
            Line("detected by all", _cumulative(fulls, len(outages)), True),
        ],
        y_max=100.0,
        note="no outage was detected",
    )


def false_positives(runs: Sequence[Run]) -> Chart:
    """Return a chart of how many healthy members were declared failed, over time."""
    record_failures = [
        (failure.at - run.started_at, failure.viewer_is_healthy)
        for run in runs
        for failure in run.record.failures
    ]
    everywhere = _counted(at for at, _ in record_failures)
    healthy = _counted(at for at, is_healthy in record_failures if is_healthy)
    return Chart(
        f"{runs[0].scenario.name}: false positives (undisturbed members declared failed)",
        "seconds",
        "cumulative count, all runs",
        [Line("at any member", everywhere, True), Line("at undisturbed members", healthy, True)]
        if record_failures
        else [],
        _fault_spans(runs[0].scenario),
        note="none",
    )


def traffic(runs: Sequence[Run]) -> Chart:
    """Return a chart of the datagrams sent per member per second, for up to six runs."""
    return Chart(
        f"{runs[0].scenario.name}: datagrams sent per member",
        "seconds",
        "datagrams per second",
        [
            Line(
                f"seed {run.seed}",
                [(s.at - run.started_at, s.packets_per_member_s) for s in run.record.samples[1:]],
            )
            for run in runs[:6]
        ],
        _fault_spans(runs[0].scenario),
    )


def events(runs: Sequence[Run]) -> Chart:
    """Return a chart of the percentage of members reached over time by up to five user events."""
    lines = [
        Line(
            f"seed {run.seed}, {rumor.name}" if len(runs) > 1 else rumor.name,
            [
                (0.0, 0.0),
                *(
                    (after, (number + 1) / rumor.wanted.bit_count() * 100)
                    for number, after in enumerate(rumor.heard_at)
                ),
            ],
            True,
        )
        for run in runs
        for rumor in run.record.rumors.values()
    ]
    return Chart(
        f"{runs[0].scenario.name}: user event propagation",
        "seconds since an event was sent",
        "members reached, %",
        lines[:5],
        y_max=100.0,
    )


def _cumulative(values: Sequence[float], count: int) -> list[Point]:
    if not values:
        return []
    ordered = sorted(values)
    return [(0.0, 0.0), *((v, (n + 1) / count * 100) for n, v in enumerate(ordered))]


def _counted(instants: Iterable[float]) -> list[Point]:
    return [(0.0, 0.0), *((at, n + 1.0) for n, at in enumerate(sorted(instants)))]


def _fault_spans(scenario: Scenario) -> list[Span]:
    """Return the time span of each fault, excluding joins, leaves and user events."""
    spans = []
    for fault in scenario.faults:
        if fault.do in (Action.JOIN, Action.EVENT, Action.LEAVE):
            continue
        lasts_s = scenario.duration_s if fault.for_s is None else fault.for_s
        if fault.do in (Action.RESTART, Action.CRASH, Action.POWER_OFF) and fault.for_s is None:
            lasts_s = fault.within_s
        end = fault.at_s + lasts_s + fault.within_s
        if fault.every_s is not None:
            end = scenario.duration_s if fault.until_s is None else fault.until_s + lasts_s
        spans.append(Span("faults", fault.at_s, min(end, scenario.duration_s)))
    return spans
