"""Parses service definitions in every form that Consul accepts.

One parser handles configuration files, `/v1/agent/service/register`, files for `services register`,
and the agent's persisted services. `external.py` also uses it for `/v1/catalog/register`, with its
own validation.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

import orjson
from msgspec import Struct
from msgspec.structs import replace

from dnsserver.wire.addresses import normalize_address
from svcmesh.catalog.records import Locality, MeshServiceRecord, ServiceRecord, TaggedAddress
from svcmesh.errors import limit_exceeded
from svcmesh.lib.domains import is_host_name
from svcmesh.lib.golang.json_fields import DecodeOptions, FieldError, JsonFields, is_empty
from svcmesh.services.definitions.check_parsing import (
    CHECKS_MAX,
    DURATIONS,
    check_to_json,
    parse_service_check,
)
from svcmesh.services.definitions.checks import CheckDefinition, with_all_tags
from svcmesh.services.definitions.mesh import (
    SIDECAR_DECODE_OPTIONS,
    exposes_checks,
    gateway_problem,
    read_connect,
    sidecar_body,
    with_listening_defaults,
    with_role,
)
from svcmesh.services.definitions.optional_fields import optional_json, read_locality, read_ports

META_PAIRS_MAX: Final = 64
META_KEY_BYTES_MAX: Final = 128
META_VALUE_BYTES_MAX: Final = 512
META_RESERVED_PREFIX: Final = "consul-"
NUMBER_MAX: Final = 65535
"""The largest port or weight that an SRV record can hold."""
DNS_LABEL_BYTES_MAX: Final = 63

_META_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")
_DNS_LABEL: Final = re.compile(r"[A-Za-z0-9-][A-Za-z0-9_-]*")
_ANY_ADDRESSES: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104 -- rejected, not bound

UNSUPPORTED: Final = {
    "namespaces": ("Namespace",),
    "admin partitions": ("Partition",),
    "cluster peerings": ("PeerName",),
}
"""Consul fields that must be empty, by the unsupported feature that they belong to."""

_MISPLACED: Final = {
    key: f"check.{key}" for key in ("http", "tcp", "grpc", "ttl", "interval", "timeout", "args")
} | {"sidecar_service": "connect.sidecar_service", "upstreams": "proxy.upstreams"}
"""Keys of nested blocks that are often written directly in the service."""


class ServiceDefinition(Struct, frozen=True):
    """A validated definition of a service instance on this agent."""

    record: ServiceRecord
    """The record that is published to the catalog."""
    checks: tuple[CheckDefinition, ...] = ()
    """The checks embedded in the definition. Separately registered checks are not included."""
    sidecar: Mapping[str, Any] | None = None
    """The `Connect.SidecarService` object, or None if the service has no sidecar."""
    token: str = ""
    """Secret ID of the ACL token for writes to a Consul catalog. The svcmesh catalog needs none."""
    is_sidecar: bool = False
    """Whether this is a generated sidecar, which is deregistered with its parent service."""
    drops_sidecar_tokens: bool = False
    """Whether to ignore the tokens in `sidecar`, which is parsed only once it has a port."""

    @property
    def id(self) -> str:
        """The service ID, which is unique on its node."""
        return self.record.id

    @property
    def name(self) -> str:
        """The service name, which all instances share."""
        return self.record.name

    def without_tokens(self) -> ServiceDefinition:
        """Return a copy without an ACL token of its own, of its checks or of its sidecar."""
        checks = tuple(check.without_tokens() for check in self.checks)
        return replace(self, token="", checks=checks, drops_sidecar_tokens=bool(self.sidecar))


def are_different_services(first: ServiceDefinition, second: ServiceDefinition) -> bool:
    """Return whether two definitions have different names and different nonzero ports.

    If they have the same ID, they are then colliding services, not versions of one service.
    """
    ports = first.record.port, second.record.port
    return first.name != second.name and all(ports) and ports[0] != ports[1]


def with_id(service: ServiceDefinition, service_id: str) -> ServiceDefinition:
    """Return a copy of `service` with a new ID, which its checks are updated to use."""
    return replace(
        service,
        record=replace(service.record, id=service_id),
        checks=tuple(
            replace(check, id=check.id.replace(service.id, service_id, 1), service_id=service_id)
            for check in service.checks
        ),
    )


def with_default_locality(record: ServiceRecord, locality: Locality | None) -> ServiceRecord:
    """Return `record` with the agent's `locality`, unless the service has its own."""
    return replace(record, locality=locality) if locality and not record.locality else record


