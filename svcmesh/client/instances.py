"""Service instances and service queries, and parsing of the agent's health responses."""

from collections.abc import Iterable, Mapping
from dataclasses import KW_ONLY, dataclass, field
from enum import Enum
from typing import Any, Final, Literal, TypeAlias

from svcmesh.client.errors import InvalidResponseError
from svcmesh.lib.golang.formats import join_host_port

Json: TypeAlias = Any  # decoded JSON from the agent, validated where it is parsed

Health: TypeAlias = Literal["passing", "usable", "any"]
"""Health filter for instances: `passing` requires every check to pass, `usable` also accepts
warnings (as DNS does), and `any` accepts all instances.
"""

MAINTENANCE_CHECKS: Final = ("_node_maintenance", "_service_maintenance:")


class HealthStatus(Enum):
    """The worst status among an instance's service checks and node checks."""

    PASSING = "passing"
    WARNING = "warning"
    CRITICAL = "critical"
    MAINTENANCE = "maintenance"

    @property
    def is_usable(self) -> bool:
        """Whether the status is passing or warning, the statuses that DNS returns by default."""
        return self in (HealthStatus.PASSING, HealthStatus.WARNING)


_SEVERITY: Final = tuple(HealthStatus)


@dataclass(frozen=True, kw_only=True, slots=True)
class Instance:
    """One instance of a service, with its address, health status and metadata."""

    service: str
    id: str
    node: str
    address: str
    """The service address, or the node address if the service has none."""
    port: int
    status: HealthStatus = HealthStatus.PASSING
    weight: int = 1
    """Load balancing weight for the current health status.

    An instance with weight 0 is picked only if no available instance has a positive weight.
    """
    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = field(default_factory=dict, hash=False)
    node_meta: Mapping[str, str] = field(default_factory=dict, hash=False)
    datacenter: str = ""

    @property
    def key(self) -> tuple[str, str]:
        """The node name and service ID, which identify the instance even if its port changes."""
        return self.node, self.id

    @property
    def authority(self) -> str:
        """`host:port`, with an IPv6 address in brackets."""
        return join_host_port(self.address, self.port)

    def url(self, path: str = "/", *, scheme: str = "http") -> str:
        """Return the URL of `path` on this instance."""
        return f"{scheme}://{self.authority}/{path.removeprefix('/')}"


@dataclass(frozen=True, slots=True)
class ServiceQuery:
    """A service name, with filters that select among its instances."""

    service: str
    _: KW_ONLY
    tags: tuple[str, ...] = ()
    """An instance must have all of these tags."""
    health: Health = "usable"
    near: str = ""
    """Sort by round-trip time from this node. `_agent` means the agent's own node."""
    node_meta: tuple[tuple[str, str], ...] = ()
    filter: str = ""
    """A filter expression, evaluated by the agent."""
    datacenter: str = ""

    def parameters(self) -> list[tuple[str, str]]:
        """Return the URL query parameters for `/v1/health/service`."""
        parameters = [("tag", tag) for tag in self.tags]
        parameters += [("node-meta", f"{key}:{value}") for key, value in self.node_meta]
        if self.health == "passing":
            parameters.append(("passing", "1"))
        for name, value in (("near", self.near), ("filter", self.filter), ("dc", self.datacenter)):
            if value:
                parameters.append((name, value))
        return parameters

    def read(self, answer: Json) -> tuple[Instance, ...]:
        """Parse a `/v1/health/service` response into instances, preserving their order.

        If `health` is `usable`, instances that are critical or in maintenance are dropped.

        Raises:
            InvalidResponseError: The response is malformed.
        """
        instances = read_instances(answer)
        if self.health == "usable":
            return tuple(instance for instance in instances if instance.status.is_usable)
        return instances


def read_instances(answer: Json) -> tuple[Instance, ...]:
    """Parse a `/v1/health/service` response into instances, preserving their order.

    Raises:
        InvalidResponseError: The response is malformed.
    """
    if not isinstance(answer, list):
        # Without this check, an empty JSON object would parse as zero instances.
        raise InvalidResponseError("agent response is not a list of service instances")
    try:
        return tuple(_instance(entry) for entry in answer)
    except (TypeError, KeyError, AttributeError, ValueError) as error:
        raise InvalidResponseError(
            f"agent response is not a list of service instances: {error!r}"
        ) from error


def _instance(entry: Json) -> Instance:
    node, service = entry["Node"], entry["Service"]
    status = _status(entry["Checks"] or ())
    weights = service.get("Weights") or {}
    is_warning = status is HealthStatus.WARNING
    return Instance(
        service=str(service["Service"]),
        id=str(service["ID"]),
        node=str(node["Node"]),
        address=str(service.get("Address") or node["Address"]),
        port=int(service.get("Port") or 0),
        status=status,
        weight=int(weights.get("Warning" if is_warning else "Passing", 1)),
        tags=tuple(map(str, service.get("Tags") or ())),
        meta=dict(service.get("Meta") or {}),
        node_meta=dict(node.get("Meta") or {}),
        datacenter=str(node.get("Datacenter") or ""),
    )


def _status(checks: Iterable[Json]) -> HealthStatus:
    worst = HealthStatus.PASSING
    for check in checks:
        if str(check["CheckID"]).startswith(MAINTENANCE_CHECKS):
            return HealthStatus.MAINTENANCE
        status = HealthStatus(check["Status"])
        if _SEVERITY.index(status) > _SEVERITY.index(worst):
            worst = status
    return worst
