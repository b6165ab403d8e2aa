"""Checks what sidecar proxies need when their host is migrated. No I/O."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from svcmesh.catalog.records import PROXY_KIND
from svcmesh.config import AgentConfig

JsonObject = dict[str, Any]

QUERY: Final = "prepared_query"


def to_start_anew(services: Iterable[JsonObject]) -> Iterator[str]:
    """Yield, for each sidecar, instructions for restarting Envoy after the migration."""
    for one in services:
        if one.get("Kind") == PROXY_KIND:
            proxy = one.get("Proxy") or {}
            beside = proxy.get("DestinationServiceID")
            which = f"-sidecar-for={beside}" if beside else f"-proxy-id={one['ID']}"
            yield (
                f"{one['ID']}: an Envoy before release 1.36 has to be replaced within 7 hours, by "
                f"`svcmesh connect envoy {which}`"
            )


def called_by_sidecars(services: Iterable[JsonObject]) -> list[str]:
    """Return the names of the sidecars' upstream services, excluding prepared queries."""
    proxies = [one.get("Proxy") or {} for one in services if one.get("Kind") == PROXY_KIND]
    upstreams = [one for proxy in proxies for one in proxy.get("Upstreams") or ()]
    named = (one["DestinationName"] for one in upstreams if one.get("DestinationType") != QUERY)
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
    proxies = [name for name, one in services.items() if one.get("Kind") == PROXY_KIND]
    if not proxies:
        return
    ours, consuls = config.ports.grpc, debug.get("GRPCPort") or 0
    if ours <= 0:
        yield f'service "{proxies[0]}": sidecars need ports.grpc for xDS, but it is not set'
    elif consuls > 0 and ours != consuls:
        yield f'ports.grpc is "{ours}": the Consul agent has "{consuls}"'
    for name in called_by_sidecars(services.values()):
        if name in chains and not _is_plain(chains[name]):
            yield (
                f'upstream "{name}": has a service-router, service-splitter or service-resolver, '
                "which svcmesh does not support"
            )


def _is_plain(chain: JsonObject) -> bool:
    """Return whether a discovery chain consists of only the default resolver."""
    nodes = [*(chain.get("Nodes") or {}).values()]
    return len(nodes) == 1 and bool((nodes[0].get("Resolver") or {}).get("Default"))
