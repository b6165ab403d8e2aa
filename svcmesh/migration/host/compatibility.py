"""What a host would lose by going over now: judged before anything is ended. No I/O."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from msgspec import Struct

from svcmesh.catalog.records import PROXY_KIND
from svcmesh.config import AgentConfig
from svcmesh.migration.host.consul_dir import ConsulState
from svcmesh.migration.host.protections import consul_protections, protections
from svcmesh.migration.host.sidecars import sidecar_losses
from svcmesh.services.definitions.services import ServiceDefinition, sidecar_of

JsonObject = dict[str, Any]

SEGMENT: Final = "consul-network-segment"
"""Metadata that Consul gives each node by itself."""
_PORTS: Final = {
    "http": "HTTPPort",
    "https": "HTTPSPort",
    "dns": "DNSPort",
    "serf_lan": "SerfPortLAN",
}
"""Where others find this agent: by our setting, what Consul's agent calls it."""

_EVERYWHERE: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104 -- compared with, not bound


class RunningConsul(Struct, frozen=True):
    """What Consul's agent says of itself by HTTP, before it is ended."""

    itself: JsonObject
    """`/v1/agent/self`."""
    services: Mapping[str, JsonObject]
    """`/v1/agent/services`."""
    checks: Mapping[str, JsonObject]
    """`/v1/agent/checks`."""
    chains: Mapping[str, JsonObject] = {}
    """`/v1/discovery-chain/NAME` of services that sidecars call."""

    @property
    def is_server(self) -> bool:
        """Whether it is one of Consul's servers."""
        return bool(self.itself["Config"]["Server"])


def losses(config: AgentConfig, running: RunningConsul, kept: ConsulState) -> Iterator[str]:
    """Say what does not come along, in sentences.

    `config` is that of our agent, `kept` what Consul's has on disk.
    """
    yield from _settings(config, running.itself)
    yield from kept.refusals
    # What has been refused for what it is need not be told twice.
    refused = " ".join(kept.refusals)
    configured = [*_with_sidecars(config.services)]
    services = {one.id for one in (*kept.services, *configured)}
    for service_id, service in running.services.items():
        if service_id in services or f'"{service_id}"' in refused:
            continue
        if (kind := service.get("Kind")) and kind != PROXY_KIND:
            why = f"is a {kind}, of which there is none in svcmesh"
        else:
            why = "is in Consul's configuration files, but not in svcmesh's"
        yield f'service "{service_id}": {why}'
    debug = running.itself.get("DebugConfig") or {}
    for protection in sorted(consul_protections(debug) - protections(config)):
        yield f"less secure than the Consul agent: set {protection}"
    yield from sidecar_losses(config, running.services, debug, running.chains)
    of_services = (check for one in configured for check in one.checks)
    checks = {one.id for one in (*kept.checks, *config.checks, *of_services)}
    for check_id, check in running.checks.items():
        has_service = check.get("ServiceID", "") in (services | {""})
        if has_service and check_id not in checks and f'"{check_id}"' not in refused:
            yield f"check \"{check_id}\": is in Consul's configuration files, but not in svcmesh's"
    for one in kept.checks:
        if one.runs_commands and not config.enable_script_checks:
            yield f'check "{one.id}": runs a command: set enable_script_checks'


def _with_sidecars(services: Iterable[ServiceDefinition]) -> Iterator[ServiceDefinition]:
    for service in services:
        yield service
        # Which port it will have does not matter here.
        if (sidecar := sidecar_of(service, port=1)) is not None:
            yield sidecar


def _settings(config: AgentConfig, itself: JsonObject) -> Iterator[str]:
    """Say by which settings others would not find this node as it was."""
    about, debug = itself["Config"], itself.get("DebugConfig") or {}
    pairs: list[tuple[str, object, object]] = [
        ("node_name", config.node_name, about["NodeName"]),
        ("datacenter", config.datacenter, about["Datacenter"]),
        ("node_id", config.node_id or about.get("NodeID"), about.get("NodeID")),
        ("advertise_addr", config.advertise_addr, debug.get("AdvertiseAddrLAN")),
    ]
    for name, key in _PORTS.items():
        # What Consul's agent does not have either cannot be missed.
        if isinstance(port := debug.get(key), int) and port > 0:
            pairs.append((f"ports.{name}", getattr(config.ports, name), port))
    answers_at = {one for one in debug.get("ClientAddrs") or () if "/" not in one}
    if not (answers_at <= {*config.client_addrs} or _EVERYWHERE & {*config.client_addrs}):
        addrs = " ".join(config.client_addrs)
        pairs.append(("client_addr", addrs, " ".join(sorted(answers_at))))
    if not config.recursors and (recursors := debug.get("DNSRecursors")):
        pairs.append(("recursors", None, " ".join(recursors)))
    for key, value in (itself.get("Meta") or {}).items():
        if key != SEGMENT:
            pairs.append((f"node_meta.{key}", config.node_meta.get(key), value))
    for name, ours, consuls in pairs:
        if consuls is not None and ours != consuls:
            given = "is missing" if ours is None else f'is "{ours}"'
            yield f'{name} {given}: Consul\'s agent has "{consuls}"'
    ours = {one.strip(".").lower() for one in (config.domain, config.alt_domain)}
    domain = str(debug.get("DNSDomain") or "").strip(".").lower()
    if domain and domain not in ours:
        yield f'domain is "{config.domain}": Consul\'s agent answers for "{domain}."'
