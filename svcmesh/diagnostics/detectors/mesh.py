"""The service mesh: certificates that nobody renews, and decisions by an old copy."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import Final

from msgspec import Struct

from svcmesh.acl.authorizer import Resource
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.problems import Problem, ProblemSource, Severity, Subject

OVERDUE_S: Final = 3600.0
"""A certificate is renewed long before its end: so much later something is wrong."""
ROOT_DAYS: Final = 90
OLD_S: Final = 60.0
"""A copy that no server has confirmed for so long."""


class MeshFacts(Struct, frozen=True):
    """What an agent has of it."""

    overdue: Sequence[tuple[str, int]] = ()
    """Services whose certificate should have been renewed, each with its end."""
    root_ends_s_utc: int = 0
    """Of the root that signs; 0: it is replaced by itself, or there is none."""
    age_s: float = 0.0
    is_open: bool = False
    """Whether certificates are signed without access control."""


def mesh_problems(
    facts: MeshFacts, sight: ResultFilter, node: str, *, now_utc: float
) -> Iterator[Problem]:
    """What will end calls, or lets in too many."""
    agent = ProblemSource(Subject.AGENT, node)
    for service, ends_s_utc in facts.overdue:
        if not sight.may_read(Resource.SERVICE, service):
            continue
        ends = datetime.fromtimestamp(ends_s_utc, UTC)
        yield agent.problem(
            Severity.DEGRADED if ends_s_utc <= now_utc else Severity.WARNING,
            f"has a certificate of the service {service} that is not renewed: all its calls fail "
            f"from {ends:%Y-%m-%d %H:%M} UTC on",
            "Any server can sign the next one. The log of this agent says why none does.",
        )
    if facts.root_ends_s_utc and facts.root_ends_s_utc - now_utc < ROOT_DAYS * 86400:
        ends = datetime.fromtimestamp(facts.root_ends_s_utc, UTC)
        yield ProblemSource(Subject.STORE).warning(
            f"has a root for the service mesh that ends on {ends:%Y-%m-%d}",
            "It is a company's own: `svcmesh connect ca set-config` with another one.",
        )
    if facts.age_s > OLD_S:
        yield agent.warning(
            "decides by old intentions who may call whom: no server has confirmed them lately"
        )
    if facts.is_open:
        yield ProblemSource(Subject.ACCESS).warning(
            "is off: whoever reaches an agent can have a certificate of any service",
            "Turn it on, or let only trusted hosts reach the HTTP API.",
        )
