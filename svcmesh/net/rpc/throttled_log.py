"""Rate-limited logging of warnings that untrusted peers can trigger."""

import logging
from collections.abc import Callable
from typing import Final

logger = logging.getLogger("rpc")

REPEAT_S: Final = 60.0
KEYS_MAX: Final = 256
"""Maximum tracked warnings. When it is reached, all are cleared, so one may repeat early."""


LINES_MAX: Final = 60
"""Maximum lines per `REPEAT_S` in total, because an attacker can use many addresses."""


class ThrottledLog:
    """Logs each warning at most once a minute per source and reason, and counts the repeats.

    `clock` returns monotonic seconds. `topic` names the warnings in the count of suppressed ones.
    """

    def __init__(
        self,
        clock: Callable[[], float],
        logger: logging.Logger = logger,
        topic: str = "RPC connection",
    ) -> None:
        self._clock, self._logger, self._topic = clock, logger, topic
        self._logged_at: dict[tuple[str, str], float] = {}
        self._repeats: dict[tuple[str, str], int] = {}
        self._window_started_at = -REPEAT_S
        self._lines = self._suppressed = 0
        """The numbers of lines logged and suppressed in the current window."""

    def warn(self, source: str, reason: str, text: str) -> None:
        """Log `text` as a warning, unless it is rate limited.

        Each pair of `source` and `reason` is logged once per `REPEAT_S`, and at most `LINES_MAX`
        warnings are logged in that time.
        """
        now, key = self._clock(), (source, reason)
        if now - self._logged_at.get(key, -REPEAT_S) < REPEAT_S:
            self._repeats[key] = self._repeats.get(key, 0) + 1
            return
        if now - self._window_started_at >= REPEAT_S:
            if self._suppressed:
                self._logger.warning(
                    "suppressed %d more %s warnings", self._suppressed, self._topic
                )
            self._window_started_at, self._lines, self._suppressed = now, 0, 0
        if self._lines >= LINES_MAX:
            self._suppressed += 1
            return
        self._lines += 1
        if len(self._logged_at) >= KEYS_MAX:
            self._logged_at.clear()
            self._repeats.clear()
        self._logged_at[key] = now
        more = self._repeats.pop(key, 0)
        self._logger.warning("%s%s", text, f" ({more} more times since)" if more else "")
