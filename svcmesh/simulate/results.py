"""Simulation results: summary statistics, and the full data as JSON."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass

from svcmesh.simulate.checkers.convergence import converged_at
from svcmesh.simulate.checkers.spreading import reached_after_s
from svcmesh.simulate.recorder import FailureKind
from svcmesh.simulate.replicas import CatalogOutcome
from svcmesh.simulate.runner import Run


@dataclass(frozen=True, slots=True)
class Latency:
    """Statistics of durations in seconds. The values are None if there are no samples."""

    count: int
    median: float | None
    p99: float | None
    p999: float | None
    most: float | None


def latency(values_s: Sequence[float]) -> Latency:
    """Return the count, median, 99th and 99.9th percentiles and maximum of durations."""
    ordered = sorted(values_s)
    return Latency(
        len(ordered),
        quantile(ordered, 0.5),
        quantile(ordered, 0.99),
        quantile(ordered, 0.999),
        ordered[-1] if ordered else None,
    )


def quantile(ordered: Sequence[float], share: float) -> float | None:
    """Return the interpolated `share` quantile (0 to 1) of sorted values, or None if empty."""
    if not ordered:
        return None
    place = share * (len(ordered) - 1)
    low = int(place)
    high = min(low + 1, len(ordered) - 1)
    return ordered[low] + (ordered[high] - ordered[low]) * (place - low)


@dataclass(frozen=True, slots=True)
class CatalogSummary:
    """Catalog propagation statistics over all runs of a scenario."""

    changes: int
    missed: int
    """The number of changes that some agent was missing at the end."""
    last_agent: Latency
    """Time from each change until it reached the last agent."""
    agreed_after_s: tuple[float | None, ...]
    """Per run, the time from the last change until all replicas agreed; None if never."""
    packets_per_member: float
    """Mean catalog packets sent per member in a run, from the first change until agreement."""
    bytes_per_member: float
    """The size of those packets, including IP and transport headers."""


@dataclass(frozen=True, slots=True)
class RunSummary:
    """Summary statistics of one or more runs of a scenario."""

    detections: int
    """The number of failure reports about members that had really stopped."""
    unresponsive: int
    false_positives: int
    false_at_healthy: int
    first_detection: Latency
    """Time from the start of an outage until the first healthy member reported it."""
    full_dissemination: Latency
    """Time from the start of an outage until all healthy members had reported it."""
    converged_after_s: tuple[float | None, ...]
    """Per run, the time from the last fault until convergence; None if it never converged."""
    events: Latency
    """Time until each user event had reached 99.99% of the members."""
    packets_per_member_s: float
    bytes_per_member_s: float
    handled: int
    violations: tuple[str, ...]
    catalog: CatalogSummary | None = None
    """None if the scenario has no catalog writes."""


def summarize(runs: Sequence[Run]) -> RunSummary:
    """Return the combined statistics of runs of one scenario."""
    records = [run.record for run in runs]
    outages = [outage for record in records for outage in record.outages]
    firsts = [o.first_at - o.began_at for o in outages if o.first_at is not None]
    fulls = [o.all_at - o.began_at for o in outages if o.all_at is not None]
    rumors = [reached_after_s(rumor) for record in records for rumor in record.rumors.values()]
    samples = [sample for record in records for sample in record.samples[1:]]
    member_samples = max(1, sum(sample.members for sample in samples))

    def count(kind: FailureKind) -> int:
        return sum(record.counts[kind] for record in records)

    def converged_after_s(run: Run) -> float | None:
        at = converged_at(run.record.samples, since=run.quiet_at)
        return None if at is None else at - run.quiet_at

    return RunSummary(
        detections=count(FailureKind.DETECTION),
        unresponsive=count(FailureKind.UNRESPONSIVE),
        false_positives=count(FailureKind.FALSE_POSITIVE),
        false_at_healthy=sum(record.false_at_healthy for record in records),
        first_detection=latency(firsts),
        full_dissemination=latency(fulls),
        converged_after_s=tuple(converged_after_s(run) for run in runs),
        events=latency([after for after in rumors if after is not None]),
        packets_per_member_s=sum(s.packets_per_member_s * s.members for s in samples)
        / member_samples,
        bytes_per_member_s=sum(s.bytes_per_member_s * s.members for s in samples) / member_samples,
        handled=sum(run.handled for run in runs),
        violations=tuple(f"seed {run.seed}: {text}" for run in runs for text in run.violations),
        catalog=_summarize_catalog([run.catalog for run in runs if run.catalog is not None]),
    )


def _summarize_catalog(outcomes: Sequence[CatalogOutcome]) -> CatalogSummary | None:
    if not outcomes:
        return None
    took_s = [took for outcome in outcomes for took in outcome.took_s]

    def agreed_after_s(outcome: CatalogOutcome) -> float | None:
        if outcome.agreed_at is None or not outcome.changes:
            return None
        return max(0.0, outcome.agreed_at - outcome.changes[-1].began_at)

    return CatalogSummary(
        changes=len(took_s),
        missed=took_s.count(None),
        last_agent=latency([took for took in took_s if took is not None]),
        agreed_after_s=tuple(map(agreed_after_s, outcomes)),
        packets_per_member=sum(run.packets_per_member for run in outcomes) / len(outcomes),
        bytes_per_member=sum(run.bytes_per_member for run in outcomes) / len(outcomes),
    )


def to_json(runs: Sequence[Run]) -> dict[str, object]:
    """Return the scenario, summary and per-run data as deterministic, JSON-ready values."""
    scenario, summary = asdict(runs[0].scenario), asdict(summarize(runs))
    if not scenario["writes"]:
        # Omit the catalog fields if the scenario has no catalog writes.
        del scenario["writes"], scenario["expect"]["catalog_within_s"], summary["catalog"]
    return {
        "scenario": scenario,
        "summary": summary,
        "runs": [_run_as_json(run) for run in runs],
    }


def _run_as_json(run: Run) -> dict[str, object]:
    record, zero = run.record, run.started_at

    def since_start(at: float | None) -> float | None:
        return None if at is None else round(at - zero, 6)

    catalog: dict[str, object] = {}
    if run.catalog is not None:
        catalog["catalog"] = [
            {
                "service": change.service,
                "deregistered": change.is_delete,
                "at_s": since_start(change.began_at),
                "last_agent_after_s": None if took is None else round(took, 6),
            }
            for change, took in zip(run.catalog.changes, run.catalog.took_s, strict=True)
        ]
    return {
        "seed": run.seed,
        "quiet_at_s": since_start(run.quiet_at),
        "handled": run.handled,
        "violations": list(run.violations),
        "samples": [
            {
                "at_s": since_start(sample.at),
                "members": sample.members,
                "right_share": sample.right_share,
                "false_dead_pairs": sample.false_dead,
                "packets_per_member_s": round(sample.packets_per_member_s, 3),
                "bytes_per_member_s": round(sample.bytes_per_member_s, 1),
            }
            for sample in record.samples
        ],
        "outages": [
            {
                "member": outage.subject,
                "cause": outage.cause,
                "began_at_s": since_start(outage.began_at),
                "first_told_at_s": since_start(outage.first_at),
                "told_by_all_at_s": since_start(outage.all_at),
                "ended_at_s": since_start(outage.ended_at),
            }
            for outage in record.outages
        ],
        "false_positives": [
            {
                "at_s": since_start(failure.at),
                "teller": failure.viewer,
                "member": failure.subject,
                "teller_is_healthy": failure.viewer_is_healthy,
            }
            for failure in record.failures
        ],
        "events": [
            {
                "name": rumor.name,
                "sent_at_s": since_start(rumor.began_at),
                "members": rumor.wanted.bit_count(),
                "heard_after_s": [round(after, 6) for after in rumor.heard_at],
            }
            for rumor in record.rumors.values()
        ],
        **catalog,
    }
