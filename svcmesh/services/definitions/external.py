"""Parses `/v1/catalog/register` and `/v1/catalog/deregister` requests for external nodes.

`services/external.py` turns the parsed requests into catalog changes.
"""

from collections.abc import Mapping
from typing import Final
from uuid import UUID

import orjson
from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import CheckRecord, HealthStatus, NodeRecord, ServiceRecord
from svcmesh.errors import SvcmeshError, limit_exceeded
from svcmesh.lib.golang.formats import duration_string
from svcmesh.lib.golang.json_fields import DecodeOptions, JsonFields, is_empty
from svcmesh.services.definitions.check_parsing import CHECKS_MAX
from svcmesh.services.definitions.mesh import read_connect
from svcmesh.services.definitions.optional_fields import read_locality
from svcmesh.services.definitions.services import (
    UNSUPPORTED,
    check_metadata,
    read_service,
    service_problem,
)

_DEFINITION_TEXTS: Final = ("HTTP", "Method", "Body", "TCP", "GRPC", "AliasNode", "AliasService",
                            "DockerContainerID", "Shell", "H2PING", "UDP", "OSService",
                            "TLSServerName", "SessionName")  # fmt: skip
_DEFINITION_FLAGS: Final = ("TLSSkipVerify", "GRPCUseTLS", "H2PingUseTLS", "TCPUseTLS",
                            "DisableRedirects")  # fmt: skip


class RegistrationError(SvcmeshError):
    """A catalog write was decoded but rejected. Nothing has changed."""

    http_status = 500


class Registration(Struct, frozen=True):
    """A catalog registration request: a node, at most one service, and any checks."""

    node: str
    node_record: NodeRecord
    keeps_node: bool = False
    """Whether to leave an existing node record unchanged (`SkipNodeUpdate`)."""
    datacenter: str = ""
    service: ServiceRecord | None = None
    checks: tuple[CheckRecord, ...] = ()


class Deregistration(Struct, frozen=True):
    """A request to remove a service, or else a check, or the whole node if neither is set."""

    node: str
    datacenter: str = ""
    service_id: str = ""
    check_id: str = ""


def parse_registration(body: object, options: DecodeOptions = DecodeOptions()) -> Registration:
    """Parse the body of a `/v1/catalog/register` request.

    Raises:
        FieldError: The body cannot be decoded.
        RegistrationError: A value is missing or invalid.
    """
    fields = JsonFields(body, options)
    name, address = fields.string("Node"), fields.string("Address")
    node_id, datacenter = fields.string("ID"), fields.string("Datacenter")
    keeps_node = fields.boolean("SkipNodeUpdate")
    given_empty = read_empty_maps(fields, meta="NodeMeta", tagged_addresses="TaggedAddresses")
    meta, tagged = fields.strings_map("NodeMeta"), fields.strings_map("TaggedAddresses")
    locality = read_locality(fields)
    service_fields = fields.nested("Service")
    # As in Consul, the last check with a given ID wins, and `Check` comes after `Checks`.
    given_checks = [*fields.nested_list("Checks"), fields.nested("Check")]
    check_fields = [check for check in given_checks if check is not None]
    if len(check_fields) > CHECKS_MAX:
        text = f"Checks: at most {CHECKS_MAX} may be given, got {len(check_fields)}"
        raise limit_exceeded("checks", RegistrationError(text))
    fields.string("Token")
    fields.reject_unsupported(UNSUPPORTED)
    fields.finish()
    service = None if service_fields is None else parse_service(service_fields)
    checks = [parse_check(check, name) for check in check_fields]
    if not name:
        raise RegistrationError("Must provide node")
    if not address and not keeps_node:
        raise RegistrationError("Must provide address if SkipNodeUpdate is not set")
    record = NodeRecord(
        name=name,
        address=address,
        datacenter=datacenter,
        tagged_addresses=tagged,
        meta=meta,
        id=parse_node_id(node_id),
        given_empty=given_empty,
        locality=locality,
    )
    return Registration(name, record, keeps_node, datacenter, service, tuple(checks))


def parse_deregistration(body: object) -> Deregistration:
    """Parse the body of a `/v1/catalog/deregister` request.

    Raises:
        FieldError: The body cannot be decoded.
        RegistrationError: The node name is missing.
    """
    fields = JsonFields(body)
    deregistration = Deregistration(
        node=fields.string("Node"),
        datacenter=fields.string("Datacenter"),
        service_id=fields.string("ServiceID"),
        check_id=fields.string("CheckID"),
    )
    # Go clients still send the obsolete `Address`. The request's token is used, not `Token`.
    fields.skip("Address")
    fields.string("Token")
    fields.reject_unsupported(UNSUPPORTED)
    fields.finish()
    if not deregistration.node:
        raise RegistrationError("Must provide node")
    return deregistration


def parse_service(fields: JsonFields) -> ServiceRecord:
    """Parse the `Service` object of a catalog registration or transaction.

    Raises:
        FieldError, RegistrationError: The service is invalid.
    """
    # Clients send back what they have read, including these derived fields.
    fields.skip("CreateIndex", "ModifyIndex", "Datacenter", "ContentHash")
    record = read_service(
        fields, name_as="Service", weight_absent=0, is_native=read_connect(fields)[0]
    )
    if record.weight_passing == 0:
        # As in Consul, a passing weight of 0 resets both weights to their defaults.
        record = replace(record, weight_passing=1, weight_warning=1)
    if not record.name:
        raise RegistrationError("Must provide service name with ID")
    if problem := service_problem(record):
        raise RegistrationError(problem)
    return record


