"""Records each ACL denial in the log, in a metric and in the token's missing permissions.

A denied client may retry a thousand times a second. Only the first denials of each token are
logged, followed by a periodic count of the rest. `acl denied` lists the missing permissions.
"""

import logging
from collections import Counter
from collections.abc import Callable
from typing import Final

from svcmesh.acl.authorizer import RequiredAccess
from svcmesh.acl.denials import Denials
from svcmesh.lib.redaction import redact_misplaced_token

logger = logging.getLogger("acl")

PERIOD_S: Final = 600.0
"""The rate-limiting period. The same denial is logged at most once per period."""
LINES_MAX: Final = 200
"""Maximum log lines per period in total."""
LINES_PER_SUBJECT_MAX: Final = 10
"""Maximum log lines per period for one token, or for one source address if the token is unknown."""

REASON_CHARS_MAX: Final = 400
"""Maximum length of a logged reason, which can contain long names."""


class DenialLog:
    """A rate-limited log of this agent's ACL denials. `clock` returns monotonic seconds."""

    def __init__(self, denials: Denials, clock: Callable[[], float]) -> None:
        self.counted: Counter[str] = Counter()
        """Denials since startup, by missing permission."""
        self._denials, self._clock = denials, clock
        self._ends_at = 0.0
        self._logged: dict[str, set[str]] = {}
        """The denials logged in this period, by accessor ID or source address."""
        self._lines = self._suppressed = 0

    def record(self, accessor: str, need: RequiredAccess, operation: str, reason: str) -> None:
        """Record that a token lacks the permission `need`, and log the denial.

        `operation` describes the request and its source. `reason` is the error text.
        """
        self._denials.record(accessor, need)
        self.log(accessor, need, operation, reason)

    def log(self, accessor: str, need: RequiredAccess, operation: str, reason: str) -> None:
        """Count and log a denial without adding it to the token's missing permissions."""
        self.counted[f"refused.{need.resource.value}:{need.access.name.lower()}"] += 1
        self._log_limited(accessor, operation, reason)

    def count_unknown_token(self) -> None:
        self.counted["refused.unknown-token"] += 1

    def record_unknown_token(self, source: str, operation: str, reason: str) -> None:
        """Count and log a request from `source` that presented an unknown token."""
        self.count_unknown_token()
        # Deduplicate by request, not by reason: each may be a different client that needs a new
        # token.
        self._log_limited(source, operation, reason, dedup_key=operation)

    def log_summary(self) -> None:
        """If the rate-limiting period is over, log its suppressed denials and start a new one."""
        if self._clock() < self._ends_at:
            return
        if self._suppressed:
            logger.warning(
                "ACLs denied %d more requests in the last %d minutes: `svcmesh acl denied` lists "
                "the missing permissions",
                self._suppressed,
                PERIOD_S // 60,
            )
        self._ends_at = self._clock() + PERIOD_S
        self._logged, self._lines, self._suppressed = {}, 0, 0

    def _log_limited(
        self, subject: str, operation: str, reason: str, *, dedup_key: str = ""
    ) -> None:
        self.log_summary()
        reason = redact_misplaced_token(reason[:REASON_CHARS_MAX])
        logged, dedup_key = self._logged.get(subject, set()), dedup_key or reason
        if dedup_key in logged or len(logged) >= LINES_PER_SUBJECT_MAX or self._lines >= LINES_MAX:
            self._suppressed += 1
            return
        self._logged[subject] = logged | {dedup_key}
        self._lines += 1
        logger.warning("%s: %s", operation, reason)
