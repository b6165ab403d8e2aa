"""Detects that a Service and its EndpointSlices briefly disagree about port names. No I/O.

When a port is renamed, the objects change one after the other, and their events arrive in any
order. In between, no endpoint has the Service's port, which would withdraw every instance.
"""

from collections.abc import Iterable
from math import inf
from typing import Final

from svcmesh.integrations.kubernetes.objects import EndpointSlice, ObjectKey, Service

WAIT_S: Final = 2.0
"""How long the objects have to agree again. Hand-written EndpointSlices may never do so."""


class PortRenames:
    """The Services with an EndpointSlice that has a port name which the Service lacks."""

    def __init__(self) -> None:
        self._deadlines_at: dict[ObjectKey, float] = {}
        """Infinity once the wait has expired."""

    @property
    def deadline_at(self) -> float:
        return min(self._deadlines_at.values(), default=inf)

    def is_pending(
        self, key: ObjectKey, service: Service, slices: Iterable[EndpointSlice], *, now: float
    ) -> bool:
        """Compare a Service with its slices, and return whether to wait until they agree."""
        names = {port.name for port in service.ports}
        if all(names.issuperset(one.ports) for one in slices):
            self.forget(key)
            return False
        return self._deadlines_at.setdefault(key, now + WAIT_S) < inf

    def take_expired(self, now: float) -> list[ObjectKey]:
        """End the waits that have lasted `WAIT_S`, and return their Services."""
        expired = [key for key, at in self._deadlines_at.items() if at <= now]
        self._deadlines_at |= dict.fromkeys(expired, inf)
        return expired

    def forget(self, key: ObjectKey) -> None:
        self._deadlines_at.pop(key, None)
