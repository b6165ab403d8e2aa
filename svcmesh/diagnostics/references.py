"""Finds the addresses in a check's output, and the services that they belong to.

A service name counts only where it is used as a host. Names such as `api` or `gateway` also occur
as ordinary words and in URL paths, and blaming those services would mislead the operator.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from svcmesh.catalog.view.rows import NodeRow
from svcmesh.catalog.view.sidecars import upstreams_at
from svcmesh.catalog.view.view import CatalogView
from svcmesh.lib.loop.bounded_dict import bounded_cache

_NAME: Final = r"(?<![\w.-])(?P<host>\w[\w.-]*)"
_PORT: Final = r"(?P<port>\d{1,5})\b(?![:.]\d)"
_ADDRESSES: Final = tuple(
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        rf"{_NAME}:{_PORT}",
        rf"\[(?P<host>[0-9a-f:]+)\]:{_PORT}",
        rf"(?<![\w:])(?P<host>::1):{_PORT}",
        rf"://(?:[^\s/@]*@)?{_NAME}(?![\w.@:-])",
        # PostgreSQL: `at "db" (10.0.0.5), port 5432`. Python: `host='db', port=5432`.
        rf"""["'(](?P<host>[\w.:-]+)["')](?: \([\w.:]+\))?,? (?:port[ =])?{_PORT}""",
        rf"(?:\b(?:to|at|host) |host=){_NAME},? (?:on )?port[ =:]+{_PORT}",
        rf"(?<![\w.])(?P<host>\d+(?:\.\d+){{3}}),? (?:on )?port[ =:]+{_PORT}",
        # Resolver errors of Go, Node.js, Java, curl and PostgreSQL.
        rf"\blookup {_NAME}(?= on [\d\[]|: no such host)",
        rf'(?:ENOTFOUND |EAI_AGAIN |UnknownHostException: |resolve host: |host name "){_NAME}',
        r"(?<![\w.-])(?P<host>[\w.-]+\.service\.[\w.-]+)",
        # `db: connection refused`, where nothing but the name precedes the error.
        rf"(?:^|[;:] ){_NAME}: (?:connection (?:refused|reset|timed out)|refused)",
    )
)
_PATH: Final = re.compile(r"(://[^\s/?]*)[/?][^\s\"']*|(?<![\w/:])/(?![\d/\[])[^\s\"']*")
"""Matches a file path, or a URL with a path. Java prints addresses as `db/10.0.0.5:5432`."""
_NOT_A_HOST: Final = re.compile(r"[\d-]+|.*\d{4}-\d\d-\d\dt\d\d|.*\.(?:go|py|js|java|rb|rs|php)")
"""Matches what precedes the colon in a time or in a source location."""
_LOOPBACK: Final = re.compile(r"127\.[\d.]+|::1|localhost")
_SERVICE_LABEL: Final = "service"
"""The label after the service name in `web.service.consul` or `v1.web.service.dc2.consul`."""


class Address(NamedTuple):
    """A lowercase host name or IP address, and a port or 0."""

    host: str
    port: int


@bounded_cache(1024)
def addresses_in(text: str) -> tuple[Address, ...]:
    """Return the distinct network addresses in a check's output `text`, in order.

    Addresses with port 53 and the local end of a connection are omitted.
    """
    text = _PATH.sub(lambda path: f"{path[1] or ''} ", text)
    matches = [match for pattern in _ADDRESSES for match in pattern.finditer(text)]
    found = dict.fromkeys(
        Address(match["host"].rstrip(".-").lower(), int(match.groupdict().get("port", 0)))
        for match in sorted(matches, key=lambda match: match.start("host"))
        # Go prints `local->remote`, and names the resolver that it queried.
        if not text.startswith("->", match.end()) and match.groupdict().get("port") != "53"
    )
    with_port = {address.host for address in found if address.port}
    return tuple(
        address
        for address in found
        if (address.port or address.host not in with_port)
        and not _NOT_A_HOST.fullmatch(address.host)
    )


def services_named(text: str, view: CatalogView, node: NodeRow) -> list[str]:
    """Return the catalog names of the services that `text` refers to by address, in text order.

    Loopback addresses refer to `node`, where the check ran.
    """
    names = (name for address in addresses_in(text) for name in _services_at(address, view, node))
    return list(dict.fromkeys(names))


def _service_of(host: str) -> str:
    """Return the service that a host name could refer to, or an empty string."""
    labels = host.split(".")
    if len(labels) == 1:
        return host
    if _SERVICE_LABEL not in labels[1:]:
        return ""
    return labels[labels.index(_SERVICE_LABEL, 1) - 1]


def _services_at(address: Address, view: CatalogView, node: NodeRow) -> Iterator[str]:
    host, port = address
    for row in view.service_rows(_service_of(host)):
        yield row.record.name
        break
    if not port:
        return
    for row in view.services_by_address(host):
        if row.record.port == port:
            yield row.record.name
    nodes = view.nodes_by_address(host)
    if not nodes and _LOOPBACK.fullmatch(host):
        nodes = (node,)
    for candidate in nodes:
        for row in candidate.services.values():
            if row.record.port == port and row.record.address in ("", host):
                yield row.record.name
    if node in nodes:
        for name in upstreams_at(node, port):
            if view.service_rows(name):
                yield name
