"""Retries a step of `svcmesh init`, and prints why it is still waiting."""

import time
from collections.abc import Callable
from typing import Final

from ...errors import CommandError
from ...output import echo

WAIT_S: Final = 60.0
QUIET_S: Final = 2.0
"""By default, reasons are not printed for this long, because a short wait is normal."""


class NotYetError(Exception):
    """An attempt failed for a reason that may be temporary.

    `what` and `advice`, if given, replace the arguments of `keep_trying` for this reason.
    """

    def __init__(self, reason: str, *, what: str = "", advice: str = "") -> None:
        super().__init__(reason)
        self.what, self.advice = what, advice


def keep_trying[T](
    attempt: Callable[[], T],
    *,
    what: str,
    advice: str,
    pause_s: float = 0.1,
    quiet_s: float = QUIET_S,
) -> T:
    """Call `attempt` until it does not raise `NotYetError`, and print each new reason.

    `what` is printed after "Waiting for". `advice` is appended to the timeout error.

    Raises:
        CommandError: `WAIT_S` has passed.
    """
    started_at, printed = time.monotonic(), set[str]()
    while True:
        try:
            return attempt()
        except NotYetError as error:
            reason = str(error).strip().rstrip(".")
            awaited, remedy = error.what or what, error.advice or advice
        waited_s = time.monotonic() - started_at
        if waited_s >= WAIT_S:
            raise CommandError(
                f"Gave up waiting for {awaited} after {WAIT_S:.0f} s: {reason}. {remedy}"
            )
        if waited_s >= quiet_s and reason not in printed:
            printed.add(reason)
            echo(f"Waiting for {awaited}: {reason}", err=True)
        time.sleep(pause_s)
