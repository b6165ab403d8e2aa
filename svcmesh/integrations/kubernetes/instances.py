"""Computes the catalog records of one Service from its EndpointSlices and Nodes. No I/O."""

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import (
    KUBERNETES_ID_PREFIX,
    SERVICE_MAINTENANCE_PREFIX,
    CheckRecord,
    HealthStatus,
    Locality,
    NamedPort,
    ServiceRecord,
    TaggedAddress,
)
from svcmesh.integrations.kubernetes.annotations import Options
from svcmesh.integrations.kubernetes.objects import (
    Condition,
    Endpoint,
    EndpointSlice,
    InvalidObjectError,
    Node,
    ObjectKey,
    Service,
    checked_address,
    quoted,
)
from svcmesh.services.definitions.services import META_PAIRS_MAX

NO_ENDPOINTS: Final = "it has no endpoints: it is scaled to zero, or its selector matches no pod"

_STATE_OF_ENDPOINT: Final = {
    Condition.READY: "is ready",
    Condition.DRAINING: "is terminating, but still serving",
    Condition.NOT_READY: "is not ready",
    Condition.TERMINATING: "is terminating",
}
_STATE_OF_FRONTEND: Final = {
    Condition.READY: "has a ready endpoint",
    Condition.DRAINING: "has no ready endpoint, but a terminating one is still serving",
    Condition.NOT_READY: "has no ready endpoint",
    Condition.TERMINATING: "has only terminating endpoints",
}
"""The same for a node or a load balancer, by the best condition of its endpoints."""


class Instance(NamedTuple):
    service: ServiceRecord
    check: CheckRecord

    @property
    def is_failing(self) -> bool:
        return self.check.status == HealthStatus.CRITICAL and self.check.id == self.service.id

    def withdrawn(self) -> Instance:
        """Return this critical instance in maintenance mode, so that it is not an outage."""
        check_id = SERVICE_MAINTENANCE_PREFIX + self.service.id
        return Instance(self.service, replace(self.check, id=check_id, notes=self.check.output))

    def after(self, old: Instance | None) -> Instance:
        """Return this instance as it replaces `old`. Terminating does not end a pod's failure."""
        if old is None or not old.is_failing or self.check.id == self.service.id:
            return self
        return Instance(self.service, replace(self.check, id=self.service.id, notes=""))


class Outcome(NamedTuple):
    """A Service's instances by ID, and why it has fewer or other ones than its owner may expect."""

    instances: Mapping[str, Instance]
    reason: str = ""


class Context(Struct, frozen=True, kw_only=True):
    """The settings and state that apply to the instances of all Services."""

    cluster: str
    region: str
    """The agent's region, for instances whose node has none."""
    pod_addresses: bool
    is_stale: bool = False
    """Whether the API server has been unreachable for longer than `kubernetes.max_stale`."""


class _Backend(Struct, gc=False):
    """One pod, or one endpoint that is not a pod, merged from all slices that list it."""

    endpoint: Endpoint
    ports: Mapping[str, int]
    addresses: tuple[str, ...]


class _Target(Struct, frozen=True, gc=False):
    """A pod, node or load balancer that becomes an instance."""

    name: str
    subject: str
    """The start of the check's output."""
    state: str
    condition: Condition
    addresses: Sequence[str]
    ports: Mapping[str, int]
    region: str = ""
    zone: str = ""


