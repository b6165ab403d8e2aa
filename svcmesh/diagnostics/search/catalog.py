"""Searches this agent's catalog for nodes, services, instances and prepared queries. No I/O."""

from collections.abc import Callable, Generator
from functools import partial
from typing import Final

from msgspec import Struct, field

from svcmesh.acl.result_filter import ResultFilter
from svcmesh.catalog.records import HealthStatus
from svcmesh.catalog.view.health import instance_status
from svcmesh.catalog.view.queries import QueryRow
from svcmesh.catalog.view.rows import CheckRow, NodeRow, ServiceRow
from svcmesh.catalog.view.view import CatalogView
from svcmesh.lib.golang.formats import join_host_port
from svcmesh.lib.ranking import TopMatches
from svcmesh.lib.search_terms import (
    EXACT_MATCH,
    PREFIX_MATCH,
    SUBSTRING_MATCH,
    SearchQuery,
    SearchTerm,
    match_rank,
)

ADDRESS_PENALTY: Final = 3
TAG_PENALTY: Final = 6
CHECK_PENALTY: Final = 9
HOST_PENALTY: Final = 12
"""Rank penalties for a match in each field, relative to a match in the name."""

_SERVICE: Final = "service"
"""The match reason for an instance whose service name contains the search term."""

_ADDRESS: Final = "its address"

TEXT_CHARS_MAX: Final = 200
ID_CHARS_MIN: Final = 4
NAMES_PER_STEP: Final = 50


class Match(Struct, frozen=True, rename="pascal"):
    """A search result, in the API's JSON format."""

    kind: str
    name: str
    why: str = ""
    """Which fields matched; empty if the name matched."""
    id: str = field(default="", name="ID")
    """The ID to look the result up by, if its name is not enough."""
    node: str = ""
    service: str = ""
    address: str = ""
    status: str = ""
    output: str = ""
    """The output of a failing check."""


Hit = tuple[int, str]
"""A match's rank (lower is better) and the reason that it matched."""


Found = Callable[[], Match | None]
"""Builds a result lazily, only if it is shown. Returns None if the object has been removed."""


class CatalogSearch:
    """One catalog search, limited to what the caller's token is allowed to read."""

    def __init__(self, view: CatalogView, query: SearchQuery, result_filter: ResultFilter) -> None:
        self._view, self._result_filter = view, result_filter
        self._words = query.words
        self._plain = tuple(map(SearchTerm, query.texts))
        """The terms exactly as typed, because a name can look like an address or port."""

    def find(self, best: TopMatches[Found]) -> Generator[None]:
        """Add every match in the catalog to `best`, yielding to the event loop regularly."""
        view = self._view
        for count, name in enumerate(tuple(view.service_tags())):
            hit = self._rank(partial(_in_name, name))
            if hit is not None and self._result_filter.service(name):
                best.add(
                    "service", hit[0], name, partial(_service, view, name, self._result_filter)
                )
            if count % NAMES_PER_STEP == 0:
                yield
        for node in view.nodes():
            if node.is_shown:
                yield from self._search_node(node, best)
            yield
        is_visible = self._result_filter.queries
        for count, row in enumerate(tuple(view.queries)):
            hit = self._rank(partial(_in_query, row))
            if hit is not None and (is_visible is None or is_visible(row)):
                name = row.record.name or row.record.id
                best.add("query", hit[0], name, partial(_query, row, hit[1]))
            if count % NAMES_PER_STEP == 0:
                yield

    def _search_node(self, node: NodeRow, best: TopMatches[Found]) -> Generator[None]:
        hit = self._rank(partial(_in_node, node))
        if hit is not None and self._result_filter.node(node.name):
            best.add("node", hit[0], node.name, partial(_node, node, hit[1]))
        is_visible = self._result_filter.instances
        # An external node can have thousands of services.
        for count, row in enumerate(tuple(node.services.values()), start=1):
            if count % NAMES_PER_STEP == 0:
                yield
            if not row.is_shown:
                continue
            hit = self._rank(partial(_in_instance, row))
            # If only the service name matches, the service is listed instead of its instances.
            if hit is not None and hit[1] != _SERVICE and (is_visible is None or is_visible(row)):
                best.add("instance", hit[0], row.record.id, partial(_instance, row, hit[1]))

    def _rank(self, match_term: Callable[[SearchTerm], Hit | None]) -> Hit | None:
        """Return the rank and reason if `match_term` matches every search term, otherwise None."""
        found = _match_all(self._words, match_term)
        if found is None and self._plain != self._words:
            return _match_all(self._plain, match_term)
        return found


def _match_all(
    words: tuple[SearchTerm, ...], match_term: Callable[[SearchTerm], Hit | None]
) -> Hit | None:
    worst, reasons = 0, dict[str, None]()
    for term in words:
        hit = match_term(term)
        if hit is None:
            return None
        worst = max(worst, hit[0])
        if hit[1]:
            reasons[hit[1]] = None
    if len(reasons) > 1:
        reasons.pop(_SERVICE, None)
    return worst, ", ".join(reasons)


def _in_name(name: str, term: SearchTerm) -> Hit | None:
    place = match_rank(name, term.text)
    return None if place is None else (place, "")


def _in_node(node: NodeRow, term: SearchTerm) -> Hit | None:
    body = node.body
    place = match_rank(node.name, term.text)
    if place is not None:
        return place, ""
    if term.address:
        if (hit := _in_address(body.address, term, _ADDRESS)) is not None:
            return hit
        for name, address in body.tagged_addresses.items():
            if (hit := _in_address(address, term, f"{name} address {address}")) is not None:
                return hit
    return _in_id(node.id, term) or _in_meta(body.meta, term) or _in_checks(node.node_checks, term)


