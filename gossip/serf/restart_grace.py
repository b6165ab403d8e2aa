"""The restart grace period, which a member requests in seconds with the `away` tag.

During that period, neither timeouts nor refused connections get the member declared dead (8.5).
"""

from typing import Final

from gossip.config import AWAY_S_MAX
from gossip.errors import DecodeError
from gossip.wire.serf_values import decode_tags_untrusted

AWAY_TAG: Final = "away"
_DIGITS_MAX: Final = 6


def restart_grace_s(meta: bytes) -> float:
    """Return the grace period in a member's tags, capped at `AWAY_S_MAX`, or 0 if there is none."""
    try:
        seconds = decode_tags_untrusted(meta).get(AWAY_TAG, "")
    except DecodeError:
        return 0.0
    is_number = seconds.isascii() and seconds.isdecimal() and len(seconds) <= _DIGITS_MAX
    return float(min(int(seconds), AWAY_S_MAX)) if is_number else 0.0
