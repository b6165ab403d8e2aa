"""Members that are being restarted: a tag says for how many seconds they ask not to be missed.

Until then neither silence nor a refused connection is taken for a death (8.5).
"""

from typing import Final

from gossip.config import AWAY_S_MAX
from gossip.errors import DecodeError
from gossip.wire.serf_values import decode_tags_untrusted

AWAY_TAG: Final = "away"
_DIGITS_MAX: Final = 6


def away_s(meta: bytes) -> float:
    """What a member's metadata says; 0 for one that means to stay."""
    try:
        seconds = decode_tags_untrusted(meta).get(AWAY_TAG, "")
    except DecodeError:
        return 0.0
    is_number = seconds.isascii() and seconds.isdecimal() and len(seconds) <= _DIGITS_MAX
    return float(min(int(seconds), AWAY_S_MAX)) if is_number else 0.0