def _in_instance(row: ServiceRow, term: SearchTerm) -> Hit | None:
    record = row.record
    place = match_rank(record.id, term.text)
    if place is not None:
        return place, ""
    if term.port and record.port == int(term.port):
        return ADDRESS_PENALTY, "its port"
    for port in record.ports if term.port else ():
        if port.port == int(term.port):
            return ADDRESS_PENALTY, f"its port {port.name}"
    if term.address:
        if (
            hit := _in_address(record.address or row.node.body.address, term, _ADDRESS)
        ) is not None:
            return hit
        for name, tagged in record.tagged_addresses.items():
            if (
                hit := _in_address(tagged.address, term, f"{name} address {tagged.address}")
            ) is not None:
                return hit
    place = match_rank(record.name, term.text)
    if place is not None:
        return place, _SERVICE
    for tag in record.tags:
        if (place := match_rank(tag, term.text)) is not None:
            return TAG_PENALTY + place, f"tag {tag}"
    for port in record.ports:
        if (place := match_rank(port.name, term.text)) is not None:
            return TAG_PENALTY + place, f"port {port.name} = {port.port}"
    hit = _in_meta(record.meta, term) or _in_checks(row.checks, term)
    if hit is None and (place := match_rank(row.node.name, term.text)) is not None:
        return HOST_PENALTY + place, f"on {row.node.name}"
    return hit


def _in_query(row: QueryRow, term: SearchTerm) -> Hit | None:
    record = row.record
    place = match_rank(record.name, term.text)
    if place is not None:
        return place, ""
    if (hit := _in_id(record.id, term)) is not None:
        return hit
    place = match_rank(record.service, term.text)
    return None if place is None else (TAG_PENALTY + place, f"for service {record.service}")


def _in_id(id_: str, term: SearchTerm) -> Hit | None:
    if len(term.text) < ID_CHARS_MIN or not id_.startswith(term.text):
        return None
    return ADDRESS_PENALTY + PREFIX_MATCH, f"id {id_}"


def _in_address(address: str, term: SearchTerm, reason: str) -> Hit | None:
    if not address.startswith(term.address):
        return None
    is_complete = len(address) == len(term.address)
    return ADDRESS_PENALTY + (EXACT_MATCH if is_complete else PREFIX_MATCH), reason


def _in_meta(meta: dict[str, str], term: SearchTerm) -> Hit | None:
    has_sign = "=" in term.text
    for key, value in meta.items():
        # Also match `team=shop`, but only if needed: it is rare and the most expensive test.
        place = match_rank(value, term.text)
        if place is None and (has_sign or term.text in key.lower()):
            place = match_rank(f"{key}={value}", term.text)
        if place is not None:
            return TAG_PENALTY + place, f"{key} = {value}"[:TEXT_CHARS_MAX]
    return None


def _in_checks(checks: tuple[CheckRow, ...], term: SearchTerm) -> Hit | None:
    for check in checks:
        record = check.record
        place = match_rank(record.name, term.text)
        if place is None:
            place = match_rank(record.id, term.text)
        if place is not None:
            return CHECK_PENALTY + place, f"check {record.name or record.id}"
        # Search a check's output and notes only while it is failing.
        if record.status != HealthStatus.PASSING:
            for text in (record.output, record.notes):
                if match_rank(text, term.text) is not None:
                    return CHECK_PENALTY + SUBSTRING_MATCH, _line_with(text, term.text)
    return None


def _line_with(text: str, word: str) -> str:
    lines = (line for line in text.splitlines() if word in line.lower())
    return next(lines, text).strip()[:TEXT_CHARS_MAX]


# -- results --------------------------------------------------------------------------------------


def _service(view: CatalogView, name: str, result_filter: ResultFilter) -> Match | None:
    count = sum(1 for _ in filter(result_filter.instances, view.service_rows(name)))
    description = f"{count} instance{'' if count == 1 else 's'}"
    return Match("service", name, service=name, address=description)


def _query(row: QueryRow, reason: str) -> Match | None:
    record = row.record
    return Match("query", record.name or record.id, reason, record.id, service=record.service)


def _node(node: NodeRow, reason: str) -> Match | None:
    if not node.is_shown:
        return None
    statuses = {check.record.status for check in node.node_checks}
    order = (HealthStatus.CRITICAL, HealthStatus.WARNING)
    status = next((candidate for candidate in order if candidate in statuses), HealthStatus.PASSING)
    return Match(
        "node",
        node.name,
        reason,
        node=node.name,
        address=node.body.address,
        status=status,
        output=_output(node.node_checks, status),
    )


def _instance(row: ServiceRow, reason: str) -> Match | None:
    if not row.is_shown:
        return None
    record, node, status = row.record, row.node, instance_status(row) or ""
    host = record.address or node.body.address
    return Match(
        "instance",
        record.id,
        reason,
        record.id,
        node=node.name,
        service=record.name,
        address=join_host_port(host, record.port) if record.port else host,
        status=status,
        output=_output((*row.checks, *node.node_checks), status),
    )


def _output(checks: tuple[CheckRow, ...], status: str) -> str:
    """Return the first output line of the first check with this status; empty if it is passing."""
    if status == HealthStatus.PASSING:
        return ""
    found = (check.record for check in checks if check.record.status == status)
    texts = ((record.output or record.notes).strip() for record in found)
    return next((text.splitlines()[0][:TEXT_CHARS_MAX] for text in texts if text), "")
