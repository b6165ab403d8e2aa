"""Detects mesh problems: an unusable CA, expiring certificates, stale intentions and no ACLs."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from msgspec import Struct

from svcmesh.acl.authorizer import Resource
from svcmesh.acl.result_filter import ResultFilter
from svcmesh.diagnostics.problems import Problem, ProblemSource, Severity, Subject
from svcmesh.net.tls.certificate import notice_period

OVERDUE_S: Final = 3600.0
"""A leaf certificate is reported this long after its renewal was due, or halfway to its expiry."""
ROOT_NOTICE_MAX: Final = timedelta(days=90)
STALE_S: Final = 60.0
"""Local intentions are reported as stale if no server has confirmed them for this long."""
NEW_SIGNER: Final = (
    "In a secondary datacenter, set primary_datacenter and migrate the primary to svcmesh, which "
    "then signs a new intermediate. Otherwise, rotate the root with "
    "`svcmesh connect ca set-config`."
)


class MeshFacts(Struct, frozen=True):
    """The state of one agent's mesh certificates and intentions."""

    overdue: Sequence[tuple[str, int]] = ()
    """Services whose leaf certificate is overdue for renewal, each with its expiration time."""
    root_begins_s_utc: int = 0
    root_expires_s_utc: int = 0
    """When the active root certificate expires; 0 if it rotates automatically or there is none."""
    age_s: float = 0.0
    denial: str = ""
    """Why the servers refuse every token with which this agent can fetch intentions, or empty."""
    is_open: bool = False
    """True if certificates are issued while ACLs are disabled."""
    signing_problem: str = ""
    """Why the CA cannot sign valid certificates, or empty. Only servers can check this."""
    intermediate_expires_s_utc: int = 0
    """When the intermediate CA expires; 0 if there is none, or it lasts as long as the root."""


def mesh_problems(
    facts: MeshFacts, result_filter: ResultFilter, node: str, *, now_utc: float
) -> Iterator[Problem]:
    """Yield problems with the CA, mesh certificates, stale intentions and disabled ACLs."""
    agent, store = ProblemSource(Subject.AGENT, node), ProblemSource(Subject.STORE)
    if facts.signing_problem:
        yield store.degraded(
            f"has a service mesh CA that cannot sign certificates: {facts.signing_problem}",
            NEW_SIGNER,
            is_predicate=True,
        )
    # Replication immediately replaces an intermediate CA that was imported from Consul. If one is
    # still in use, replication has not run.
    if ends := facts.intermediate_expires_s_utc:
        yield store.problem(
            Severity.DEGRADED if ends <= now_utc else Severity.WARNING,
            "has not replicated the service mesh from a primary datacenter, and signs with an "
            "intermediate CA from Consul that expires on "
            f"{datetime.fromtimestamp(ends, UTC):%Y-%m-%d}",
            NEW_SIGNER,
            is_predicate=True,
        )
    for service, expires_s_utc in facts.overdue:
        if not result_filter.may_read(Resource.SERVICE, service):
            continue
        expires = datetime.fromtimestamp(expires_s_utc, UTC)
        yield agent.problem(
            Severity.DEGRADED if expires_s_utc <= now_utc else Severity.WARNING,
            f"has not renewed the leaf certificate of service {service}: its connections fail "
            f"after {expires:%Y-%m-%d %H:%M} UTC",
            "Any server can sign a new certificate. Check this agent's log for the error.",
            is_predicate=True,
        )
    lifetime = timedelta(seconds=facts.root_expires_s_utc - facts.root_begins_s_utc)
    notice_s = notice_period(lifetime, ROOT_NOTICE_MAX).total_seconds()
    if facts.root_expires_s_utc and facts.root_expires_s_utc - now_utc < notice_s:
        expires = datetime.fromtimestamp(facts.root_expires_s_utc, UTC)
        yield store.warning(
            f"has a service mesh root certificate that expires on {expires:%Y-%m-%d}",
            "This root was imported. Replace it with `svcmesh connect ca set-config`.",
            is_predicate=True,
        )
    if facts.denial:
        yield agent.degraded(
            f"cannot fetch intentions, so its sidecars ignore changes to them: {facts.denial}",
            "Give the agent a valid token with `svcmesh acl set-agent-token agent`.",
            is_predicate=True,
        )
    elif facts.age_s > STALE_S:
        yield agent.warning(
            "is using stale intentions: no server has confirmed them recently", is_predicate=True
        )
    if facts.is_open:
        yield ProblemSource(Subject.ACCESS).warning(
            "is disabled: any client of an agent can get a certificate for any service",
            "Enable ACLs, or let only trusted hosts reach the HTTP API.",
            is_predicate=True,
        )
