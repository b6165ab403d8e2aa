"""Checks what sidecar proxies need when their host is migrated. No I/O."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from svcmesh.catalog.records import PROXY_KIND
from svcmesh.config import AgentConfig
from svcmesh.migration.host.consul_dir import JsonObject

QUERY: Final = "prepared_query"


def restart_advice(services: Iterable[JsonObject]) -> Iterator[str]:
    """Yield, for each sidecar, instructions for restarting Envoy after the migration."""
    for service in services:
        if service.get("Kind") == PROXY_KIND:
            proxy = service.get("Proxy") or {}
            parent_id = proxy.get("DestinationServiceID")
            flag = f"-sidecar-for={parent_id}" if parent_id else f"-proxy-id={service['ID']}"
            yield (
                f"{service['ID']}: an Envoy before release 1.36 has to be replaced within 7 hours, "
                f"by `svcmesh connect envoy {flag}`"
            )


def upstream_services(services: Iterable[JsonObject]) -> list[str]:
    """Return the names of the sidecars' upstream services, excluding prepared queries."""
    proxies = [
        service.get("Proxy") or {} for service in services if service.get("Kind") == PROXY_KIND
    ]
    upstreams = [upstream for proxy in proxies for upstream in proxy.get("Upstreams") or ()]
    named = (
        upstream["DestinationName"]
        for upstream in upstreams
        if upstream.get("DestinationType") != QUERY
    )
    return [*dict.fromkeys(named)]


def sidecar_losses(
    config: AgentConfig,
    services: Mapping[str, JsonObject],
    debug: JsonObject,
    chains: Mapping[str, JsonObject],
) -> Iterator[str]:
    """Yield a message for each reason why sidecars would lose their configuration.

    Args:
        config: The svcmesh agent's configuration.
        services: The Consul agent's services.
        debug: The Consul agent's `DebugConfig`.
        chains: The discovery chain of each upstream service.
    """
    proxies = [name for name, service in services.items() if service.get("Kind") == PROXY_KIND]
    if not proxies:
        return
    ports = {"grpc": config.ports.grpc, "grpc_tls": config.ports.grpc_tls}
    if max(ports.values()) <= 0:
        yield (
            f'service "{proxies[0]}": sidecars need ports.grpc or ports.grpc_tls for xDS, but '
            "neither is set"
        )
    else:
        for name, key in (("grpc", "GRPCPort"), ("grpc_tls", "GRPCTLSPort")):
            if (consul_port := debug.get(key) or 0) > 0 and ports[name] != consul_port:
                yield f'ports.{name} is "{ports[name]}": the Consul agent has "{consul_port}"'
    for name in upstream_services(services.values()):
        if name in chains and not _is_plain(chains[name]):
            yield (
                f'upstream "{name}": has a service-router, service-splitter or service-resolver, '
                "which svcmesh does not support"
            )


def unchecked_upstreams(
    services: Iterable[JsonObject], chains: Mapping[str, JsonObject]
) -> Iterator[str]:
    """Yield a warning for each upstream service whose discovery chain is missing from `chains`."""
    for name in upstream_services(services):
        if name not in chains:
            yield (
                f'upstream "{name}": cannot read its discovery chain from Consul. Make sure that '
                "it has no service-router, service-splitter or service-resolver, which svcmesh "
                "does not support"
            )


def _is_plain(chain: JsonObject) -> bool:
    """Return whether a discovery chain consists of only the default resolver."""
    nodes = [*(chain.get("Nodes") or {}).values()]
    return len(nodes) == 1 and bool((nodes[0].get("Resolver") or {}).get("Default"))