def instances(
    key: ObjectKey,
    service: Service,
    options: Options,
    slices: Iterable[EndpointSlice],
    node_named: Callable[[str], Node],
    context: Context,
) -> Generator[None, None, Outcome]:
    """Return a Service's instances. Yields regularly, for `run_sliced`.

    Raises:
        InvalidObjectError: The instances would exceed a limit or have an invalid address.
    """
    backends = listed = yield from _backends(slices)
    if isinstance(options.port, str):
        backends = [one for one in backends if options.port in one.ports]
    kind = "ClusterIP" if context.pod_addresses else service.type
    if kind == "NodePort":
        targets = _nodes(service, backends, node_named)
    elif kind == "LoadBalancer":
        targets = _load_balancers(service, backends)
    else:
        targets = _pods(backends, node_named)
    has_ready = any(one.endpoint.condition is Condition.READY for one in backends)
    builder, found = _RecordBuilder(key, service, options, context), {}
    for target in targets:
        instance = builder.build(target, has_ready=has_ready)
        is_leaving = target.condition in (Condition.DRAINING, Condition.TERMINATING) or not listed
        if is_leaving and instance.is_failing and not context.is_stale:
            instance = instance.withdrawn()
        found[instance.service.id] = instance
        yield

    reason = ""
    if kind == "LoadBalancer" and not found:
        reason = "its load balancer has no address yet"
    elif not listed and not found:
        reason = NO_ENDPOINTS
    elif len(backends) < len(listed):
        reason = (
            f"endpoints without its default port {quoted(str(options.port))} are skipped. Check "
            "the targetPort, or choose another port with the annotation service-port"
        )
    elif kind == "NodePort" and len(found) < len({one.endpoint.node for one in backends}):
        reason = (
            "endpoints are skipped whose node is unknown, or has no InternalIP in the Service's "
            "ipFamilies"
        )
    elif service.has_external_ips and service.type == "ClusterIP" and not context.pod_addresses:
        reason = "externalIPs are not supported, so its instances have the addresses of the pods"
    return Outcome(found, reason)


def _backends(slices: Iterable[EndpointSlice]) -> Generator[None, None, list[_Backend]]:
    """Merge the endpoints of each pod.

    A dual-stack pod is in one slice for each IP version. Any pod can be in two slices while the
    controller rebalances them, and a re-created pod can have the name of a terminating one.
    """
    listings: dict[str, list[_Backend]] = {}
    for one in slices:
        for endpoint in one.endpoints:
            listed = _Backend(endpoint, one.ports, (endpoint.address,))
            listings.setdefault(endpoint.pod or endpoint.address, []).append(listed)
        yield
    merged = []
    for first, *others in (sorted(group, key=_preference) for group in listings.values()):
        for other in others:
            first.addresses += other.addresses
            if other.endpoint.address == first.endpoint.address:
                first.ports = {**other.ports, **first.ports}
        merged.append(first)
        yield
    return merged


def _preference(backend: _Backend) -> tuple[bool, int]:
    """Sort IPv4 before IPv6, and then the best condition first."""
    return ":" in backend.endpoint.address, -backend.endpoint.condition


def _pods(backends: Iterable[_Backend], node_named: Callable[[str], Node]) -> Iterator[_Target]:
    for backend in backends:
        endpoint = backend.endpoint
        node = node_named(endpoint.node)
        yield _Target(
            endpoint.pod or endpoint.address,
            f"Pod {endpoint.pod}" if endpoint.pod else f"Endpoint {endpoint.address}",
            _STATE_OF_ENDPOINT[endpoint.condition],
            endpoint.condition,
            backend.addresses,
            backend.ports,
            node.region,
            endpoint.zone or node.zone,
        )


def _nodes(
    service: Service, backends: Iterable[_Backend], node_named: Callable[[str], Node]
) -> Iterator[_Target]:
    ports = {port.name: port.node_port for port in service.ports}
    by_condition = sorted((one.endpoint for one in backends), key=lambda one: one.condition)
    for name, best in {endpoint.node: endpoint for endpoint in by_condition}.items():
        node = node_named(name)
        if addresses := [one for one in node.addresses if _family(one) in service.ip_families]:
            yield _Target(
                name,
                f"Node {name}",
                _STATE_OF_FRONTEND[best.condition],
                best.condition,
                sorted(addresses, key=_family),
                ports,
                node.region,
                best.zone or node.zone,
            )


def _family(address: str) -> str:
    return "IPv6" if ":" in address else "IPv4"


