from datetime import UTC, datetime, timedelta

import pytest

from svcmesh.diagnostics.detectors.certificates import CertificateFacts, certificate_problems
from svcmesh.diagnostics.problems import Severity

NOW = datetime(2026, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    ("left", "severity", "words"),
    [
        (12, Severity.WARNING, "expires on 2026-01-13"),
        (-3, Severity.DEGRADED, "expired on 2025-12-29"),
    ],
)
def test_expiring_or_expired_certificate_is_reported(
    left: int, severity: Severity, words: str
) -> None:
    certificates = [
        CertificateFacts("n1", "its certificate", NOW + timedelta(days=days, hours=1), days < 30)
        for days in (left, 40)
    ]
    (found,) = certificate_problems(certificates, now_utc=NOW.timestamp())
    assert found.severity is severity
    assert words in found.text
