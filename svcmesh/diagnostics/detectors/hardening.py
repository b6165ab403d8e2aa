"""Detects missing security settings, and scripts that the systemd sandbox may break."""

from collections.abc import Iterator, Sequence

from msgspec import Struct

from svcmesh.config.advice import ConfigWarning
from svcmesh.diagnostics.problems import Problem, ProblemSource, Subject


class HardeningFacts(Struct, frozen=True, kw_only=True):
    """The security settings and sandbox of one agent."""

    gaps: Sequence[ConfigWarning] = ()
    """Warnings from `config/security.py`."""
    sandbox_drop_in: str = ""
    """The drop-in that relaxes the systemd sandbox; empty outside the sandbox."""
    program_count: int = 0
    """The number of script checks and watch handlers."""


def hardening_problems(facts: HardeningFacts, name: str) -> Iterator[Problem]:
    """Yield the warnings about security settings and the systemd sandbox on node `name`."""
    agent = ProblemSource(Subject.AGENT, name)
    for text, advice in facts.gaps:
        yield agent.warning(text, f"{advice}.")
    # Failures alone are not enough to report: a handler that writes to the private /tmp succeeds.
    if facts.sandbox_drop_in and facts.program_count:
        yield agent.warning(
            "script checks or watch handlers run in the systemd sandbox, which hides other users' "
            "processes, /home and /tmp from them",
            f"Install the drop-in {facts.sandbox_drop_in}. If they work without it, set "
            "Environment=SVCMESH_SANDBOX= in the unit to silence this warning.",
        )