class CheckIds:
    """Keeps check IDs unique when a copied definition reuses another service's check ID."""

    def __init__(self, owners: dict[str, str] | None = None) -> None:
        """`owners` maps the ID of each existing check to its service ID."""
        self._owners = {} if owners is None else owners

    def claim(self, check: CheckDefinition) -> CheckDefinition:
        """Return `check`, with a suffix on its ID if another service or the node uses that ID."""
        if self._owners.setdefault(check.id, check.service_id) == check.service_id:
            return check
        return replace(check, id=f"{check.id}:{check.service_id or 'node'}")


def parse_service_definition(
    obj: object,
    *,
    where: str,
    strict: bool,
    lossless: bool = False,
    on_discard: Callable[[str], None] | None = None,
) -> ServiceDefinition:
    """Parse a service from decoded JSON. See `DecodeOptions` for the other arguments.

    Raises:
        FieldError: The definition is invalid or uses an unsupported feature.
    """
    options = DecodeOptions(
        where,
        accepts_snake_case=True,
        is_strict=strict,
        is_lossless=lossless,
        on_discard=on_discard,
    )
    fields = JsonFields(obj, options)
    is_native, sidecar = read_connect(fields)
    token = fields.string("Token")
    check, checks = fields.raw("Check"), fields.nested_list("Checks")
    given = [] if _is_empty_check(check) else [JsonFields(check, options, at="Check")]
    given += [one or JsonFields({}, options, at="Checks") for one in checks]
    # As in Consul, an omitted weight is 1 in a file and 0 in a request body.
    record = read_service(
        fields, name_as="Name", weight_absent=1 if where else 0, is_native=is_native
    )
    if not record.name:
        raise fields.error("Missing service name")
    if sidecar is not None and record.socket_path:
        raise fields.error("SocketPath: sidecars for services on Unix sockets are not supported")
    # Persisted definitions were validated when they were registered.
    if strict and (problem := check_metadata(record.meta)):
        raise limit_exceeded("meta", fields.error(f"Invalid Service Meta: {problem}"))
    if (strict or lossless) and exposes_checks(record):
        raise fields.error("Proxy.Expose.Checks: not supported; list each path in Expose.Paths")
    # An import does not know the local datacenter, so it treats every upstream that names a
    # datacenter as remote, and rejects a mesh gateway for it.
    if lossless and (problem := gateway_problem(record, "")):
        raise fields.error(problem)
    if problem := _weights_problem(record) or service_problem(record):
        raise fields.error(problem)
    if len(given) > CHECKS_MAX:
        text = f"Checks: at most {CHECKS_MAX} may be given, got {len(given)}"
        raise limit_exceeded("checks", fields.error(text))
    found = {}
    for number, check_fields in enumerate(given, 1):
        default_id = f"service:{record.id}" + (f":{number}" if len(given) > 1 else "")
        definition = parse_service_check(check_fields, record, default_id=default_id)
        if definition.id in found:
            fields.discard(f'two checks have the ID "{definition.id}"')
        found[definition.id] = definition
    # Imported lazily, so that loading a configuration without services stays fast.
    from svcmesh.catalog.replica.bodies import replication_problem

    if (problem := replication_problem(with_all_tags(record, found.values()))) is not None:
        raise limit_exceeded("record", fields.error(f"a service {problem}"))
    return ServiceDefinition(record, tuple(found.values()), sidecar, token)


def sidecar_of(
    service: ServiceDefinition, *, port: int, on_discard: Callable[[str], None] | None = None
) -> ServiceDefinition | None:
    """Return the definition of a service's sidecar proxy, or None if it has no sidecar.

    `port` is used unless the sidecar specifies its own.

    Raises:
        FieldError: The sidecar definition is invalid.
    """
    if service.sidecar is None:
        return None
    body = sidecar_body(service.record, service.sidecar, port=port)
    if JsonFields(body, SIDECAR_DECODE_OPTIONS).first_nonempty("Ports"):
        raise FieldError("Connect.SidecarService: Ports: named ports of sidecars are not supported")
    found = parse_service_definition(body, where="", strict=True, on_discard=on_discard)
    if service.drops_sidecar_tokens:
        found = found.without_tokens()
    record = with_default_locality(found.record, service.record.locality)
    checks = tuple(map(with_listening_defaults, found.checks))
    token = found.token or service.token
    return replace(found, record=record, checks=checks, token=token, is_sidecar=True)


