"""Check definitions, in every shape that Consul accepts them, and as JSON that is read again.

A check stands alone (`check` in a file, `/v1/agent/check/register`) or inside its service; a few
names differ between files and requests, as they do in Consul.
"""

from typing import Final

from svcmesh.catalog.records import HealthStatus, ServiceRecord
from svcmesh.lib.golang.formats import duration_string
from svcmesh.lib.golang.json_fields import DecodeOptions, JsonFields, is_empty
from svcmesh.lib.golang.strings import valid_utf8
from svcmesh.services.definitions.checks import (
    DEREGISTER_S_MIN,
    INTERVAL_S_MIN,
    PROBE_TIMEOUT_S,
    SCRIPT_TIMEOUT_S,
    Alias,
    CheckDefinition,
    CheckSource,
    Maintenance,
    Ttl,
)
from svcmesh.services.probes.kinds import probe_to_json, read_probes

CHECKS_MAX: Final = 256
"""Of one service or registration. Differs from Consul, which has no bound: each takes a fraction of
a millisecond, and a body of 512 KiB has room for enough of them to stop the agent for seconds."""

NOT_BUILT: Final = {
    "checks of operating system services": ("OSService",),
    "HTTP/2 ping checks": ("H2Ping", "H2PingUseTLS"),
    "HTTP checks without redirects": ("DisableRedirects",),
    "TCP checks with TLS": ("TCPUseTLS",),
    "namespaces": ("Namespace",),
    "admin partitions": ("Partition",),
}
"""Fields of Consul's that must be empty, by the feature that they belong to."""


DURATIONS: Final = ("Interval", "Timeout", "TTL", "DeregisterCriticalServiceAfter")
_DURATION_S_MIN: Final = 1e-3
"""Of all of them. Differs from Consul, which takes `"TTL": 60` in a request for 60 nanoseconds:
nobody means them, and the check would be critical for good."""
_STATUSES: Final = frozenset(HealthStatus)


def parse_check_definition(obj: object, *, where: str, strict: bool) -> CheckDefinition:
    """Read a decoded JSON value as a check that stands alone; see `DecodeOptions` for the arguments.

    Raises:
        FieldError: It is none, or asks for what is not built.
    """
    fields = JsonFields(obj, DecodeOptions(where, takes_snake_case=True, is_strict=strict))
    check_id, name = fields.string("ID"), fields.string("Name")
    return _definition(
        fields,
        check_id=check_id or name,
        name=name or (check_id if where else ""),
        service_id=fields.string("ServiceID"),
        bad_status="Bad check status",
    )


def parse_service_check(
    fields: JsonFields, service: ServiceRecord, *, default_id: str
) -> CheckDefinition:
    """Read a check out of its service's definition.

    Raises:
        FieldError: It is none, or asks for what is not built.
    """
    check_id = fields.string("CheckID")
    if fields.form.where:
        check_id = fields.string("ID") or check_id
    fields.string("ServiceID")  # It is this service's.
    return _definition(
        fields,
        check_id=check_id or default_id,
        name=fields.string("Name") or f"Service '{service.name}' check",
        service_id=service.id,
        bad_status="Status for checks must 'passing', 'warning', 'critical'",
    )


def check_to_json(
    definition: CheckDefinition, *, inside_service: bool = False
) -> dict[str, object]:
    """The definition as a JSON object that is read again, as a body, with nothing that is empty."""
    durations = {
        "Interval": definition.interval_s,
        "Timeout": definition.timeout_s,
        "DeregisterCriticalServiceAfter": definition.deregister_after_s,
    }
    value: dict[str, object] = {
        "CheckID" if inside_service else "ID": definition.id,
        "Name": definition.name,
        "Notes": definition.notes,
        "ServiceID": "" if inside_service else definition.service_id,
        "Status": definition.status.value,
        "SuccessBeforePassing": definition.success_before_passing,
        "FailuresBeforeWarning": definition.failures_before_warning,
        "FailuresBeforeCritical": definition.failures_before_critical,
        "OutputMaxSize": definition.output_bytes_max,
        "Token": definition.token,
        **{key: duration_string(given_s) for key, given_s in durations.items() if given_s},
        **_source_to_json(definition.source),
    }
    return {key: inner for key, inner in value.items() if not is_empty(inner)}


