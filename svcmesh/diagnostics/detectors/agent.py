"""Detects event loop lag, clock drift, missed gossip probes and mixed agent versions."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.cluster.common.tags import OLDEST_SUPPORTED_RELEASE, is_too_old
from svcmesh.cluster.wan.health import DcHealth
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Subject
from svcmesh.diagnostics.redaction import redact_nodes
from svcmesh.lib.phrases import format_span

LOOP_LAG_S_MAX: Final = 0.25
CLOCK_DRIFT_S_MAX: Final = 1.0
SUSTAINED_MINUTES: Final = 5


class AgentFacts(Struct, frozen=True):
    """Health measurements of one agent."""

    loop_lag_s: float = 0.0
    """The worst event loop lag in the last minute."""
    clock_drift_s: float = 0.0
    """Offset of the agent's wall clock from its peers' median; positive if it is ahead."""
    health_score: int = 0
    late_minutes: int = 0
    """Consecutive minutes with excessive event loop lag. A brief stall is not reported."""
    unhealthy_minutes: int = 0
    """Consecutive minutes with a gossip health score above 0."""


class UnhealthyMinutes:
    """Counts consecutive minutes with event loop lag, and with a nonzero health score."""

    def __init__(self) -> None:
        self.late = self.unhealthy = 0

    def record(self, *, loop_lag_s: float, health_score: int) -> None:
        """Record the last minute's measurements. Call this once a minute."""
        self.late = self.late + 1 if loop_lag_s > LOOP_LAG_S_MAX else 0
        self.unhealthy = self.unhealthy + 1 if health_score else 0


def agent_problems(facts: AgentFacts, name: str) -> Iterator[Problem]:
    """Yield warnings about event loop lag, clock drift and missed probes on node `name`."""
    agent = ProblemSource(Subject.AGENT, name)
    if facts.late_minutes >= SUSTAINED_MINUTES:
        yield agent.warning(
            "keeps falling behind (event loop lag)",
            "Its host may be short of CPU or memory.",
            is_predicate=True,
        )
    if abs(facts.clock_drift_s) > CLOCK_DRIFT_S_MAX:
        ahead = "ahead of" if facts.clock_drift_s > 0 else "behind"
        yield agent.warning(
            f"its clock is {format_span(abs(facts.clock_drift_s))} {ahead} its peers' median",
            "Synchronize it with a time service such as chrony.",
        )
    if facts.unhealthy_minutes >= SUSTAINED_MINUTES:
        yield agent.warning(
            "keeps missing gossip probe acks, or being suspected by other agents",
            "Run `svcmesh doctor` on its host to test the network path to each agent.",
            is_predicate=True,
        )


def version_problems(
    builds: Mapping[str, Sequence[str]], result_filter: ResultFilter
) -> Iterator[Problem]:
    """Yield a warning if agents run different builds, as after an incomplete upgrade."""
    if len(builds) > 1:
        by_count = sorted(builds.items(), key=lambda build: (-len(build[1]), build[0]))
        yield ProblemSource(Subject.AGENT).warning(
            "agents run different versions",
            causes=tuple(
                Cause(f"{build.replace(':', ' ').strip()}: {redact_nodes(names, result_filter)}")
                for build, names in by_count
            ),
        )


def too_old_problems(
    builds: Mapping[str, Sequence[str]],
    datacenters: Sequence[DcHealth],
    result_filter: ResultFilter,
) -> Iterator[Problem]:
    """Yield a problem if agents run a release that does not work with this one.

    `builds` lists the agents of the local datacenter, which must be the first of `datacenters`.
    """
    local = [name for build, names in builds.items() if is_too_old(build) for name in names]
    places = [("this datacenter", local), *((dc.name, dc.too_old) for dc in datacenters[1:])]
    causes = tuple(
        Cause(f"in {place}: {redact_nodes(names, result_filter)}")
        for place, names in places
        if names
    )
    if causes:
        yield ProblemSource(Subject.AGENT).degraded(
            f"agents older than {OLDEST_SUPPORTED_RELEASE} do not work with this release",
            f"Upgrade them to {OLDEST_SUPPORTED_RELEASE} first, before any other agent gets a "
            "later release.",
            causes=causes,
        )