def reject_gateways(service: ServiceDefinition, datacenter: str) -> None:
    """Raise `FieldError` if a service in `datacenter`, or its sidecar, needs a mesh gateway."""
    for one in filter(None, (service, sidecar_of(service, port=1))):
        if problem := gateway_problem(one.record, datacenter):
            raise FieldError(problem)


def read_service(
    fields: JsonFields, *, name_as: str, weight_absent: int, is_native: bool
) -> ServiceRecord:
    """Read the service fields common to agent and catalog registrations into a record.

    `name_as` is the JSON field with the service name, and `weight_absent` is the value of a weight
    that `Weights` omits. The caller validates the name, address, port, weights and metadata.

    Raises:
        FieldError: A field is unknown, unsupported or mistyped, or the named ports, socket path,
            locality or proxy are invalid.
    """
    name = fields.string(name_as)
    passing = warning = 1
    if (weights := fields.nested("Weights")) is not None:
        passing = weights.integer("Passing", absent=weight_absent)
        warning = weights.integer("Warning", absent=weight_absent)
        weights.finish()
    tagged_addresses = {}
    for tag, inner in fields.nested_map("TaggedAddresses").items():
        tagged_addresses[tag] = TaggedAddress(inner.string("Address"), inner.integer("Port"))
        inner.finish()
    port, ports = read_ports(fields)
    tags, meta = fields.optional_strings("Tags"), fields.optional_strings_map("Meta")
    given_empty = (("meta",) if meta == {} else ()) + (("tags",) if tags == () else ())
    record = ServiceRecord(
        id=fields.string("ID") or name,
        name=name,
        tags=tags or (),
        port=port,
        address=fields.string("Address"),
        tagged_addresses=tagged_addresses,
        meta=meta or {},
        weight_passing=passing,
        weight_warning=warning,
        enable_tag_override=fields.boolean("EnableTagOverride"),
        given_empty=given_empty or None,
        ports=ports,
        socket_path=fields.string("SocketPath"),
        locality=read_locality(fields),
    )
    if record.socket_path and port:
        raise fields.error("Invalid SocketPath: it cannot be combined with Port or Ports")
    record = with_role(record, fields, is_native=is_native)
    fields.reject_unsupported(UNSUPPORTED)
    fields.finish(misplaced=_MISPLACED)
    return record


def service_problem(record: ServiceRecord) -> str | None:
    """Return an error message if the address, a port or a weight is invalid, else None."""
    if normalize_address(record.address.strip("[]")) in _ANY_ADDRESSES:
        return "Invalid service address"
    # Differs from Consul, which accepts any number and uses its low 16 bits in DNS responses.
    numbers = {
        "Port": record.port,
        "Weights.Passing": record.weight_passing,
        "Weights.Warning": record.weight_warning,
        **{f"TaggedAddresses.{tag}.Port": at.port for tag, at in record.tagged_addresses.items()},
    }
    for what, number in numbers.items():
        if not 0 <= number <= NUMBER_MAX:
            return f"Invalid {what}: must be between 0 and {NUMBER_MAX}, got {number}"
    return None


def definition_to_json(definition: ServiceDefinition) -> dict[str, object]:
    """Serialize a service definition as JSON that `parse_service_definition` accepts.

    `Connect.SidecarService` is omitted, because a sidecar is a separate service.
    """
    record = definition.record
    value: dict[str, object] = {
        "ID": record.id,
        "Name": record.name,
        # Consul rejects a definition that has both `Port` and `Ports`.
        "Port": 0 if record.ports else record.port,
        "Address": record.address,
        "TaggedAddresses": {
            key: {"Address": tagged.address, "Port": tagged.port}
            for key, tagged in record.tagged_addresses.items()
        },
        "Weights": {"Passing": record.weight_passing, "Warning": record.weight_warning},
        "EnableTagOverride": record.enable_tag_override,
        **optional_json(record),
    }
    given_empty = record.given_empty or ()
    if record.tags or "tags" in given_empty:
        value["Tags"] = list(record.tags)
    if record.meta or "meta" in given_empty:
        value["Meta"] = dict(record.meta)
    if isinstance(record, MeshServiceRecord):
        if record.proxy:
            value |= {"Kind": record.kind, "Proxy": orjson.loads(record.proxy)}
        else:
            value["Connect"] = {"Native": record.is_native}
    if definition.token:
        value["Token"] = definition.token
    if definition.checks:
        value["Checks"] = [check_to_json(check, inside_service=True) for check in definition.checks]
    return value


