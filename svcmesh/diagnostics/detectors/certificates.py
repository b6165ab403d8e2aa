"""Detects agent TLS certificates that have expired or expire soon."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from msgspec import Struct

from svcmesh.diagnostics.problems import Problem, ProblemSource, Severity, Subject


class CertificateFacts(Struct, frozen=True):
    """The expiration time of a certificate that an agent uses."""

    node: str
    """The node whose agent uses the certificate."""
    description: str
    """How messages refer to the certificate, such as `its certificate /etc/cert.pem`."""
    expires_utc: datetime
    is_due: bool = True
    """The verdict of that agent's `Certificate.is_due`."""


def certificate_problems(
    certificates: Sequence[CertificateFacts], *, now_utc: float
) -> Iterator[Problem]:
    """Yield a problem for each certificate that has expired or is due for replacement."""
    now = datetime.fromtimestamp(now_utc, tz=UTC)
    for certificate in certificates:
        has_expired = certificate.expires_utc <= now
        if not (has_expired or certificate.is_due):
            continue
        verb = "expired" if has_expired else "expires"
        yield ProblemSource(Subject.AGENT, certificate.node).problem(
            Severity.DEGRADED if has_expired else Severity.WARNING,
            f"{certificate.description} {verb} on {certificate.expires_utc:%Y-%m-%d}",
            "Replace the certificate and run `svcmesh reload` on that host.",
            since_utc=certificate.expires_utc.timestamp() if has_expired else None,
        )
