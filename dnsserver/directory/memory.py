"""A directory of nodes and service instances that the application keeps up to date."""

import re
from collections.abc import Iterable
from random import Random
from typing import Final

from dnsserver.directory.directory import NoRemoteDirectory, ServerAnswer
from dnsserver.directory.features import DirectoryFeatures
from dnsserver.directory.instances import CacheValidity, NodeAnswer, ServiceAnswer
from dnsserver.directory.pool import ServicePool
from dnsserver.errors import DnsConfigError
from dnsserver.wire.addresses import pack_address

_LABEL: Final = re.compile(r"[A-Za-z0-9_-]{1,63}")


class MemoryDirectory(DirectoryFeatures):
    """Holds the nodes and services of one datacenter in memory, for a `DnsServer`.

    Names and tags are single DNS labels, and case-insensitive. A change applies to the next query,
    and discards all cached responses. Call the methods from the server's event loop. An invalid
    argument raises `DnsConfigError`, and changes nothing.
    """

    expires_stamps = True

    def __init__(self, datacenter: str = "dc1") -> None:
        self.datacenter = _label("datacenter", datacenter)
        self.is_ready = True
        """Set it to False while loading, so that unknown names get SERVFAIL and not NXDOMAIN."""
        self.others = NoRemoteDirectory()
        self._nodes: dict[str, NodeAnswer] = {}
        self._services: dict[str, dict[tuple[str, int], tuple[str, ...]]] = {}
        """The tags of each instance, by service and then by node and port."""
        self._stamp = CacheValidity()
        self._rng = Random()

    def add_node(self, name: str, address: str) -> None:
        """Add a node with an IPv4 or IPv6 address, or change the address of an existing one."""
        name = _label("name", name)
        if not isinstance(address, str) or pack_address(address) is None:
            raise DnsConfigError(f"address: expected an IP address, got {address!r}")
        self._nodes[name] = NodeAnswer(name, address)
        self._invalidate()

    def remove_node(self, name: str) -> None:
        """Remove a node and its service instances. An unknown node is ignored."""
        for service in list(self._services):
            self.remove_service(service, node=name)
        self._nodes.pop(name.lower(), None)
        self._invalidate()

    def add_service(self, name: str, *, node: str, port: int, tags: Iterable[str] = ()) -> None:
        """Add an instance of a service, or replace the tags of the one with this node and port."""
        name, node = _label("name", name), _label("node", node)
        if node not in self._nodes:
            raise DnsConfigError(f"node: {node!r} is unknown; call add_node first")
        if not isinstance(port, int) or not 0 <= port <= 65535:
            raise DnsConfigError(f"port: expected an integer from 0 to 65535, got {port!r}")
        if isinstance(tags, str | dict):
            raise DnsConfigError(f"tags: expected a list of strings, got {tags!r}")
        labels = tuple(_label("tags", tag) for tag in tags)
        self._services.setdefault(name, {})[node, port] = labels
        self._invalidate()

    def remove_service(self, name: str, *, node: str, port: int | None = None) -> None:
        """Remove a service's instance on a node, or all its instances there if `port` is None."""
        name, node = name.lower(), node.lower()
        instances = self._services.get(name, {})
        for its_node, its_port in list(instances):
            if its_node == node and port in (None, its_port):
                del instances[its_node, its_port]
        if not instances:
            self._services.pop(name, None)
        self._invalidate()

    def _invalidate(self) -> None:
        self._stamp.is_current = False
        self._stamp = CacheValidity()

    # The `Directory` protocol, which the server calls.

    def node(self, name: str) -> NodeAnswer | None:
        return self._nodes.get(name.lower())

    def node_stamp(self, name: str) -> CacheValidity:
        return self._stamp

    def node_by_address(self, address: str) -> NodeAnswer | None:
        packed = pack_address(address)
        return next((n for n in self._nodes.values() if pack_address(n.address) == packed), None)

    def service(self, name: str, tag: str | None) -> ServicePool:
        instances = [
            ServiceAnswer(self._nodes[node], name, address="", port=port, weight=1, tags=tags)
            for (node, port), tags in self._services.get(name.lower(), {}).items()
            if tag is None or tag.lower() in tags
        ]
        pool = ServicePool.of(instances, self._rng)
        # Unknown names are not cached, because their number is unbounded.
        pool.stamp, pool.is_cacheable = self._stamp, bool(instances)
        return pool

    def prepared_query(self, name: str, datacenter: str | None, client: str) -> None:
        return None

    def services_by_address(self, address: str) -> tuple[ServiceAnswer, ...]:
        return ()

    def servers(self) -> tuple[ServerAnswer, ...]:
        return ()


def _label(argument: str, value: object) -> str:
    if not isinstance(value, str) or not _LABEL.fullmatch(value):
        raise DnsConfigError(
            f"{argument}: expected 1 to 63 letters, digits, hyphens or underscores, got {value!r}"
        )
    return value.lower()
