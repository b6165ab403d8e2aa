"""Certificates that the agent uses and that end soon, or have ended."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import Final

from msgspec import Struct

from svcmesh.diagnostics.problems import Problem, ProblemSource, Severity, Subject

DAYS_MIN: Final = 30


class CertificateFacts(Struct, frozen=True):
    """One certificate."""

    node: str
    """Whose it is."""
    what: str
    """`its certificate /etc/cert.pem`."""
    expires_utc: datetime


def certificate_problems(
    certificates: Sequence[CertificateFacts], *, now_utc: float
) -> Iterator[Problem]:
    """Which have to be renewed."""
    now = datetime.fromtimestamp(now_utc, tz=UTC)
    for one in certificates:
        if (one.expires_utc - now).days >= DAYS_MIN:
            continue
        has_ended = one.expires_utc <= now
        yield ProblemSource(Subject.AGENT, one.node).problem(
            Severity.DEGRADED if has_ended else Severity.WARNING,
            f"{one.what} {'expired' if has_ended else 'ends'} on {one.expires_utc:%Y-%m-%d}",
            "Put a new one in its place, and run `svcmesh reload` there.",
            since_utc=one.expires_utc.timestamp() if has_ended else None,
        )
