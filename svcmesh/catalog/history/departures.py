"""Tracks whether the instances that left a name had failed or were withdrawn on request. No I/O.

`removals.py` classifies each removal, and the change log stores the result in its entries.
"""

from collections import OrderedDict
from collections.abc import Iterable
from functools import partial
from typing import Annotated, Final

from msgspec import Meta, Struct

from svcmesh.catalog.history.change_entries import Delay
from svcmesh.catalog.view.maintenance import maintenance_of
from svcmesh.lib.loop.bounded_dict import BoundedDict

TOGETHER_S: Final = 10.0
"""Instances that leave a name within this time count as having been its last ones together."""
REMOVAL_S: Final = 0.25
"""The longest time between the removals of an instance's checks and of the instance."""
NAMES_MAX: Final = 40_000


class Departure(Struct, frozen=True, array_like=True, gc=False):
    """When instances last left a name, by deregistration or by losing a tag, and why."""

    at_utc: Annotated[float, Meta(ge=0, le=2**36)]
    has_failed: bool
    """Whether one of them had failed. Otherwise all were withdrawn on request."""
    seen_utc: Annotated[float, Meta(ge=0, le=2**36)] = 0.0
    """When the agent observed this, or 0 if unknown. `at_utc` can be the start of maintenance."""
    delay: Delay = Delay.NONE
    registered_utc: Annotated[float, Meta(ge=0, le=2**36)] = 0.0
    """With a delay: when the instance was registered, or 0. It cannot have left before that."""

    def outranks(self, other: Departure) -> bool:
        """Return whether this is the more direct observation, and not of an earlier instance."""
        is_recent = max(self.at_utc, self.seen_utc) >= other.registered_utc
        return self.delay < other.delay and self.at_utc > 0 and is_recent


def latest(departures: Iterable[Departure | None]) -> Departure | None:
    """Return the latest of the known departures. A failure wins a tie."""
    known = (one for one in departures if one is not None)
    return max(known, key=lambda one: (one.at_utc, one.has_failed), default=None)


class Departures:
    """The latest departure from each service, and from each of its tags."""

    def __init__(self) -> None:
        self._by_name: BoundedDict[tuple[str, str | None], tuple[Departure, int]]
        self._by_name = BoundedDict(NAMES_MAX)
        """Each departure and the number of its change log entry, by lowercase service and tag."""
        self.gaps: BoundedDict[str, int] = BoundedDict(NAMES_MAX)
        """The last entry's number when a service changed unobserved, by its lowercase name."""

    def has_any(self, service: str, tag: str) -> bool:
        return (service.lower(), tag.lower()) in self._by_name

    def of(self, service: str, tag: str | None) -> Departure | None:
        """Return the latest departure from a name, unless a later one may have been missed."""
        found, number = self._by_name.get((service.lower(), tag and tag.lower()), (None, 0))
        return found if number > self.gaps.get(service.lower(), 0) else None

    def failed_services(self) -> list[str]:
        """Return the services whose latest departure is known, and was a failure."""
        services = (service for service, tag in self._by_name if tag is None)
        return [one for one in services if (found := self.of(one, None)) and found.has_failed]

    def note(
        self, service: str, tag: str | None, new: Departure, *, number: int, registered: int
    ) -> None:
        """Record that an instance left a name, in the change log entry `number`.

        `registered` is the number of the entry that registered the instance, or 0 if unknown.
        """
        key = service.lower(), tag and tag.lower()
        old, old_number = self._by_name.get(key, (new, 0))
        # An instance that was registered after a failure has repaired it.
        was_with_failed = old.has_failed and not new.has_failed and registered < old_number
        if not (was_with_failed and new.at_utc - old.at_utc <= TOGETHER_S):
            self._by_name[key] = new, number


class CriticalChecks:
    """The IDs of the catalog's critical checks, by the instance or node that they belong to.

    A node is identified by its node ID, or by its name if it is external.
    """

    def __init__(self) -> None:
        self._ids: dict[str, dict[str, set[str]]] = {}
        """Keyed by node, and then by service ID, which is empty for node checks."""
        self._removed_utc: OrderedDict[tuple[str, str, str], float] = OrderedDict()
        """When each check that `discard_later` has kept was removed, oldest first."""

    def __contains__(self, node: str) -> bool:
        return node in self._ids

    def add(self, node: str, service_id: str, check_id: str) -> None:
        self._ids.setdefault(node, {}).setdefault(service_id, set()).add(check_id)
        self._removed_utc.pop((node, service_id, check_id), None)

    def discard(self, node: str, service_id: str, check_id: str) -> None:
        if (ids := self._ids.get(node, {}).get(service_id)) is not None:
            ids.discard(check_id)
            if not ids:
                del self._ids[node][service_id]
            if not self._ids[node]:
                del self._ids[node]

    def discard_later(self, node: str, service_id: str, check_id: str, *, now_utc: float) -> None:
        """Keep a removed check for `REMOVAL_S`, because its instance may be removed right after."""
        self._removed_utc[node, service_id, check_id] = now_utc

    def expire(self, *, now_utc: float) -> None:
        """Discard the checks that were removed at least `REMOVAL_S` ago."""
        while self._removed_utc:
            key, removed_utc = next(iter(self._removed_utc.items()))
            if abs(now_utc - removed_utc) < REMOVAL_S:
                return
            del self._removed_utc[key]
            self.discard(*key)

    def forget_removed(self, node: str, service_id: str) -> None:
        """Discard an instance's removed checks now, because its ID is being registered again."""
        for check_id in self.own(node, service_id):
            if self._removed_utc.pop((node, service_id, check_id), None) is not None:
                self.discard(node, service_id, check_id)

    def own(self, node: str, service_id: str) -> list[str]:
        """Return an instance's critical checks, without those of its node."""
        return sorted(self._ids.get(node, {}).get(service_id, ()))

    def of(self, node: str, service_id: str) -> list[str]:
        """Return the critical checks that exclude an instance, its own first."""
        return self.own(node, service_id) + (self.own(node, "") if service_id else [])

    def maintenance(self, node: str, service_id: str, served_id: str) -> list[str]:
        """Apply `maintenance_of` to an instance that may be the sidecar of `served_id`."""
        return maintenance_of(service_id, filter(None, [served_id]), partial(self.own, node))
