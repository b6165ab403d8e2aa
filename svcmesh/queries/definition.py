"""Parsing, validation and JSON output of prepared query definitions.

Error messages match Consul's. Checks that need the catalog or the session store are in
`prepared.py`.
"""

from collections.abc import Mapping
from typing import Final
from uuid import UUID

from msgspec.structs import replace

from dnsserver.names import CONNECT
from svcmesh.catalog.records import QueryRecord
from svcmesh.catalog.replica.bodies import replication_problem
from svcmesh.errors import SvcmeshError
from svcmesh.lib.golang.formats import parse_duration
from svcmesh.lib.golang.json_fields import FieldError, JsonFields
from svcmesh.queries.templates import TemplateError, compiled
from svcmesh.services.definitions.services import check_metadata

HIDDEN_TOKEN: Final = "<hidden>"  # noqa: S105 -- Consul's placeholder for a token
UUID_LENGTH: Final = 36
NEAREST_MAX: Final = 2**63 - 1

_NO_PEERINGS: Final = "cluster peering is not supported; use WAN federation"
_ENTERPRISE: Final = ("Namespace", "Partition")

JsonObject = dict[str, object]


class QueryError(SvcmeshError):
    """A prepared query request was rejected. Nothing has changed."""

    http_status = 500


def parse_query(body: object) -> tuple[QueryRecord, str]:
    """Parse a prepared query definition. Return the record and the body's `ID` field.

    The record's `id` and `claim` are left for the caller to assign.

    Raises:
        FieldError: The body cannot be decoded.
        QueryError: The body has conflicting or unsupported fields.
    """
    fields = JsonFields(body)
    given_id = fields.string("ID")
    record = QueryRecord(
        id="",
        claim=0,
        name=fields.string("Name"),
        session=fields.string("Session"),
        token=fields.string("Token"),
        service="",
    )
    record = _with_template(record, fields.nested("Template") or JsonFields({}))
    record = _with_service(record, fields.nested("Service") or JsonFields({}))
    dns = fields.nested("DNS") or JsonFields({})
    record = replace(record, dns_ttl=dns.string("TTL"))
    dns.finish()
    fields.skip("CreateIndex", "ModifyIndex", "NameHeldBy", "Hash")
    fields.finish()
    return record, given_id


def mesh_service(service: str) -> str:
    """Return the catalog name of a service's mesh endpoints. `service` may already be that name.

    A prepared query with `Connect` stores this name as its service.
    """
    return CONNECT + service.removeprefix(CONNECT)


def check_query(record: QueryRecord) -> None:
    """Raise `QueryError` if the query's fields are invalid or it cannot be replicated."""
    problem = _problem(record)
    if problem is not None:
        raise QueryError(f"Invalid prepared query: {problem}")
    if (problem := replication_problem(record)) is not None:
        raise QueryError(f"Invalid prepared query: it {problem}")


def check_template(record: QueryRecord) -> None:
    """Raise `QueryError` if the query is a template that does not compile."""
    if not record.template_type:
        return
    try:
        compiled(record)
    except TemplateError as error:
        raise QueryError(f"failed compiling template: {error}") from None


def uuid_problem(text: str) -> str | None:
    """Return Consul's error message if `text` is not a valid UUID, or None if it is."""
    if len(text) != UUID_LENGTH:
        return f"UUID must be {UUID_LENGTH} characters"
    try:
        UUID(text)
    except ValueError:
        return "Invalid UUID"
    return None


def query_json(
    record: QueryRecord, *, create_index: int, modify_index: int, name_held_by: str = ""
) -> JsonObject:
    """Return a prepared query in the JSON form of the HTTP API.

    If a different query owns this query's name, `name_held_by` is that query's ID.
    """
    failover: JsonObject = {"NearestN": record.nearest_n, "Datacenters": record.datacenters}
    if record.are_targets:
        targets = [{"Datacenter": name} for name in record.datacenters or ()]
        failover = {"NearestN": 0, "Datacenters": None, "Targets": targets}
    value: JsonObject = {
        "ID": record.id,
        "Name": record.name,
        "Session": record.session,
        "Token": record.token,
        "Template": {
            "Type": record.template_type,
            "Regexp": record.template_regexp,
            "RemoveEmptyTags": record.removes_empty_tags,
        },
        "Service": {
            "Service": record.service.removeprefix(CONNECT),
            "Failover": failover,
            "OnlyPassing": record.only_passing,
            "IgnoreCheckIDs": record.ignored_checks,
            "Near": record.near,
            "Tags": record.tags,
            "NodeMeta": None if record.node_meta is None else dict(record.node_meta),
            "ServiceMeta": None if record.service_meta is None else dict(record.service_meta),
            "Connect": record.service.startswith(CONNECT),
        },
        "DNS": {"TTL": record.dns_ttl},
        "CreateIndex": create_index,
        "ModifyIndex": modify_index,
    }
    if name_held_by:
        value["NameHeldBy"] = name_held_by
    return value


