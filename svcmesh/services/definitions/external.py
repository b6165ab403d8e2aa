"""Registrations of external nodes: the bodies of `/v1/catalog/register` and `.../deregister`.

What they come to, given what is registered already, is the business of `services/external.py`.
"""

from collections.abc import Mapping
from typing import Final
from uuid import UUID

import orjson
from msgspec import Struct
from msgspec.structs import replace

from svcmesh.catalog.records import CheckRecord, HealthStatus, NodeRecord, ServiceRecord
from svcmesh.errors import SvcmeshError, beyond
from svcmesh.lib.golang.formats import duration_string
from svcmesh.lib.golang.json_fields import JsonFields, is_empty
from svcmesh.services.definitions.check_parsing import CHECKS_MAX
from svcmesh.services.definitions.mesh import read_connect
from svcmesh.services.definitions.services import (
    NOT_BUILT,
    check_metadata,
    read_service,
    service_problem,
)

_DEFINITION_TEXTS: Final = ("HTTP", "Method", "Body", "TCP", "GRPC", "AliasNode", "AliasService",
                            "DockerContainerID", "Shell")  # fmt: skip


class RegistrationError(SvcmeshError):
    """A registration can be read and is refused; nothing has changed."""

    http_status = 500


class Registration(Struct, frozen=True):
    """A node, with at most one service and any number of checks."""

    node: str
    node_record: NodeRecord
    keeps_node: bool = False
    """Whether a node that is registered already stays as it is (`SkipNodeUpdate`)."""
    datacenter: str = ""
    service: ServiceRecord | None = None
    checks: tuple[CheckRecord, ...] = ()


class Deregistration(Struct, frozen=True):
    """What to remove: a service, else a check, else the whole node."""

    node: str
    datacenter: str = ""
    service_id: str = ""
    check_id: str = ""


def parse_registration(body: object) -> Registration:
    """Read the body of a registration.

    Raises:
        FieldError: It cannot be decoded.
        RegistrationError: It makes no sense.
    """
    fields = JsonFields(body)
    name, address = fields.string("Node"), fields.string("Address")
    node_id, datacenter = fields.string("ID"), fields.string("Datacenter")
    keeps_node = fields.boolean("SkipNodeUpdate")
    given_empty = read_empty_maps(fields, meta="NodeMeta", tagged_addresses="TaggedAddresses")
    meta, tagged = fields.strings_map("NodeMeta"), fields.strings_map("TaggedAddresses")
    service_fields = fields.nested("Service")
    # As in Consul: of two checks with one id the later one counts, and the single one is the last.
    given_checks = [*fields.nested_list("Checks"), fields.nested("Check")]
    check_fields = [check for check in given_checks if check is not None]
    if len(check_fields) > CHECKS_MAX:
        text = f"Checks: at most {CHECKS_MAX} may be given, got {len(check_fields)}"
        raise beyond("checks", RegistrationError(text))
    fields.string("Token")
    fields.refuse(NOT_BUILT)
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
    )
    return Registration(name, record, keeps_node, datacenter, service, tuple(checks))


def parse_deregistration(body: object) -> Deregistration:
    """Read the body of a deregistration.

    Raises:
        FieldError: It cannot be decoded.
        RegistrationError: It makes no sense.
    """
    fields = JsonFields(body)
    deregistration = Deregistration(
        node=fields.string("Node"),
        datacenter=fields.string("Datacenter"),
        service_id=fields.string("ServiceID"),
        check_id=fields.string("CheckID"),
    )
    # An obsolete field that Go clients still send, and a token: the request's counts.
    fields.skip("Address")
    fields.string("Token")
    fields.refuse(NOT_BUILT)
    fields.finish()
    if not deregistration.node:
        raise RegistrationError("Must provide node")
    return deregistration


def parse_service(fields: JsonFields) -> ServiceRecord:
    """Read a service of a node.

    Raises:
        FieldError, RegistrationError: It is none.
    """
    fields.skip("CreateIndex", "ModifyIndex")
    given_empty = read_empty_maps(fields, meta="Meta")
    record = read_service(
        fields, name_as="Service", weight_absent=0, is_native=read_connect(fields)[0]
    )
    if record.weight_passing == 0:
        # As in Consul: a passing instance always weighs something, or the whole is void.
        record = replace(record, weight_passing=1, weight_warning=1)
    if not record.name:
        raise RegistrationError("Must provide service name with ID")
    if problem := service_problem(record):
        raise RegistrationError(problem)
    return replace(record, given_empty=given_empty)