def check_service_meta(service: ServiceRecord, node: str) -> None:
    """Raise `RegistrationError` if the service's metadata violates Consul's rules."""
    if (problem := check_metadata(service.meta)) is not None:
        text = (
            f"failed inserting service: Invalid Service Meta for node {node} and serviceID "
            f"{service.id}: {problem}"
        )
        raise limit_exceeded("meta", RegistrationError(text))


def parse_check(fields: JsonFields, node: str, *, infers_type: bool = True) -> CheckRecord:
    """Parse a check of a catalog registration or transaction.

    With `infers_type`, a missing `Type` is inferred from the check's `Definition`.

    Raises:
        FieldError, RegistrationError: The check is invalid.
    """
    of_node, name = fields.string("Node"), fields.string("Name")
    definition = _definition(fields.raw("Definition"), is_lossless=fields.options.is_lossless)
    record = CheckRecord(
        id=fields.string("CheckID") or name,
        name=name,
        status=fields.string("Status") or HealthStatus.CRITICAL,
        output=fields.string("Output"),
        notes=fields.string("Notes"),
        service_id=fields.string("ServiceID"),
        service_name=fields.string("ServiceName"),
        service_tags=fields.strings("ServiceTags"),
        type=fields.string("Type") or (_check_type(definition) if infers_type else ""),
        definition=orjson.dumps(definition).decode() if definition else "",
        interval=fields.string("Interval"),
        timeout=fields.string("Timeout"),
    )
    fields.skip("CreateIndex", "ModifyIndex")
    fields.reject_unsupported(UNSUPPORTED | {"exposed checks": ("ExposedPort",)})
    fields.finish()
    if of_node and of_node.lower() != node.lower():
        raise RegistrationError(f'check node "{of_node}" does not match node "{node}"')
    if not record.id:
        raise RegistrationError(f'failed inserting check: missing CheckID on node "{node}"')
    return record


def read_empty_maps(fields: JsonFields, **keys: str) -> tuple[str, ...] | None:
    """Return the names of the `keys` arguments whose JSON field is `{}`, or None if none is.

    For example, `meta="NodeMeta"` gives `("meta",)` if `NodeMeta` is `{}`. This distinguishes an
    empty map from an absent one. Call this before the fields are consumed.
    """
    return tuple(name for name, key in keys.items() if fields.has_empty_object(key)) or None


def _definition(given: object, *, is_lossless: bool) -> dict[str, object]:
    """Normalize a check's `Definition`: drop empty fields and format durations like Consul."""
    if given is None:
        return {}
    if isinstance(given, dict):
        given = {key: value for key, value in given.items() if value != ""}
    # As in Consul, a request may have unknown fields here, unlike everywhere else.
    options = DecodeOptions(is_strict=False, is_lossless=is_lossless)
    fields = JsonFields(given, options, at="Definition")
    definition: dict[str, object] = {}
    for key in ("Interval", "Timeout", "DeregisterCriticalServiceAfter"):
        duration_s = _duration_s(fields, key)
        definition[key] = duration_string(duration_s) if duration_s else ""
    for key in _DEFINITION_TEXTS:
        definition[key] = fields.string(key)
    for key in _DEFINITION_FLAGS:
        definition[key] = fields.boolean(key)
    definition["OutputMaxSize"] = fields.unsigned("OutputMaxSize")
    definition["Header"] = fields.string_lists_map("Header")
    definition["ScriptArgs"] = fields.strings("ScriptArgs")
    ttl_ns = _duration_s(fields, "TTL") * 1e9
    if abs(ttl_ns) >= 2**63:
        raise fields.error("Definition.TTL: expected a duration that fits in 64-bit nanoseconds")
    definition["TTL"] = round(ttl_ns)
    fields.finish()
    return {key: value for key, value in definition.items() if not is_empty(value)}


def _duration_s(fields: JsonFields, key: str) -> float:
    """Read a duration from `key` or `<key>Duration`. Consul's responses use both names."""
    given_s, alternative_s = fields.duration_s(key), fields.duration_s(f"{key}Duration")
    return given_s or alternative_s


def _check_type(definition: Mapping[str, object]) -> str:
    """Infer Consul's check type from a check's `Definition`. Return "" if none applies."""
    is_timed = "Interval" in definition
    for key, name in (("GRPC", "grpc"), ("HTTP", "http")):
        if is_timed and key in definition:
            return name
    if "TTL" in definition:
        return "ttl"
    if is_timed and "TCP" in definition:
        return "tcp"
    if is_timed and "UDP" in definition:
        return "udp"
    if "AliasNode" in definition or "AliasService" in definition:
        return "alias"
    if is_timed and "ScriptArgs" in definition:
        return "docker" if "DockerContainerID" in definition else "script"
    for key, name in (("H2PING", "h2ping"), ("OSService", "os_service")):
        if is_timed and key in definition:
            return name
    return ""


def parse_node_id(text: str) -> str:
    """Return a node ID as a lowercase UUID, or "" if `text` is empty.

    Raises:
        RegistrationError: `text` is not a UUID.
    """
    if not text:
        return ""
    if len(text) != 36:
        raise RegistrationError("Bad node ID: uuid string is wrong length")
    try:
        return str(UUID(text))
    except ValueError:
        raise RegistrationError("Bad node ID: uuid is improperly formatted") from None


def failed_agent_error(name: str) -> RegistrationError:
    """Return the error for a change to the records of a failed agent, which only it can write."""
    return RegistrationError(
        f"the agent of {name} has failed, so its services are already excluded from DNS. "
        f"Retry when it is back, or remove the node with `svcmesh force-leave {name}`"
    )
