"""Detects instances that advertise a different port than the one that their checks test.

A separate port for health checks is common, so an instance is reported only if it also deviates
from the other instances of its service. The catalog has no check definitions, so the tested port
is read from the output of TCP, HTTP and gRPC checks.
"""

import re
from collections import Counter
from collections.abc import Collection, Generator, Iterable, Iterator
from typing import Final, NamedTuple

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.view.rows import ServiceRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.diagnostics.detectors.services import CAUSES_MAX
from svcmesh.diagnostics.problems import Cause, Problem, ProblemSource, Subject

STEP: Final = 200
"""Number of services or instances to scan before yielding to the event loop."""
_TARGET: Final = re.compile(
    r"(?:TCP connect |gRPC check |HTTP \w+ (?P<scheme>https?)://)"
    r"(?:[^\s/@]*@)?(?:\[[^\]]*\]|[^\s/:?]*)(?::(?P<port>\d{1,5}))?"
)
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}


class PortMismatch(NamedTuple):
    """An instance, and the port that is checked instead of the one that it advertises."""

    row: ServiceRow
    checked_port: int


def find_port_mismatches(view: CatalogView) -> Generator[None, None, list[PortMismatch]]:
    """Find the instances that probably advertise the wrong port, judging by their checks.

    This scans the whole catalog, in time slices (`lib/loop/time_slicing.py`).
    """
    found: list[PortMismatch] = []
    for name in dict.fromkeys(map(str.lower, view.service_tags())):
        yield  # One service can have thousands of instances.
        rows = view.service_rows(name)
        if len(rows) > 1 and len({row.record.port for row in rows}) > 1:
            found += yield from _mismatches(list(rows))
    return found


def _mismatches(rows: Collection[ServiceRow]) -> Generator[None, None, list[PortMismatch]]:
    advertised = Counter(row.record.port for row in rows)
    separate: list[PortMismatch] = []
    for number, row in enumerate(rows):
        if number % STEP == 0:
            yield
        ports = list(_checked_ports(row))
        if row.record.port and ports and row.record.port not in ports:
            separate.append(PortMismatch(row, ports[0]))
    # The ports that are checked on the instances that agree on their advertised port.
    usual = {port for row, port in separate if advertised[row.record.port] > 1}
    # With two dynamic ports per instance, one's check port can be another's service port by chance.
    usual.update(advertised - Counter(row.record.port for row, _ in separate))
    alone = (one for one in separate if advertised[one.row.record.port] == 1)
    return [one for one in alone if one.checked_port in usual]


def _checked_ports(row: ServiceRow) -> Iterator[int]:
    for check in row.checks:
        target = _TARGET.match(check.record.output)
        if target and (port := target["port"] or _DEFAULT_PORTS.get(target["scheme"])):
            yield int(port)


def port_problems(
    mismatches: Iterable[PortMismatch], result_filter: ResultFilter
) -> Iterator[Problem]:
    """Yield a warning for each service with a port mismatch that the caller can read."""
    by_service: dict[str, list[Cause]] = {}
    is_visible = result_filter.instances
    for row, checked_port in mismatches:
        if row.is_shown and (is_visible is None or is_visible(row)):
            record = row.record
            text = f"{record.id} advertises port {record.port}, but is checked on {checked_port}"
            cause = Cause(text, row.node.name, record.name, record.id)
            by_service.setdefault(record.name, []).append(cause)
    for name, causes in by_service.items():
        yield ProblemSource(Subject.SERVICE, name).warning(
            "advertises a port that is not checked and that no other instance uses",
            "Clients connect to the advertised port. Verify it in the service's registration.",
            causes=tuple(causes[:CAUSES_MAX]),
            more_causes=len(causes[CAUSES_MAX:]),
            is_predicate=True,
        )
