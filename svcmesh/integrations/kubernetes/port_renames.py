"""Detects that a Service and its EndpointSlices briefly disagree about port names. No I/O.

When a port is renamed or added, the objects change one after the other, and their events arrive in
any order. In between, no endpoint may have the default port, which would withdraw every instance.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from svcmesh.integrations.kubernetes.objects import EndpointSlice, ObjectKey, Service

WAIT_S: Final = 2.0
"""How long the objects have to agree again. Hand-written EndpointSlices may never do so."""


class PortRenames:
    """The Services whose EndpointSlices have an unknown port name, or all lack the default port."""

    def __init__(self) -> None:
        self._deadlines_at: dict[ObjectKey, float] = {}
        """Infinity once the wait has expired."""

    @property
    def deadline_at(self) -> float:
        return min(self._deadlines_at.values(), default=inf)

    def is_pending(
        self,
        key: ObjectKey,
        service: Service,
        slices: Collection[EndpointSlice],
        *,
        default_port: str | int,
        now: float,
    ) -> bool:
        """Compare a Service with its slices, and return whether to wait until they agree."""
        names = {port.name for port in service.ports}
        has_known_names = all(names.issuperset(one.ports) for one in slices)
        if has_known_names and not _all_lack(default_port, slices):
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


def _all_lack(port: str | int, slices: Collection[EndpointSlice]) -> bool:
    """Return whether there are endpoints, and none has the named port. A number needs no name.

    Some pods may lack the port permanently, and that must not use up the Service's only wait.
    """
    in_use = [one for one in slices if one.endpoints]
    return isinstance(port, str) and bool(in_use) and all(port not in one.ports for one in in_use)
