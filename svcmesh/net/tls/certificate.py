"""Summary information about a TLS certificate in use."""

from datetime import UTC, datetime, timedelta
from typing import Final

from msgspec import Struct

NOTICE_MAX: Final = timedelta(days=30)


class Certificate(Struct, frozen=True):
    """The path, expiry and names of one of this agent's certificates, or of its CA."""

    path: str
    expires_utc: datetime
    is_authority: bool = False
    names: tuple[str, ...] = ()
    """The certificate's DNS names. Empty for a CA."""
    lifetime: timedelta = timedelta.max
    starts_utc: datetime = datetime.min.replace(tzinfo=UTC)
    position: int = 1
    """Which certificate in `cert_file` expires first. The agent's own is number 1."""
    subject: str = ""
    """The subject of that certificate, if it is not the agent's own."""

    @property
    def label(self) -> str:
        """How messages refer to the certificate that expires at `expires_utc`."""
        if self.position > 1:
            return f'chain certificate number {self.position} "{self.subject}"'
        return "CA certificate" if self.is_authority else "certificate"

    @property
    def location(self) -> str:
        """The path, followed by `label` if the certificate is not the first in that file."""
        return f"{self.path} ({self.label})" if self.position > 1 else self.path

    def is_due(self, *, now_utc: datetime) -> bool:
        """Return whether the certificate expires so soon that it should have been replaced."""
        return self.expires_utc - now_utc < notice_period(self.lifetime, NOTICE_MAX)

    def __str__(self) -> str:
        """Describe the certificate's path and expiry date, for logs and reports."""
        return f"{self.location} expires on {self.expires_utc:%Y-%m-%d}"


def notice_period(lifetime: timedelta, longest: timedelta) -> timedelta:
    """Return how long before its expiry a certificate is reported.

    A short-lived certificate is reported in the last quarter of its lifetime, because renewal jobs
    usually replace it when a third is left.
    """
    return min(longest, lifetime / 4)