def _with_template(record: QueryRecord, fields: JsonFields) -> QueryRecord:
    record = replace(
        record,
        template_type=fields.string("Type"),
        template_regexp=fields.string("Regexp"),
        removes_empty_tags=fields.boolean("RemoveEmptyTags"),
    )
    fields.finish()
    return record


def _with_service(record: QueryRecord, fields: JsonFields) -> QueryRecord:
    failover = fields.nested("Failover") or JsonFields({})
    nearest_n, datacenters = failover.integer("NearestN"), failover.optional_strings("Datacenters")
    targets = [_target(target) for target in failover.nested_list("Targets") if target is not None]
    failover.finish()
    if abs(nearest_n) > NEAREST_MAX:
        raise FieldError("Request decode failed: json: NearestN is too large")
    if targets and (nearest_n or datacenters):
        problem = "Targets cannot be populated with NearestN or Datacenters"
        raise QueryError(f"Invalid prepared query: {problem}")
    service, is_connect = fields.string("Service"), fields.boolean("Connect")
    if service.startswith(CONNECT):
        raise QueryError("Invalid prepared query: Service must not start with a NUL character")
    record = replace(
        record,
        service=mesh_service(service) if service and is_connect else service,
        nearest_n=nearest_n,
        datacenters=tuple(targets) if targets else datacenters,
        are_targets=bool(targets),
        only_passing=fields.boolean("OnlyPassing"),
        ignored_checks=fields.optional_strings("IgnoreCheckIDs"),
        near=fields.string("Near"),
        tags=fields.optional_strings("Tags"),
        node_meta=_pairs(fields.optional_strings_map("NodeMeta")),
        service_meta=_pairs(fields.optional_strings_map("ServiceMeta")),
    )
    _reject_if_set(fields, ("SamenessGroup", "Peer"), _NO_PEERINGS)
    _reject_if_set(fields, _ENTERPRISE, "not supported")
    fields.finish()
    return record


def _target(fields: JsonFields) -> str:
    datacenter = fields.string("Datacenter")
    _reject_if_set(fields, ("Peer",), _NO_PEERINGS)
    _reject_if_set(fields, _ENTERPRISE, "not supported")
    fields.finish()
    return datacenter


def _reject_if_set(fields: JsonFields, keys: tuple[str, ...], reason: str) -> None:
    if key := fields.first_nonempty(*keys):
        raise QueryError(f"Invalid prepared query: {key}: {reason}")


def _pairs(given: Mapping[str, str] | None) -> tuple[tuple[str, str], ...] | None:
    return None if given is None else tuple(sorted(given.items()))


def _problem(record: QueryRecord) -> str | None:
    if not (record.name or record.template_type or record.session):
        return "Must be bound to a session"
    if record.token == HIDDEN_TOKEN:
        return (
            f"Bad Token '{HIDDEN_TOKEN}', it looks like a query definition with a redacted token "
            "was submitted"
        )
    if not record.service:
        return "Must provide a Service name to query"
    if record.nearest_n < 0:
        return f"Bad NearestN '{record.nearest_n}', must be >= 0"
    if problem := check_metadata(dict(record.node_meta or ()), is_filter=True):
        return problem
    if record.dns_ttl:
        try:
            ttl_s = parse_duration(record.dns_ttl)
        except ValueError as error:
            return f"Bad DNS TTL '{record.dns_ttl}': {error}"
        if ttl_s < 0:
            return f"DNS TTL '{round(ttl_s * 1e9)}', must be >=0"
    return None