def definition_warnings(definition: ServiceDefinition) -> tuple[str, ...]:
    """Return the warnings for the log and `validate`, which include harmless fields."""
    found = [*dns_warnings("Service", definition.name), *address_warnings(definition.record)]
    if definition.record.enable_tag_override:
        found.append(
            f'Service "{definition.id}": enable_tag_override has no effect, because only the '
            "service's own agent can change its tags"
        )
    return tuple(found)


def address_warnings(record: ServiceRecord) -> list[str]:
    """Return a warning if no client can connect to the service's address."""
    address = record.address
    if not address or normalize_address(address) or is_host_name(address):
        return []
    return [
        f'Service "{record.id}" cannot be reached: its address "{address}" is neither an '
        "IP address nor a host name"
    ]


def dns_warnings(what: str, name: str) -> list[str]:
    """Return a warning if `name` cannot be looked up in DNS. `what` is "Service" or "Node"."""
    # In a service lookup, the part before a dot would be a tag.
    labels = name.split(".") if what == "Node" else [name]
    if not all(map(_DNS_LABEL.fullmatch, labels)):
        why = "invalid characters. Valid characters include all alpha-numerics and dashes."
    elif max(map(len, labels)) > DNS_LABEL_BYTES_MAX:
        why = f"it being too long. Valid lengths are between 1 and {DNS_LABEL_BYTES_MAX} bytes."
    else:
        return []
    return [f'{what} name "{name}" will not be discoverable via DNS due to {why}']


def check_metadata(meta: Mapping[str, str], *, is_filter: bool = False) -> str | None:
    """Return Consul's error message for invalid node or service metadata, or None if valid.

    With `is_filter`, `meta` is a search filter and may contain reserved keys.
    """
    if len(meta) > META_PAIRS_MAX:
        return f"Node metadata cannot contain more than {META_PAIRS_MAX} key/value pairs"
    for key, value in meta.items():
        if not key:
            problem = "Key cannot be blank"
        elif not _META_KEY.fullmatch(key):
            problem = "Key contains invalid characters"
        elif len(key) > META_KEY_BYTES_MAX:
            problem = f"Key is too long (limit: {META_KEY_BYTES_MAX} characters)"
        elif key.startswith(META_RESERVED_PREFIX) and not is_filter:
            problem = f"Key prefix '{META_RESERVED_PREFIX}' is reserved for internal use"
        elif len(value.encode(errors="surrogateescape")) > META_VALUE_BYTES_MAX:
            problem = f"Value is too long (limit: {META_VALUE_BYTES_MAX} characters)"
        else:
            continue
        return f"Couldn't load metadata pair ('{key}', '{value}'): {problem}"
    return None


def _weights_problem(record: ServiceRecord) -> str | None:
    if record.weight_passing < 1:
        return "Invalid Weights: Passing must be greater than 0"
    if record.weight_warning < 0:
        return "Invalid Weights: Warning must be greater or equal than 0"
    if max(record.weight_passing, record.weight_warning) > NUMBER_MAX:
        return f"Invalid Weights: DNS Weight must be between 0 and {NUMBER_MAX}"
    return None


def _is_empty_check(check: object) -> bool:
    """Return whether a service's `Check` is absent or has only zero values, as clients send."""
    if not isinstance(check, dict):
        return check is None
    # An empty string is not a valid duration, and must be rejected later.
    durations = {key.lower() for key in DURATIONS}
    return all(
        value == "0s" or (is_empty(value) and not (value == "" and key.lower() in durations))
        for key, value in check.items()
    )
