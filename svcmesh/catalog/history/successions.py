"""Decides which instance continues the failure of one that was removed while failing. No I/O.

Its *successor* is the next instance of the same service to be registered:

- within `START_S`, if no healthy instance was left. One that is already starting counts too,
  unless it is in maintenance.
- at any time, if an inventory has found that no instance was left at all.

`failure_periods.py` applies the result, and handles an instance that returns itself. Service
names are lowercase here.
"""

from collections.abc import Callable, Container, Iterator
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct

from svcmesh.catalog.history.change_entries import START_S, InstanceKey

LOSSES_MAX: Final = 64
"""How many of a service's latest losses can wait for a successor."""


class Loss(Struct, gc=False):
    """The removal of a failing instance."""

    key: InstanceKey
    at_utc: float
    awaited_until_utc: float
    """Until when a new instance succeeds it."""
    is_last: bool = True
    """Whether nothing since has shown that the service has other instances."""


class _Succession(NamedTuple):
    origin: InstanceKey
    at_utc: float


class Successions:
    def __init__(self) -> None:
        self._losses: dict[str, list[Loss]] = {}
        """The losses without a successor, by service, oldest first."""
        self._unrecovered: dict[InstanceKey, str] = {}
        """The service of each instance that left failing, or succeeds one, until it passes."""
        self._successors: dict[InstanceKey, _Succession] = {}

    def origin(self, key: InstanceKey) -> InstanceKey:
        """Return the first of the failed instances that an instance succeeds, or else itself."""
        found = self._successors.get(key)
        return found.origin if found else key

    def by_origin(self) -> dict[InstanceKey, list[InstanceKey]]:
        """Return the successors of each failed instance, including those that have never failed."""
        found: dict[InstanceKey, list[InstanceKey]] = {}
        for key, succession in self._successors.items():
            found.setdefault(succession.origin, []).append(key)
        return found

    def is_unrecovered(self, key: InstanceKey, service: str) -> bool:
        return self._unrecovered.get(key) == service

    def last_losses(self, services: Container[str]) -> Iterator[Loss]:
        """Yield the loss of the last instance of each of `services` that has had one."""
        for service, losses in self._losses.items():
            if service in services and losses[-1].is_last:
                yield losses[-1]

    def note_failed(self, key: InstanceKey, service: str) -> None:
        """Record that an instance that had answered was removed while failing."""
        self._unrecovered[key] = service

    def await_successor(
        self, key: InstanceKey, service: str, *, at_utc: float, leaves_none: bool
    ) -> None:
        earlier = self._losses.get(service, [])[1 - LOSSES_MAX :]
        loss = Loss(key, at_utc, at_utc + START_S if leaves_none else -inf)
        self._losses[service] = [*(one for one in earlier if one.awaited_until_utc >= at_utc), loss]

    def note_healthy(self, key: InstanceKey, service: str) -> None:
        """Record that an instance has passed, or was healthy when it was removed."""
        self._unrecovered.pop(key, None)
        self._losses.pop(service, None)

    def note_inventory(self, service: str, *, is_empty: bool) -> None:
        for last in self._losses.get(service, [])[-1:]:
            if not is_empty:
                last.is_last = False
            elif last.is_last:
                last.awaited_until_utc = inf

    def take_loss(self, key: InstanceKey, service: str, *, at_utc: float) -> Loss | None:
        """Return the loss that a new instance succeeds, preferring its own, or None."""
        waiting = [one for one in self._losses.pop(service, ()) if at_utc <= one.awaited_until_utc]
        if not waiting:
            return None
        loss = next((one for one in waiting if one.key == key), waiting[-1])
        waiting.remove(loss)
        if waiting:
            waiting[-1].is_last = False
            self._losses[service] = waiting
        return loss

    def is_deserted(self, service: str) -> bool:
        """Return whether a service has had no instance since it lost a failing one."""
        return any(one.awaited_until_utc == inf for one in self._losses.get(service, ()))

    def succeed(
        self, lost: InstanceKey, successor: InstanceKey, service: str, *, at_utc: float
    ) -> bool:
        """Let `successor` continue a failure. Return False if `lost` had never answered."""
        if successor == lost or not self.is_unrecovered(lost, service):
            return False
        self._unrecovered[successor] = service
        self._successors[successor] = _Succession(self.origin(lost), at_utc)
        return True

    def forget(self, until_utc: float, has_periods: Callable[[InstanceKey], object]) -> None:
        """Drop the losses up to `until_utc`, and the older state of instances without periods."""
        self._losses = {
            service: losses
            for service, losses in self._losses.items()
            if losses[-1].at_utc > until_utc
        }
        self._unrecovered = {key: one for key, one in self._unrecovered.items() if has_periods(key)}
        self._successors = {
            key: one
            for key, one in self._successors.items()
            if one.at_utc > until_utc or has_periods(key)
        }
