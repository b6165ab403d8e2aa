"""Detects an agent whose running configuration differs from its configuration files."""

from collections.abc import Iterator, Sequence

from msgspec import Struct

from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject


class ConfigFacts(Struct, frozen=True):
    """The outcome of the last configuration reload."""

    refusal: str = ""
    """Why the configuration files were rejected; empty if they were applied."""
    refused_utc: float = 0.0
    needs_restart: Sequence[str] = ()
    """Settings that changed in the files but take effect only after a restart."""


def config_problems(facts: ConfigFacts, name: str) -> Iterator[Problem]:
    """Yield warnings if node `name` rejected a reload, or has changes that need a restart."""
    agent = ProblemSource(Subject.AGENT, name)
    if facts.refusal:
        yield agent.warning(
            f"its configuration is invalid, reload failed: {' '.join(facts.refusal.split())}",
            "The agent keeps its previous configuration, but would fail to restart.",
            since_utc=facts.refused_utc,
        )
    if facts.needs_restart:
        yield agent.warning(f"changed settings require a restart: {', '.join(facts.needs_restart)}")
