"""Slows down the dials to a peer with which every handshake ends in a rejection. No I/O.

Several tasks of an agent retry independently. If its certificate is rejected, together they would
cost each server several TLS handshakes a second, until an operator repairs the agent.
"""

from collections.abc import Iterator
from copy import copy
from itertools import chain, repeat
from typing import Final

from svcmesh.lib.loop.backoff import retry_delays_s
from svcmesh.lib.loop.failure_streak import FailureStreak
from svcmesh.net.rpc.errors import RpcRefusedError

UNDELAYED_REDIALS: Final = 20
"""Brief rejections are normal, for example while an agent starts or a CA is rotated."""
REDIAL_DELAY_S_MIN: Final = 0.25
REDIAL_DELAY_S_MAX: Final = 5.0
"""Also the longest time until a peer that has been repaired is dialed again."""


class RedialBackoff:
    """The consecutive rejected dials to one peer. Discard it once a dial has another outcome."""

    def __init__(self) -> None:
        self._delays_s: Iterator[float] = chain(
            repeat(0.0, UNDELAYED_REDIALS), retry_delays_s(REDIAL_DELAY_S_MIN, REDIAL_DELAY_S_MAX)
        )
        self._error: RpcRefusedError | None = None
        self._redial_at = 0.0
        self._count = 0
        self._streak = FailureStreak()
        self.is_brief = True
        """Whether the rejections have been too few, or have lasted too briefly, to be a fault."""

    @property
    def has_rejections(self) -> bool:
        return self._count > 0

    def record_rejection(self, error: RpcRefusedError, *, now: float) -> None:
        self._error, self._redial_at = error, now + next(self._delays_s)
        self._count += 1
        self.is_brief = self._count <= UNDELAYED_REDIALS or not self._streak.record(now=now)

    def check(self, *, now: float) -> None:
        """Raise the last `RpcRefusedError` if it is too early to dial again."""
        if self._error is not None and now < self._redial_at:
            # Raising the same object again would extend its traceback each time.
            raise copy(self._error)
