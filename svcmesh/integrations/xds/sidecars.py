"""The inputs of a sidecar's Envoy configuration. No I/O.

A sidecar accepts mTLS connections for its service from the callers that intentions allow, and
forwards the service's own connections from local ports to its upstreams. `clusters.py`,
`listeners.py` and `tls.py` build the xDS resources. Endpoints are served as for any other xDS
client (`endpoints.py`), under names such as `db.connect`.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec import Struct

from dnsserver.wire.addresses import normalize_address
from svcmesh.catalog.records import MeshServiceRecord
from svcmesh.integrations.xds.encoding import Json
from svcmesh.integrations.xds.proxy_settings import OF_PROXY, OF_UPSTREAM, parse_settings
from svcmesh.mesh.records import CertificateAuthority
from svcmesh.services.definitions.proxy import (
    PREPARED_QUERY,
    SERVICE,
    ExposedPath,
    ProxyDefinition,
    UpstreamDefinition,
    decode_proxy,
)

APP: Final = "app"
"""The name of the cluster for the local service."""
HTTP2_PROTOCOLS: Final = ("http2", "grpc")
HTTP_PROTOCOLS: Final = ("http", *HTTP2_PROTOCOLS)
ANY_ADDRESS: Final = "0.0.0.0"  # noqa: S104 -- as Consul's sidecars
LOOPBACK: Final = "127.0.0.1"

Resources = Mapping[str, Mapping[str, bytes]]
"""Encoded xDS resources by type URL and name."""


class Upstream(Struct, frozen=True):
    service: str
    datacenter: str | None
    """None for a prepared query, whose instances can be in any datacenter."""
    endpoints_name: str
    cluster: str
    """Differs from `endpoints_name` if an earlier upstream has the same destination."""
    host: str
    port: int
    protocol: str
    config: Json


class Sidecar(Struct, frozen=True):
    """Everything that a sidecar's configuration depends on, except certificates and intentions."""

    record: MeshServiceRecord
    authority: CertificateAuthority
    datacenter: str
    protocols: Mapping[str, str]
    """The protocol of each service in `names`, according to the configuration entries."""
    defaults: Mapping[str, Any]
    """`Config` of `proxy-defaults`."""
    queries: Mapping[str, str]
    """The service of each prepared query among the upstreams. Empty if there is no such query."""
    token: str = ""
    """The token with which Envoy reports connections to the agent."""
    address: str = ANY_ADDRESS
    """The IP address to listen on, unless `bind_address` overrides it."""

    @property
    def proxy(self) -> ProxyDefinition:
        """`Proxy` of the registration."""
        return decode_proxy(self.record.proxy)

    @property
    def config(self) -> Json:
        """The valid settings. The proxy's own take precedence over `defaults`."""
        return self._settings()[0]

    @property
    def bind_host(self) -> str:
        """The IP address of the listeners that other hosts connect to."""
        return bind_ip(self.config.get("bind_address", "")) or self.address

    @property
    def protocol(self) -> str:
        """The protocol of the local service."""
        return self._protocol(self.proxy.config, self.record.stands_for)

    @property
    def upstreams(self) -> list[Upstream]:
        """The usable upstreams. Of several with the same local address, the last one is used."""
        found, uses = [], Counter[str]()
        for (host, port), definition in self._by_local_address().items():
            name = definition.destination_name
            is_query = definition.destination_type == PREPARED_QUERY
            service = self.queries[name] if is_query else name
            if not service:
                continue
            datacenter = definition.datacenter
            labels = (name, "query") if is_query else (name, "connect", datacenter)
            endpoints = ".".join(filter(None, labels))
            uses[endpoints] += 1
            found.append(
                Upstream(
                    service,
                    None if is_query else datacenter or self.datacenter,
                    endpoints,
                    endpoints if uses[endpoints] == 1 else f"{endpoints}~{uses[endpoints]}",
                    host,
                    port,
                    self._protocol(definition.config, service),
                    parse_settings(definition.config, OF_UPSTREAM)[0],
                )
            )
        return found

    @property
    def ignored_settings(self) -> list[str]:
        """Descriptions of the parts of the registration that are ignored."""
        found = [f"Config.{name}" for name in self._settings()[1]]
        if (address := self.config.get("bind_address")) and bind_ip(address) is None:
            found.append("Config.bind_address (expected an IP address)")
        used = self._by_local_address()
        for one in self.proxy.upstreams:
            found += self._ignored_in_upstream(one, used)
        return found + (["Expose.Checks"] if self.proxy.expose.checks else [])

    def _ignored_in_upstream(
        self, definition: UpstreamDefinition, used: Mapping[tuple[str, int], UpstreamDefinition]
    ) -> Iterator[str]:
        upstream = f"the upstream {definition.destination_name}"
        for name in parse_settings(definition.config, OF_UPSTREAM)[1]:
            yield f"Config.{name} of {upstream}"
        if (address := _local_address(definition)) is None:
            yield f"{upstream}, because its LocalBindAddress is not an IP address"
        elif used[address] is not definition:
            yield f"{upstream}, because a later upstream has the same local address and port"
        if definition.destination_type == PREPARED_QUERY:
            if not self.queries[definition.destination_name]:
                yield f"{upstream}, as there is no such prepared query"
            if definition.datacenter:
                yield f"Datacenter of {upstream}, a prepared query"

    def _settings(self) -> tuple[Json, list[str]]:
        return parse_settings({**self.defaults, **self.proxy.config}, OF_PROXY)

    def _by_local_address(self) -> dict[tuple[str, int], UpstreamDefinition]:
        given = self.proxy.upstreams
        return {address: one for one in given if (address := _local_address(one))}

    def _protocol(self, config: Json, service: str) -> str:
        return str(config.get("protocol") or self.protocols[service]).lower()


def bind_ip(address: str) -> str | None:
    """Return `address` in a form that Envoy can bind, or None unless it is an IP or localhost."""
    return LOOPBACK if address.lower() == "localhost" else normalize_address(address)


def exposed_cluster(path: ExposedPath) -> str:
    """Return the name of the cluster for an entry of `Expose.Paths`."""
    suffix = "-http2" if path.protocol in HTTP2_PROTOCOLS else ""
    return f"exposed-{path.local_path_port}{suffix}"


def names(record: MeshServiceRecord) -> list[str]:
    """Return the sidecar's own service and the services that it calls."""
    return [record.stands_for, *_destinations(record, SERVICE)]


def query_names(record: MeshServiceRecord) -> list[str]:
    """Return the prepared queries among the sidecar's upstreams."""
    return _destinations(record, PREPARED_QUERY)


def _destinations(record: MeshServiceRecord, kind: str) -> list[str]:
    found = decode_proxy(record.proxy).upstreams
    return [one.destination_name for one in found if one.destination_type == kind]


def _local_address(upstream: UpstreamDefinition) -> tuple[str, int] | None:
    host = bind_ip(upstream.local_bind_address or LOOPBACK)
    return None if host is None else (host, upstream.local_bind_port)
