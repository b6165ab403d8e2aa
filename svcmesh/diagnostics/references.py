"""Finds the services that a check's output mentions by name, DNS name, or address and port."""

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Final

from msgspec import Struct

from svcmesh.catalog.view.rows import NodeRow
from svcmesh.catalog.view.view import CatalogView

_WORD: Final = re.compile(r"\w[\w.-]*")
_HOST: Final = re.compile(r"\b\d{1,3}(?:\.\d{1,3}){3}\b|[0-9a-f]*:[0-9a-f]*:[0-9a-f:]+", re.I)
_PORT: Final = re.compile(r"(?::|\bport[ =:]+)(\d{1,5})\b", re.I)
"""Matches the port in `10.0.0.5:5432` and in `at "10.0.0.5", port 5432`."""
_LOOPBACK: Final = frozenset({"127.0.0.1", "::1", "localhost"})
_SERVICE_LABEL: Final = "service"
"""The label after the service name in `web.service.consul` or `v1.web.service.dc2.consul`."""


class _Mentions(Struct, frozen=True):
    words: tuple[str, ...]
    hosts: tuple[str, ...]
    ports: frozenset[int]


def services_named(text: str, view: CatalogView, node: NodeRow) -> list[str]:
    """Return the catalog names of the services that `text` mentions.

    Matches by name come first, in text order, then matches by address. Loopback addresses refer to
    `node`, where the check ran.
    """
    mentions = _parse(text)
    found = dict[str, None]()
    for word in mentions.words:
        for row in view.service_rows(word):
            found[row.record.name] = None
            break
    for host in mentions.hosts if mentions.ports else ():
        for name in _services_at(host, mentions.ports, view, node):
            found[name] = None
    return list(found)


@lru_cache(1024)
def _parse(text: str) -> _Mentions:
    words = _WORD.findall(text)
    hosts = [*_HOST.findall(text), *(word for word in words if word in _LOOPBACK)]
    return _Mentions(
        tuple(dict.fromkeys(filter(None, map(_service_of, words)))),
        tuple(dict.fromkeys(hosts)),
        frozenset(map(int, _PORT.findall(text))),
    )


def _service_of(word: str) -> str:
    """Return the service name that a bare word or DNS name could refer to, or an empty string."""
    labels = word.rstrip(".-").split(".")
    if len(labels) == 1:
        return labels[0]
    return labels[labels.index(_SERVICE_LABEL) - 1] if _SERVICE_LABEL in labels[1:] else ""


def _services_at(
    host: str, ports: frozenset[int], view: CatalogView, node: NodeRow
) -> Iterator[str]:
    for row in view.services_by_address(host):
        if row.record.port in ports:
            yield row.record.name
    nodes = view.nodes_by_address(host)
    for candidate in (*nodes, node) if host in _LOOPBACK and node not in nodes else nodes:
        for row in candidate.services.values():
            if row.record.port in ports and row.record.address in ("", host):
                yield row.record.name
