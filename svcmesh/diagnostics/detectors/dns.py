"""What keeps an agent's DNS server from answering."""

from collections.abc import Iterator, Sequence

from msgspec import Struct

from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Severity, Subject


class DnsFacts(Struct, frozen=True):
    """How the DNS server of one agent does."""

    recursors: int = 0
    """How many are configured."""
    dead_recursors: Sequence[Cause] = ()
    """Those that do not answer, and why."""
    looping_recursors: Sequence[Cause] = ()
    """Recursors that forward queries back to this agent."""


def dns_problems(facts: DnsFacts, name: str) -> Iterator[Problem]:
    """What is wrong with the DNS server of the agent of this name."""
    dead, looping = facts.dead_recursors, facts.looping_recursors
    is_out = len(dead) + len(looping) >= facts.recursors
    if looping:
        yield ProblemSource(Subject.DNS, name).problem(
            Severity.DEGRADED if is_out else Severity.WARNING,
            "DNS forwarding loop: a recursor sends queries back to this agent",
            "Set `recursors` to upstream DNS servers and run `svcmesh reload`, or configure the "
            "recursor to forward only the agent's domains to the agent.",
            since_utc=max(one.since_utc or 0.0 for one in looping),
            causes=tuple(looping),
        )
    if not dead:
        return
    yield ProblemSource(Subject.DNS, name).problem(
        Severity.DEGRADED if is_out else Severity.WARNING,
        "no recursor answers, so names outside of its domains fail"
        if is_out
        else "a recursor does not answer, and others are asked in its place",
        "Mend those servers, or change `recursors` and run `svcmesh reload`.",
        since_utc=max(one.since_utc or 0.0 for one in dead),
        causes=tuple(dead),
    )
