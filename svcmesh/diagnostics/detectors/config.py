"""Detects an agent whose running configuration differs from its configuration files."""

from collections.abc import Iterator, Sequence

from msgspec import Struct

from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject


class ConfigFacts(Struct, frozen=True):
    """The outcome of the last configuration reload."""

    error: str = ""
    """Why the configuration files were rejected; empty if they were applied."""
    rejected_utc: float = 0.0
    needs_restart: Sequence[str] = ()
    """Settings that changed in the files but take effect only after a restart."""


def config_problems(facts: ConfigFacts, name: str) -> Iterator[Problem]:
    """Yield warnings if node `name` rejected a reload, or has changes that need a restart."""
    agent = ProblemSource(Subject.AGENT, name)
    if facts.error:
        yield agent.warning(
            f"its configuration is invalid, reload failed: {' '.join(facts.error.split())}",
            "The agent keeps its previous configuration, but may fail to restart. "
            "Correct the error, and run `svcmesh reload`.",
            since_utc=facts.rejected_utc,
        )
    if facts.needs_restart:
        yield agent.warning(f"changed settings require a restart: {', '.join(facts.needs_restart)}")