def _load_balancers(service: Service, backends: Iterable[_Backend]) -> Iterator[_Target]:
    ports = {port.name: port.port for port in service.ports}
    best = max((one.endpoint.condition for one in backends), default=Condition.NOT_READY)
    for address in map(checked_address, service.load_balancers):
        subject = f"Load balancer {address}"
        yield _Target(address, subject, _STATE_OF_FRONTEND[best], best, (address,), ports)


class _RecordBuilder:
    """Builds the records of one Service. Instances with equal ports share tags and metadata."""

    def __init__(
        self, key: ObjectKey, service: Service, options: Options, context: Context
    ) -> None:
        self._key, self._options, self._context = key, options, context
        self._port_names = [port.name for port in service.ports]
        self._id_prefix = f"{KUBERNETES_ID_PREFIX}{context.cluster}:{key.namespace}:{key.name}:"
        self._where = f"Service {key}, cluster {context.cluster}"
        self._templates: dict[tuple[int, ...], ServiceRecord] = {}

    def build(self, target: _Target, *, has_ready: bool) -> Instance:
        numbers = tuple(target.ports.get(name, 0) for name in self._port_names)
        template = self._templates.get(numbers)
        if template is None:
            template = self._templates[numbers] = self._template(numbers)
        region = target.region or self._context.region
        record = replace(
            template,
            id=self._id_prefix + target.name,
            address=target.addresses[0],
            tagged_addresses=_dual_stack(target.addresses, template.port)
            or template.tagged_addresses,
            # Without a locality of its own, an instance would have the zone of the agent's node.
            locality=Locality(region, target.zone) if region or target.zone else None,
        )
        status, state = HealthStatus.CRITICAL, target.state
        if self._context.is_stale:
            state = "is in an unknown state: no contact with the API server within max_stale"
        elif target.condition is Condition.READY:
            status = HealthStatus.PASSING
        elif target.condition is Condition.DRAINING and not has_ready:
            status = HealthStatus.WARNING
        output = f"{target.subject} {state} ({self._where})"
        return with_check(record, "Kubernetes readiness", status, output)

    def _template(self, numbers: Sequence[int]) -> ServiceRecord:
        """Return a record with the fields that depend only on the Service and the port numbers."""
        options, cluster = self._options, self._context.cluster
        ports = {name: port for name, port in zip(self._port_names, numbers, strict=True) if port}
        meta = {
            **options.meta,
            **{f"port-{name}": str(port) for name, port in ports.items() if name},
            "external-source": "kubernetes",
            "external-k8s-ns": self._key.namespace,
            "external-k8s-cluster": cluster,
        }
        if len(meta) > META_PAIRS_MAX:
            raise InvalidObjectError(
                f"its annotations and named ports make {len(meta)} metadata pairs, "
                f"but at most {META_PAIRS_MAX} are allowed"
            )
        default = options.port
        has_named_ports = isinstance(default, str) and default != ""
        named = (NamedPort(name, port, name == default) for name, port in ports.items())
        return ServiceRecord(
            id="",
            name=options.name,
            tags=tuple(dict.fromkeys(("k8s", cluster, *options.tags))),
            port=ports.get(default, 0) if isinstance(default, str) else default,
            meta=meta,
            weight_passing=options.weight,
            ports=tuple(named) if has_named_ports else (),
        )


def _dual_stack(addresses: Sequence[str], port: int) -> dict[str, TaggedAddress]:
    """Return the first address of each IP version as a tagged address, if both versions occur."""
    if len(addresses) == 1:
        return {}
    tagged: dict[str, TaggedAddress] = {}
    for address in addresses:
        tagged.setdefault(
            "lan_ipv6" if ":" in address else "lan_ipv4", TaggedAddress(address, port)
        )
    return tagged if len(tagged) > 1 else {}


def with_check(record: ServiceRecord, name: str, status: HealthStatus, output: str) -> Instance:
    """Return `record` with its only health check, which has the same ID."""
    check = CheckRecord(
        id=record.id,
        name=name,
        status=status,
        output=output,
        service_id=record.id,
        service_name=record.name,
        service_tags=record.tags,
        type="kubernetes",
    )
    return Instance(record, check)
