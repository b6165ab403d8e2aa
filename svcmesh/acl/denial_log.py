"""Leaves a trace of each refusal: in the log, in a metric, and among what tokens lack.

Whoever is refused may ask again a thousand times a second. The log has the first refusals of each
token, and a line now and then that says how many came after; `acl denied` has what is missing.
"""

import logging
from collections import Counter
from collections.abc import Callable
from typing import Final

from svcmesh.acl.authorizer import RequiredAccess
from svcmesh.acl.denials import Denials

logger = logging.getLogger("acl")

PERIOD_S: Final = 600.0
"""So long nothing is logged twice."""
LINES_MAX: Final = 200
"""In one period, for all together."""
LINES_OF_ONE_MAX: Final = 10
"""In one period, about one token; or for unknown ones, about one address."""

WHY_CHARS_MAX: Final = 400
"""Of a reason, in the log: names can be long."""


class DenialLog:
    """What one agent refuses. `clock` gives monotonic seconds."""

    def __init__(self, denials: Denials, clock: Callable[[], float]) -> None:
        self.counted: Counter[str] = Counter()
        """Since the start, by what was missing."""
        self._denials, self._clock = denials, clock
        self._ends_at = 0.0
        self._said: dict[str, set[str]] = {}
        """What was logged in this period, by whom it was about."""
        self._lines = self._unsaid = 0

    def note(self, accessor: str, need: RequiredAccess, what: str, why: str) -> None:
        """The bearer of a token lacks something. `what` he was denied, and where he is."""
        self._denials.note(accessor, need)
        self.log(accessor, need, what, why)

    def log(self, accessor: str, need: RequiredAccess, what: str, why: str) -> None:
        """The same for what is among the denials already, or does not belong there."""
        self.counted[f"refused.{need.resource.value}:{need.access.name.lower()}"] += 1
        self._say(accessor, what, why)

    def note_unknown(self, source: str, what: str, why: str) -> None:
        """Somebody at `source` has shown a token that there is not."""
        self.counted["refused.unknown-token"] += 1
        # Not once for all: each may be another program that needs a new token.
        self._say(source, what, why, once=what)

    def sum_up(self) -> None:
        """Say how many were not logged, once a period is over."""
        if self._clock() < self._ends_at:
            return
        if self._unsaid:
            logger.warning(
                "refused %d more requests in the last %d minutes: `svcmesh acl denied` lists what "
                "tokens lack",
                self._unsaid,
                PERIOD_S // 60,
            )
        self._ends_at = self._clock() + PERIOD_S
        self._said, self._lines, self._unsaid = {}, 0, 0

    def _say(self, whom: str, what: str, why: str, *, once: str = "") -> None:
        self.sum_up()
        why = why[:WHY_CHARS_MAX]
        said, once = self._said.get(whom, set()), once or why
        if once in said or len(said) >= LINES_OF_ONE_MAX or self._lines >= LINES_MAX:
            self._unsaid += 1
            return
        self._said[whom] = said | {once}
        self._lines += 1
        logger.warning("%s: %s", what, why)
