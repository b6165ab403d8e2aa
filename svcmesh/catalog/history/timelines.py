"""Stores the failure periods of each instance and node. No I/O.

`failure_periods.py` has their rules. A full history can have 20,000 instances with a period each,
so an instance has only one tuple.
"""

from collections.abc import Iterable, Iterator
from enum import Enum, auto
from math import inf
from typing import Final

from msgspec import Struct

from svcmesh.catalog.history.change_entries import HOUR_S, InstanceKey

EXACT_MIN, EXACT_MAX = 12, 64
"""How many of a check's latest periods keep their times. Older ones become a total per hour."""
EXACT_IN_ALL: Final = 8000
"""Between those bounds, the instances and nodes share this number."""


class End(Enum):
    """How a failure period ended."""

    STATUS = auto()
    """The check got another status. This is also the value while the period lasts."""
    UNSEEN = auto()
    """The period ended while this agent was down, so its length is an upper limit."""
    REMOVED = auto()
    """The check was removed, and its instance or node stayed."""
    LEFT = auto()
    """The check was removed with its instance or node."""
    UNRESOLVED = auto()
    """Like `LEFT`, but the instance had failed, so a successor can continue the period."""


class FailurePeriod(Struct, eq=False, gc=False):
    """The time during which a check had one status other than passing."""

    check_id: str
    status: str
    service: str
    node: str
    served_id: str
    began_utc: float
    opened: int
    """The number of the log entry that began it."""
    ended_utc: float = inf
    closed: float = inf
    """The number of the log entry that ended it."""
    end: End = End.STATUS
    text: str = ""
    """The check's first output."""
    is_start: bool = False
    is_listed: bool = False

    @property
    def is_open(self) -> bool:
        return self.closed == inf


class Timelines:
    """The periods of all checks. Those of one check are in order."""

    def __init__(self) -> None:
        self._by_node: dict[str, dict[str, tuple[FailurePeriod, ...]]] = {}
        self._key_count = 0

    def instance_keys(self) -> Iterator[InstanceKey]:
        """Iterate over the instances and nodes that have periods, which may change meanwhile."""
        for node, timelines in [*self._by_node.items()]:
            for service_id in [*timelines]:
                yield node, service_id

    def of(self, key: InstanceKey) -> tuple[FailurePeriod, ...]:
        timelines = self._by_node.get(key[0])
        return timelines.get(key[1], ()) if timelines else ()

    def of_check(self, key: InstanceKey, check_id: str) -> list[FailurePeriod]:
        return [one for one in self.of(key) if one.check_id == check_id]

    def latest(self, key: InstanceKey, check_id: str) -> FailurePeriod | None:
        return next((one for one in reversed(self.of(key)) if one.check_id == check_id), None)

    def append(self, key: InstanceKey, period: FailurePeriod) -> None:
        exact = min(max(EXACT_IN_ALL // (self._key_count + 1), EXACT_MIN), EXACT_MAX)
        periods = self.of(key)
        if len(periods) >= 2 * exact and len(periods) % exact == 0:
            checks = (self.of_check(key, each) for each in {one.check_id for one in periods})
            merged = {one for of_check in checks for one in _merge_by_hour(of_check[:-exact])}
            periods = tuple(one for one in periods if one not in merged)
        self.replace(key, (*periods, period))

    def replace(self, key: InstanceKey, periods: Iterable[FailurePeriod]) -> None:
        node, service_id = key
        timelines = self._by_node.setdefault(node, {})
        self._key_count -= service_id in timelines
        if kept := tuple(periods):
            timelines[service_id] = kept
            self._key_count += 1
        else:
            timelines.pop(service_id, None)
        if not timelines:
            del self._by_node[node]


def _merge_by_hour(periods: Iterable[FailurePeriod]) -> Iterator[FailurePeriod]:
    """Add each period's length to the first with its hour, status and service, and yield it."""
    totals: dict[tuple[float, str, str], FailurePeriod] = {}
    for one in periods:
        total = totals.setdefault((one.began_utc // HOUR_S, one.status, one.service), one)
        if total is not one:
            total.ended_utc += one.ended_utc - one.began_utc
            yield one