def check_service_meta(service: ServiceRecord, node: str) -> None:
    """Refuse metadata that breaks Consul's limits.

    Raises:
        RegistrationError: It does.
    """
    if (problem := check_metadata(service.meta)) is not None:
        text = (
            f"failed inserting service: Invalid Service Meta for node {node} and serviceID "
            f"{service.id}: {problem}"
        )
        raise beyond("meta", RegistrationError(text))


def parse_check(fields: JsonFields, node: str, *, finds_type: bool = True) -> CheckRecord:
    """Read a check of a node; `finds_type`: a type that is not given is seen by the definition.

    Raises:
        FieldError, RegistrationError: It is none.
    """
    of_node, name = fields.string("Node"), fields.string("Name")
    definition = _definition(fields.raw("Definition"))
    record = CheckRecord(
        id=fields.string("CheckID") or name,
        name=name,
        status=fields.string("Status") or HealthStatus.CRITICAL,
        output=fields.string("Output"),
        notes=fields.string("Notes"),
        service_id=fields.string("ServiceID"),
        service_name=fields.string("ServiceName"),
        service_tags=fields.strings("ServiceTags"),
        type=fields.string("Type") or (_check_type(definition) if finds_type else ""),
        definition=orjson.dumps(definition).decode() if definition else "",
    )
    fields.skip("CreateIndex", "ModifyIndex")
    fields.refuse(NOT_BUILT | {"exposed checks": ("ExposedPort",)})
    fields.finish()
    if of_node and of_node != node:
        raise RegistrationError(f'check node "{of_node}" does not match node "{node}"')
    if not record.id:
        raise RegistrationError(f'failed inserting check: missing CheckID on node "{node}"')
    return record


def read_empty_maps(fields: JsonFields, **keys: str) -> tuple[str, ...] | None:
    """Which of these maps are there and empty, if any; asked before they are taken."""
    return tuple(name for name, key in keys.items() if fields.has_empty_object(key)) or None


def _definition(given: object) -> dict[str, object]:
    """How the check is to be run, without the empty fields, durations as Consul writes them."""
    if given is None:
        return {}
    if isinstance(given, dict):
        given = {key: value for key, value in given.items() if value != ""}
    fields = JsonFields(given, at="Definition")
    definition: dict[str, object] = {}
    for key in ("Interval", "Timeout", "DeregisterCriticalServiceAfter"):
        duration_s = _duration_s(fields, key)
        definition[key] = duration_string(duration_s) if duration_s else ""
    for key in _DEFINITION_TEXTS:
        definition[key] = fields.string(key)
    for key in ("TLSSkipVerify", "GRPCUseTLS"):
        definition[key] = fields.boolean(key)
    definition["Header"] = fields.string_lists_map("Header")
    definition["ScriptArgs"] = fields.strings("ScriptArgs")
    ttl_ns = _duration_s(fields, "TTL") * 1e9
    if abs(ttl_ns) >= 2**63:
        raise fields.error("Definition.TTL: expected a duration that fits in 64-bit nanoseconds")
    definition["TTL"] = round(ttl_ns)
    # What else is there goes without a word, as in Consul, here and nowhere else.
    return {key: value for key, value in definition.items() if not is_empty(value)}


def _duration_s(fields: JsonFields, key: str) -> float:
    """A duration under one of the two names that it has in Consul's own answers."""
    return fields.duration_s(key) or fields.duration_s(f"{key}Duration")


def _check_type(definition: Mapping[str, object]) -> str:
    """The kind of check that a definition makes, as Consul names it."""
    is_timed = "Interval" in definition
    for key, name in (("GRPC", "grpc"), ("HTTP", "http")):
        if is_timed and key in definition:
            return name
    if "TTL" in definition:
        return "ttl"
    if is_timed and "TCP" in definition:
        return "tcp"
    if "AliasNode" in definition or "AliasService" in definition:
        return "alias"
    if is_timed and "ScriptArgs" in definition:
        return "docker" if "DockerContainerID" in definition else "script"
    return ""


def parse_node_id(text: str) -> str:
    """Read the UUID of a node, in lower case; it may be empty.

    Raises:
        RegistrationError: It is none.
    """
    if not text:
        return ""
    if len(text) != 36:
        raise RegistrationError("Bad node ID: uuid string is wrong length")
    try:
        return str(UUID(text))
    except ValueError:
        raise RegistrationError("Bad node ID: uuid is improperly formatted") from None
