"""`/v1/agent/health/service/...`: the health of this agent's services, for load balancers.

The status code gives the result: 200 passing, 429 warning, 503 critical or in maintenance, and 404
unknown service.
"""

from collections.abc import Iterator
from typing import Final

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.api.common.authorization import require
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.permissions import CATALOG, SERVICE_READ
from svcmesh.api.common.rows import Json, local_check_json, local_service_json
from svcmesh.api.components import AgentComponents, Call
from svcmesh.catalog.records import NODE_MAINTENANCE, CheckRecord, HealthStatus
from svcmesh.net.http.encoding import BASE_HEADERS
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.services.checks.maintenance import maintenance_id
from svcmesh.services.definitions.services import ServiceDefinition
from svcmesh.services.definitions.watches import NO_DEFINITION

MAINTENANCE: Final = "maintenance"

_CODES: Final = {
    HealthStatus.PASSING.value: 200,
    HealthStatus.WARNING.value: 429,
    HealthStatus.CRITICAL.value: 503,
    MAINTENANCE: 503,
}
"""HTTP status codes by health status, ordered from best to worst."""

_BEST_TO_WORST: Final = list(_CODES)


def add_routes(endpoints: Endpoints) -> None:
    endpoints.add("GET", "/v1/agent/health/service/id/", by_id, CATALOG, DcForwarding.LOCAL)
    endpoints.add(
        "GET", "/v1/agent/health/service/name/", by_name, SERVICE_READ, DcForwarding.LOCAL
    )


async def by_id(call: Call) -> Response:
    """Return the aggregated health of the local service instance whose ID is in the path."""
    if not call.rest:
        raise ApiError(500, "Bad request: Missing serviceID")
    definition = call.components.local.running.services.get(call.rest)
    if definition is None:
        reason = f"ServiceId {call.rest} not found"
        nothing = {"AggregatedStatus": "critical", "Service": None, "Checks": None}
        # As in Consul, the error for an unknown ID is JSON-encoded even in text format.
        return await _json(call, reason if _wants_text(call) else nothing, 404, reason)
    require(call, Resource.SERVICE, AccessLevel.READ, definition.name)
    status, value = _health(call.components, definition)
    return await _respond(call, value, _CODES[status], status)


async def by_name(call: Call) -> Response:
    """Return the health of a service's local instances. The worst sets the status code."""
    if not call.rest:
        raise ApiError(500, "Bad request: Missing service Name")
    found = [
        _health(call.components, definition)
        for definition in call.components.local.running.services.values()
        if definition.name == call.rest
    ]
    if not found:
        return await _respond(call, [], 404, f"ServiceName {call.rest} Not Found")
    worst = max((status for status, _ in found), key=_BEST_TO_WORST.index)
    return await _respond(call, [value for _, value in found], _CODES[worst], worst)


def _health(components: AgentComponents, definition: ServiceDefinition) -> tuple[str, Json]:
    checks = list(_checks(components, definition.id))
    ids = {check.id for check in checks}
    if NODE_MAINTENANCE in ids or maintenance_id(definition.id) in ids:
        status = MAINTENANCE
    else:
        statuses = {check.status for check in checks}
        status = max(statuses, key=_BEST_TO_WORST.index, default=HealthStatus.PASSING.value)
    return status, {
        "AggregatedStatus": status,
        "Service": local_service_json(components.config, definition),
        "Checks": [_check_json(components, check) for check in checks],
    }


def _checks(components: AgentComponents, service_id: str) -> Iterator[CheckRecord]:
    for owner in (service_id, ""):
        for check_id in components.local.running.check_ids(owner):
            yield components.local.running.check_record(check_id)


def _check_json(components: AgentComponents, check: CheckRecord) -> Json:
    """Render a check as Consul does for this endpoint, with a blank type and definition."""
    return {
        **local_check_json(components.config.node_name, check),
        "ServiceTags": check.service_tags or None,
        "Type": "",
        "Definition": NO_DEFINITION,
    }


def _wants_text(call: Call) -> bool:
    accepted = call.request.headers.get("accept", "")
    return call.param("format") == "text" or accepted.startswith("text/plain")


async def _respond(call: Call, value: object, code: int, reason: str) -> Response:
    if not _wants_text(call):
        return await _json(call, value, code, reason)
    headers = {
        **BASE_HEADERS,
        "Content-Type": "text/plain",
        "X-Consul-Reason": _header_value(reason),
    }
    return Response(reason.encode("utf-8", "replace"), headers, code)


async def _json(call: Call, value: object, code: int, reason: str) -> Response:
    return await json_response(call, value, {"X-Consul-Reason": _header_value(reason)}, code)


def _header_value(text: str) -> str:
    """Replace unprintable characters so that text from a request is safe in a header."""
    return "".join(char if char.isprintable() else " " for char in text)
