"""Summary information about a TLS certificate in use."""

from datetime import datetime

from msgspec import Struct


class Certificate(Struct, frozen=True):
    """The path, expiry and names of one of this agent's certificates, or of its CA."""

    path: str
    expires_utc: datetime
    is_authority: bool = False
    names: tuple[str, ...] = ()
    """The certificate's DNS names. Empty for a CA."""

    def __str__(self) -> str:
        """Describe the certificate's path and expiry date, for logs and reports."""
        return f"{self.path} expires on {self.expires_utc:%Y-%m-%d}"
