"""What is known of a certificate in use."""

from datetime import datetime

from msgspec import Struct


class Certificate(Struct, frozen=True):
    """One that we show to others, or the authority that has signed it."""

    path: str
    expires_utc: datetime
    is_authority: bool = False
    names: tuple[str, ...] = ()
    """Of hosts that it is for; of our own only."""

    def __str__(self) -> str:
        """Write it for logs and reports."""
        return f"{self.path} ends on {self.expires_utc:%Y-%m-%d}"
