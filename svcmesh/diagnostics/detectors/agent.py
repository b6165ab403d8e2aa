"""The agent itself: whether it keeps up, its clock, and whether all run the same version."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Subject
from svcmesh.diagnostics.redaction import nodes_called

LOOP_LAG_S_MAX: Final = 0.25
CLOCK_DRIFT_S_MAX: Final = 1.0
LASTS_MINUTES: Final = 5


class AgentFacts(Struct, frozen=True):
    """How one agent does."""

    loop_lag_s: float = 0.0
    """How late the event loop was at its worst in the last minute."""
    clock_drift_s: float = 0.0
    """Its wall clock against the median of the peers'; positive: it is ahead."""
    health_score: int = 0
    late_minutes: int = 0
    """For how many minutes in a row it has been late: a hiccup is no problem."""
    doubted_minutes: int = 0
    """The same for a health score above 0."""


class Minutes:
    """Counts them; `note` is called in each."""

    def __init__(self) -> None:
        self.late = self.doubted = 0

    def note(self, *, loop_lag_s: float, health_score: int) -> None:
        """Take what the last minute was like."""
        self.late = self.late + 1 if loop_lag_s > LOOP_LAG_S_MAX else 0
        self.doubted = self.doubted + 1 if health_score else 0


def agent_problems(facts: AgentFacts, name: str) -> Iterator[Problem]:
    """What keeps the agent of this name from its work."""
    agent = ProblemSource(Subject.AGENT, name)
    if facts.late_minutes >= LASTS_MINUTES:
        yield agent.warning(
            "is late with its work again and again",
            "Its host may be short of processor time or memory.",
        )
    if abs(facts.clock_drift_s) > CLOCK_DRIFT_S_MAX:
        ahead = "ahead of" if facts.clock_drift_s > 0 else "behind"
        yield agent.warning(
            f"its clock is {abs(facts.clock_drift_s):.0f} s {ahead} its peers' median",
            "Have a time service set it, such as chrony.",
        )
    if facts.doubted_minutes >= LASTS_MINUTES:
        yield agent.warning(
            "keeps missing answers of others, or being missed by them",
            "`svcmesh doctor` on its host tries the way to each other agent.",
        )


def version_problems(builds: Mapping[str, Sequence[str]], sight: ResultFilter) -> Iterator[Problem]:
    """Whether agents run different builds: an upgrade has left some out, or goes on."""
    if len(builds) > 1:
        by_count = sorted(builds.items(), key=lambda build: (-len(build[1]), build[0]))
        yield ProblemSource(Subject.AGENT).warning(
            "agents run different versions",
            causes=tuple(
                Cause(f"{build.replace(':', ' ').strip()}: {nodes_called(names, sight)}")
                for build, names in by_count
            ),
        )