def _source_to_json(source: CheckSource) -> dict[str, object]:
    match source:
        case Ttl():
            return {"TTL": duration_string(source.ttl_s)}
        case Alias():
            return {"AliasNode": source.node, "AliasService": source.service_id}
        case Maintenance():
            return {}
        case _:
            return probe_to_json(source)


def _definition(
    fields: JsonFields, *, check_id: str, name: str, service_id: str, bad_status: str
) -> CheckDefinition:
    token = fields.string("Token")
    status = fields.string("Status")
    durations = {key: fields.duration_s(key) for key in DURATIONS}
    interval_s, timeout_s, ttl_s, deregister_s = durations.values()
    other = fields.string("AliasService"), fields.string("AliasNode")
    alias = Alias(*other) if any(other) else None
    probes = read_probes(fields)
    # As in Consul, it counted only for commands that were one text, and there are none any more.
    fields.string("Shell")
    runs_commands = bool(probes) and probes[0].RUNS_COMMANDS
    default_s = SCRIPT_TIMEOUT_S if runs_commands else PROBE_TIMEOUT_S
    definition = CheckDefinition(
        id=check_id,
        name=name,
        # Of several probes the first counts, as in Consul.
        source=probes[0] if probes else alias or Ttl(ttl_s),
        notes=fields.string("Notes"),
        service_id=service_id,
        status=HealthStatus(status) if status in _STATUSES else HealthStatus.CRITICAL,
        interval_s=max(interval_s, INTERVAL_S_MIN) if probes else 0.0,
        timeout_s=(timeout_s if timeout_s > 0 else default_s) if probes else 0.0,
        success_before_passing=max(0, fields.integer("SuccessBeforePassing")),
        failures_before_warning=max(0, fields.integer("FailuresBeforeWarning")),
        failures_before_critical=max(0, fields.integer("FailuresBeforeCritical")),
        deregister_after_s=max(deregister_s, DEREGISTER_S_MIN) if deregister_s > 0 else 0.0,
        output_bytes_max=fields.integer("OutputMaxSize"),
        token=token,
    )
    # What Consul's own clients echo and nobody sets.
    fields.skip("ProxyHTTP", "ProxyGRPC")
    fields.refuse(NOT_BUILT)
    fields.finish()
    if not name:
        raise fields.error("Missing check name")
    if status and status not in _STATUSES:
        raise fields.error(bad_status)
    for key, given_s in durations.items():
        if 0 < given_s < _DURATION_S_MIN:
            text = f'{duration_string(given_s)} is no {key}: give a text such as "30s"'
            raise fields.error(f"Invalid check: {text}")
    if interval_s > 0 and ttl_s > 0:
        problem = "Interval and TTL cannot both be specified"
    elif probes and interval_s <= 0:
        problem = "Interval must be > 0 for Script, HTTP, or TCP checks"
    elif probes and alias:
        problem = "Interval cannot be set for Alias checks"
    elif alias and ttl_s > 0:
        problem = "TTL must be not be set for Alias checks"
    elif isinstance(definition.source, Ttl) and ttl_s <= 0:
        problem = "TTL must be > 0 for TTL checks"
    elif any(valid_utf8(text) != text for text in (check_id, name, definition.notes)):
        problem = "ID, Name and Notes must be text in UTF-8"
    elif definition.output_bytes_max < 0:
        problem = "MaxOutputMaxSize must be positive"
    else:
        return definition
    raise fields.error(f"Invalid check: {problem}")
