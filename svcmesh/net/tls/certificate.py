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

    def is_due(self, *, now_utc: datetime) -> bool:
        """Return whether the certificate expires so soon that it should have been replaced."""
        return self.expires_utc - now_utc < notice_period(self.lifetime, NOTICE_MAX)

    def __str__(self) -> str:
        """Describe the certificate's path and expiry date, for logs and reports."""
        return f"{self.path} expires on {self.expires_utc:%Y-%m-%d}"


def notice_period(lifetime: timedelta, longest: timedelta) -> timedelta:
    """Return how long before its expiry a certificate is reported.

    A short-lived certificate is reported in the last quarter of its lifetime, because renewal jobs
    usually replace it when a third is left.
    """
    return min(longest, lifetime / 4)
