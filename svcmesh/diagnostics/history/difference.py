"""What is different now from some time ago, and what was out in between. No I/O.

Who has changed and changed back is not named: that is in the list of all changes (`grouping.py`).
"""

from collections.abc import Generator, Iterable, Mapping

from msgspec import Struct, field

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import HealthStatus, is_maintenance
from svcmesh.catalog.view.change_log import Change, ChangeKind
from svcmesh.diagnostics.history.inventory import versions_in


class Versions(Struct, frozen=True):
    """How many instances a service has of each version; an empty one: it does not say."""

    service: str
    then: Mapping[str, int]
    now: Mapping[str, int]


class Downtime(Struct):
    """How long something did not work."""

    name: str
    is_node: bool
    out_s: float = 0.0
    """At the instance that was out longest."""
    instances: int = 0
    is_out: bool = False
    """Whether it still is."""


class Difference(Struct):
    """All of it; names in order."""

    services: list[Versions] = field(default_factory=list)
    """Those that are new, gone, or have other versions or another number of instances."""
    new_nodes: list[str] = field(default_factory=list)
    gone_nodes: list[str] = field(default_factory=list)
    out: list[Downtime] = field(default_factory=list)
    """The longest first."""


def compare(
    changes: Iterable[Change],
    not_passing: Iterable[Change],
    *,
    since_utc: float,
    until_utc: float,
    sight: ResultFilter,
) -> Generator[None, None, Difference]:
    """Compare two times, as far as `sight` goes.

    Args:
        changes: All between them, the first one first.
        not_passing: The last change of each check that is not passing now.
        since_utc: The earlier one.
        until_utc: The later one.
        sight: What may be told of.
    """
    found, tallies = Difference(), dict[tuple[str, str], tuple[str, str]]()
    outages = _Outages(since_utc, until_utc)
    for one in changes:
        yield
        if one.what is ChangeKind.TALLY:
            key = one.node, one.service
            then, _ = tallies.get(key, (one.old, ""))
            tallies[key] = then, one.new
        elif one.check_id and sight.change(one):
            outages.take(one)
    for one in not_passing:
        yield
        if one.at_utc < since_utc and sight.change(one):
            outages.take_old(one)
    for (node, service), (then, now) in sorted(tallies.items()):
        yield
        if then == now:
            continue
        if service:
            if sight.service(service):
                found.services.append(Versions(service, versions_in(then), versions_in(now)))
        elif sight.node(node):
            (found.gone_nodes if then else found.new_nodes).append(node)
    found.out = yield from outages.find()
    return found


class _Outages:
    """Adds up how long each check was critical. Maintenance is no outage."""

    def __init__(self, since_utc: float, until_utc: float) -> None:
        self._since_utc, self._until_utc = since_utc, until_utc
        self._out_s: dict[tuple[str, str, str, str], float] = {}
        """By node, service, its id, and check."""
        self._open: dict[tuple[str, str, str, str], float] = {}
        """Since when those are critical that are."""

    def take(self, one: Change) -> None:
        """Take in the next change of a check."""
        if is_maintenance(one.check_id):
            return
        key = one.node, one.service, one.service_id, one.check_id
        is_first = key not in self._out_s
        out_s = one.out_s
        if key in self._open:
            out_s += one.first_utc - self._open.pop(key)
        elif is_first and one.old == HealthStatus.CRITICAL:
            out_s += one.first_utc - self._since_utc
        if one.new == HealthStatus.CRITICAL and one.is_news:
            self._open[key] = one.at_utc
        if out_s or not is_first or key in self._open:
            self._out_s[key] = self._out_s.get(key, 0.0) + out_s

    def take_old(self, one: Change) -> None:
        """Take in one that has been critical all the time."""
        if one.new == HealthStatus.CRITICAL and not is_maintenance(one.check_id):
            key = one.node, one.service, one.service_id, one.check_id
            self._out_s[key], self._open[key] = 0.0, self._since_utc

    def find(self) -> Generator[None, None, list[Downtime]]:
        """By service, and by node for what concerns all of one."""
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
            one = found.setdefault((name, not service), Downtime(name, not service))
            one.out_s = max(one.out_s, out_s)
            one.instances += 1
            one.is_out = one.is_out or instance in still
        return sorted(found.values(), key=lambda one: (-one.out_s, one.name))
