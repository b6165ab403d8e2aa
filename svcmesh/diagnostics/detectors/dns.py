"""Detects DNS recursors that are missing, unresponsive or cause a forwarding loop."""

from collections.abc import Iterator, Sequence

from dnsserver.driver.recursion import Failure
from gossip.types import Address
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Severity, Subject
from svcmesh.dns.server import DnsFacts
from svcmesh.lib.domains import is_host_name


def _causes(failures: Sequence[Failure]) -> list[Cause]:
    return [
        Cause(f"{Address(*one.address)}: {one.reason}", since_utc=one.since_utc) for one in failures
    ]


def dns_problems(facts: DnsFacts, name: str) -> Iterator[Problem]:
    """Yield the DNS recursor problems of the agent on node `name`."""
    dead, looping = _causes(facts.dead_recursors), _causes(facts.looping_recursors)
    all_failed = len(dead) + len(looping) >= facts.recursors
    if is_host_name(facts.unresolved_host) and not facts.recursors:
        yield ProblemSource(Subject.DNS, name).problem(
            Severity.WARNING,
            f"no recursors are set, so DNS returns the host name {facts.unresolved_host} "
            "without its address",
            "Set `recursors` and run `svcmesh reload`. Clients that query the agent directly or "
            "through dnsmasq do not follow CNAMEs themselves.",
        )
    if looping:
        yield ProblemSource(Subject.DNS, name).problem(
            Severity.DEGRADED if all_failed else Severity.WARNING,
            "DNS forwarding loop: a recursor sends queries back to this agent",
            "Set `recursors` to upstream DNS servers and run `svcmesh reload`, or configure the "
            "recursor to forward only the agent's domains to the agent.",
            since_utc=max(cause.since_utc or 0.0 for cause in looping),
            causes=tuple(looping),
        )
    if not dead:
        return
    yield ProblemSource(Subject.DNS, name).problem(
        Severity.DEGRADED if all_failed else Severity.WARNING,
        "no recursor answers, so names outside the agent's domains do not resolve"
        if all_failed
        else "a recursor does not answer, so queries go to the other recursors",
        "Fix those DNS servers, or change `recursors` and run `svcmesh reload`.",
        since_utc=max(cause.since_utc or 0.0 for cause in dead),
        causes=tuple(dead),
    )
