"""Finds the hosts and external records that use much of a limit of `catalog/admission.py`."""

from collections import Counter
from collections.abc import Generator, Iterable, Mapping
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.admission import HOST, Limits
from svcmesh.catalog.catalog import Catalog
from svcmesh.catalog.records import Body, CheckRecord, QueryRecord, RoutingRecord, ServiceRecord
from svcmesh.catalog.replica.bodies import encode_body
from svcmesh.catalog.replica.entries import Usage

BYTES_SHARE: Final = 1 / 4
RECORDS_SHARE: Final = 3 / 4
"""Usage is high from these fractions of a limit."""

RESCAN_CHANGE: Final = 0.1
RESCAN_S: Final = 300.0
"""The records are read again after their size has changed by this fraction, or after this time."""

STEP: Final = 200
"""Number of nodes or records to scan before yielding to the event loop."""


class Consumer(NamedTuple):
    """A service with its checks, or another group of records."""

    description: str = ""
    """Describes records that belong to no service."""
    service: str = ""
    node: str = ""
    """The external node that has more than half of the usage, if it has records of this group."""


class HighUsage(Struct, frozen=True):
    """The usage of a host, or of all external records if `host` is empty."""

    host: str
    used: Usage
    limits: Limits
    is_by_size: bool
    """Whether the size is the concern, rather than the number of records."""
    largest: Consumer


class CapacityMonitor:
    """Compares the catalog's counters with the limits, and reads records only if usage is high."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._scans: dict[str, tuple[float, HighUsage]] = {}
        """When each host's records were last read, and the result."""

    @property
    def budget_tag(self) -> str:
        """This host's budget in bytes, for the other agents, or "" if it is the default."""
        budget = self._catalog.admission.host.limits.bytes_max
        return "" if budget == HOST.bytes_max else str(budget)

    def find(
        self, budgets: Mapping[str, int], *, now: float
    ) -> Generator[None, None, list[HighUsage]]:
        """Return each high usage. `budgets` has the hosts whose budget is not the default."""
        catalog = self._catalog
        quotas = [("", catalog.replica.external.usage(), catalog.admission.external.limits)]
        for number, node in enumerate([*catalog.view.nodes()], 1):
            if node.node_id is not None:
                budget = budgets.get(node.name)
                limits = HOST if budget is None else replace(HOST, bytes_max=budget)
                quotas.append((node.name, catalog.replica.usage(node.node_id), limits))
            if number % STEP == 0:
                yield
        found, earlier, self._scans = [], self._scans, {}
        for host, used, limits in quotas:
            size, count = used.size_bytes / limits.bytes_max, used.records / limits.records_max
            if size < BYTES_SHARE and count < RECORDS_SHARE:
                continue
            is_by_size = count < RECORDS_SHARE or size > count
            at, scan = earlier.get(host, (now, None))
            if scan is None or now - at >= RESCAN_S or _has_changed(scan.used, used):
                largest = yield from _largest(self._records(host), is_by_size=is_by_size)
                at, scan = now, HighUsage(host, used, limits, is_by_size, largest)
            self._scans[host] = at, scan
            found.append(HighUsage(host, used, limits, is_by_size, scan.largest))
        return found

    def _records(self, host: str) -> Iterable[tuple[str, Body]]:
        """Return the records of a host or the external ones, each with its external node."""
        if not host:
            return ((key.node, body) for key, body in self._catalog.external_records())
        if (node := self._catalog.view.node(host)) is None:
            return ()
        bodies: list[Body] = [row.record for row in node.services.values()]
        bodies += [row.record for row in node.checks.values()]
        return (("", body) for body in bodies)


def _has_changed(before: Usage, after: Usage) -> bool:
    return abs(after.size_bytes - before.size_bytes) > RESCAN_CHANGE * before.size_bytes


def _largest(
    records: Iterable[tuple[str, Body]], *, is_by_size: bool
) -> Generator[None, None, Consumer]:
    groups, nodes = Counter[Consumer](), Counter[str]()
    last_node: dict[Consumer, str] = {}
    for number, (node, body) in enumerate(records, 1):
        group, weight = _group(body), len(encode_body(body)) if is_by_size else 1
        groups[group] += weight
        nodes[node] += weight
        last_node[group] = node
        if number % STEP == 0:
            yield
    group = max(groups, key=groups.__getitem__, default=Consumer("unknown"))
    node = last_node.get(group, "")
    return group._replace(node=node) if 2 * nodes[node] > nodes.total() else group


def _group(body: Body) -> Consumer:
    match body:
        case ServiceRecord(name=name) | CheckRecord(service_name=name) if name:
            return Consumer(service=name)
        case QueryRecord():
            return Consumer("prepared queries")
        case RoutingRecord():
            return Consumer("routing policies")
        case _:
            return Consumer("nodes and node checks")
