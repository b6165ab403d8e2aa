"""An agent's configuration, where it is not what its files say."""

from collections.abc import Iterator, Sequence

from msgspec import Struct

from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject


class ConfigFacts(Struct, frozen=True):
    """What the last reload has left."""

    refusal: str = ""
    """Why the files were not taken."""
    refused_utc: float = 0.0
    needs_restart: Sequence[str] = ()
    """Settings that are other ones in the files."""


def config_problems(facts: ConfigFacts, name: str) -> Iterator[Problem]:
    """Whether the agent of this name runs with something else than it would be started with."""
    agent = ProblemSource(Subject.AGENT, name)
    if facts.refusal:
        yield agent.warning(
            f"its configuration is wrong and was not taken: {' '.join(facts.refusal.split())}",
            "It goes on with the former one, and would not start again with this.",
            since_utc=facts.refused_utc,
        )
    if facts.needs_restart:
        yield agent.warning(
            f"changed settings wait for a restart: {', '.join(facts.needs_restart)}"
        )
