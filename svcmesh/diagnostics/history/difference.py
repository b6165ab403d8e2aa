"""Computes the net catalog change between two times, and the downtime in between. No I/O.

Changes that were reverted are omitted. They appear in the full list (`grouping.py`).
"""

from collections.abc import Generator, Iterable, Mapping

from msgspec import Struct, field

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import HealthStatus, is_maintenance
from svcmesh.catalog.view.change_log import Change, ChangeKind
from svcmesh.diagnostics.history.inventory import versions_in


class Versions(Struct, frozen=True):
    """A service's instance counts by version at two times. An empty version means unspecified."""

    service: str
    then: Mapping[str, int]
    now: Mapping[str, int]


class Downtime(Struct):
    """How long a service or node was critical during the compared period."""

    name: str
    is_node: bool
    out_s: float = 0.0
    """The downtime of the instance that was critical longest."""
    instances: int = 0
    is_out: bool = False
    """Whether any instance is still critical."""


class Difference(Struct):
    """The net change between two times. Services and nodes are sorted by name."""

    services: list[Versions] = field(default_factory=list)
    """Services that were added or removed, or whose versions or instance counts changed."""
    new_nodes: list[str] = field(default_factory=list)
    gone_nodes: list[str] = field(default_factory=list)
    out: list[Downtime] = field(default_factory=list)
    """Longest downtime first."""


def compare(
    changes: Iterable[Change],
    not_passing: Iterable[Change],
    *,
    since_utc: float,
    until_utc: float,
    result_filter: ResultFilter,
) -> Generator[None, None, Difference]:
    """Return the net change and the downtime between `since_utc` and `until_utc`.

    `changes` are all changes in the period, oldest first. `not_passing` has the last change of each
    check that is failing now. Services and nodes that the caller cannot read are omitted.
    """
    found, tallies = Difference(), dict[tuple[str, str], tuple[str, str]]()
    outages = _Outages(since_utc, until_utc)
    for change in changes:
        yield
        if change.what is ChangeKind.TALLY and result_filter.change(change):
            key = change.node, change.service
            then, _ = tallies.get(key, (change.old, ""))
            tallies[key] = then, change.new
            outages.note_presence(change, is_registered=bool(change.new))
        elif change.what is ChangeKind.REGISTERED and result_filter.change(change):
            outages.note_presence(change, is_registered=True)
        elif change.check_id and result_filter.change(change):
            outages.add(change)
    for change in not_passing:
        yield
        if change.at_utc < since_utc and result_filter.change(change):
            outages.add_ongoing(change)
    for (node, service), (then, now) in sorted(tallies.items()):
        yield
        if then == now:
            continue
        if service:
            found.services.append(Versions(service, versions_in(then), versions_in(now)))
        else:
            (found.gone_nodes if then else found.new_nodes).append(node)
    found.out = yield from outages.find()
    return found


class _Outages:
    """Adds up how long each check was critical. Maintenance does not count as downtime.

    If a service's last instance is deregistered while it is critical, its downtime continues until
    the service is registered again.
    """

    def __init__(self, since_utc: float, until_utc: float) -> None:
        self._since_utc, self._until_utc = since_utc, until_utc
        self._out_s: dict[tuple[str, str, str, str], float] = {}
        """Downtime by node, service name, service ID and check ID."""
        self._open: dict[tuple[str, str, str, str], float] = {}
        """When each check that is still critical became critical."""
        self._removed: dict[str, tuple[tuple[str, str, str, str], float]] = {}
        """By service, the latest check that was removed while it was critical, and when."""

    def note_presence(self, change: Change, *, is_registered: bool) -> None:
        """Account for a change that shows whether its service has any instance."""
        if change.service not in self._removed:
            return
        key, removed_utc = self._removed[change.service]
        if is_registered:
            del self._removed[change.service]
            self._out_s[key] += change.at_utc - self._open.pop(key, change.at_utc)
        else:
            self._open[key] = removed_utc

    def add(self, change: Change) -> None:
        """Account for a check's state change. Changes must be added oldest first."""
        if is_maintenance(change.check_id):
            return
        key = change.node, change.service, change.service_id, change.check_id
        is_first = key not in self._out_s
        out_s = change.out_s
        if key in self._open:
            out_s += change.first_utc - self._open.pop(key)
        elif is_first and change.old == HealthStatus.CRITICAL:
            out_s += change.first_utc - self._since_utc
        if change.new == HealthStatus.CRITICAL and change.is_new:
            self._open[key] = change.at_utc
        if out_s or not is_first or key in self._open:
            self._out_s[key] = self._out_s.get(key, 0.0) + out_s
            if change.service and change.old == HealthStatus.CRITICAL and not change.new:
                self._removed[change.service] = key, change.at_utc
            elif change.service in self._removed and self._removed[change.service][0] == key:
                del self._removed[change.service]

    def add_ongoing(self, change: Change) -> None:
        """Account for a check whose last change was before the period, if it is critical."""
        if change.new == HealthStatus.CRITICAL and not is_maintenance(change.check_id):
            key = change.node, change.service, change.service_id, change.check_id
            self._out_s[key], self._open[key] = 0.0, self._since_utc

    def find(self) -> Generator[None, None, list[Downtime]]:
        """Return the downtime per service, and per node for node checks, longest first."""
        instances: dict[tuple[str, str, str], float] = {}
        still = set[tuple[str, str, str]]()
        for key, out_s in self._out_s.items():
            yield
            began_utc = self._open.get(key)
            if began_utc is not None:
                out_s += self._until_utc - began_utc
                still.add(key[:3])
            instances[key[:3]] = max(out_s, instances.get(key[:3], 0.0))
        found: dict[tuple[str, bool], Downtime] = {}
        for instance, out_s in instances.items():
            yield
            node, service, _ = instance
            name = service or node
            downtime = found.setdefault((name, not service), Downtime(name, not service))
            downtime.out_s = max(downtime.out_s, out_s)
            downtime.instances += 1
            downtime.is_out = downtime.is_out or instance in still
        return sorted(found.values(), key=lambda downtime: (-downtime.out_s, downtime.name))
