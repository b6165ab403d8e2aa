"""`/v1/agent/service...` and `/v1/agent/maintenance`: services registered with this agent."""

import asyncio
import hashlib
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.api.common import selectors
from svcmesh.api.common.agent_permissions import demand_service, with_token
from svcmesh.api.common.authorization import demand, judge_again, sight_of
from svcmesh.api.common.blocking import ReadService
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.parameters import all_of, begins_maintenance, row_filter, wait_options
from svcmesh.api.common.permissions import CATALOG, own_node, takes
from svcmesh.api.common.rows import definition_json
from svcmesh.api.components import Call
from svcmesh.catalog.view.topics import node_topic
from svcmesh.errors import UnknownServiceError
from svcmesh.net.http.bodies import read_json
from svcmesh.net.http.encoding import json_bytes
from svcmesh.net.http.lists import Rows, RowTest
from svcmesh.net.http.messages import Answer, ApiError, Response
from svcmesh.net.http.responses import empty_response, json_response
from svcmesh.services.definitions.services import (
    ServiceDefinition,
    parse_service_definition,
    sidecar_of,
)

HASH_BYTES: Final = 8


def add_routes(endpoints: Endpoints) -> None:
    own_node_write = takes(Resource.NODE, AccessLevel.WRITE, own_node)

    endpoints.add("GET", "/v1/agent/services", ServiceList().answer, CATALOG, DcForwarding.OURS)
    endpoints.add(
        "GET", "/v1/agent/service/", partial(service, endpoints.reads), CATALOG, DcForwarding.OURS
    )
    endpoints.add("PUT", "/v1/agent/service/register", register, CATALOG, DcForwarding.OURS)
    endpoints.add("PUT", "/v1/agent/service/deregister/", deregister, CATALOG, DcForwarding.OURS)
    endpoints.add(
        "PUT", "/v1/agent/service/maintenance/", service_maintenance, CATALOG, DcForwarding.OURS
    )
    endpoints.add(
        "PUT", "/v1/agent/maintenance", node_maintenance, own_node_write, DcForwarding.OURS
    )


class ServiceList:
    """Serves `/v1/agent/services`, caching the unfiltered response until a service changes."""

    def __init__(self) -> None:
        self._definitions: list[ServiceDefinition] = []
        self._answers: dict[tuple[bool, bool], Response] = {}

    def answer(self, call: Call) -> Answer | Awaitable[Answer]:
        """Return this agent's services, keyed by service ID."""
        keep = all_of(
            sight_of(call).named(Resource.SERVICE, lambda definition: definition.name),
            row_filter(call, selectors.AGENT_SERVICE),
        )
        services = call.parts.local.running.services
        if keep is not None:
            return json_response(call, _by_id(services, keep))
        definitions = list(services.values())
        if definitions != self._definitions:
            self._definitions, self._answers = definitions, {}
        key = ("pretty" in call.params, call.request.takes_gzip)
        answers = self._answers
        if key in answers:
            return answers[key]
        rows = _by_id(services)  # Capture the services now, in case they change before encoding.

        async def build() -> Response:
            answers[key] = await json_response(call, rows)
            return answers[key]

        return build()


def _by_id(services: Mapping[str, ServiceDefinition], keep: RowTest | None = None) -> Rows:
    return Rows(
        [services[service_id] for service_id in sorted(services)],
        definition_json,
        keep=keep,
        key=lambda definition: definition.id,
    )


async def service(reads: ReadService, call: Call) -> Response:
    """Return a local service. With `?hash=`, block until its content hash differs."""
    _, wait_s = wait_options(call)
    parts = call.parts
    value, content_hash = _definition(call)
    if known_hash := call.param("hash"):
        deadline_at = asyncio.get_running_loop().time() + wait_s
        topics = (node_topic(parts.config.node_name),)
        while content_hash == known_hash and await reads.waiting.next_change(topics, deadline_at):
            await judge_again(call)
            value, content_hash = _definition(call)
    return await json_response(
        call, {**value, "ContentHash": content_hash}, {"X-Consul-ContentHash": content_hash}
    )


def _definition(call: Call) -> tuple[dict[str, object], str]:
    definition = call.parts.local.running.services.get(call.rest)
    if definition is None:
        raise ApiError(404, f"unknown service ID: {call.rest}")
    demand(call, Resource.SERVICE, AccessLevel.READ, definition.name)
    value = definition_json(definition)
    return value, hashlib.blake2b(json_bytes(value), digest_size=HASH_BYTES).hexdigest()


async def register(call: Call) -> Response:
    """Register or replace a service and its checks, and respond once they are persisted.

    With `?replace-existing-checks`, the service's other checks are removed.
    """
    body = await read_json(call.request)
    # As in Consul, an empty value or "true" enables this, and any other value disables it.
    replaces = call.param("replace-existing-checks") in ("", "true")
    await asyncio.shield(_register(call, body, replaces_checks=replaces))
    return empty_response()


async def _register(call: Call, body: object, *, replaces_checks: bool) -> None:
    definition = with_token(call, parse_service_definition(body, where="", strict=True))
    demand_service(call, definition.id, definition)
    if (sidecar := sidecar_of(definition, port=1)) is not None:
        demand_service(call, sidecar.id, sidecar)
    await call.parts.local.register_service(definition, replaces_checks=replaces_checks)


async def deregister(call: Call) -> Response:
    """Deregister a service and its checks. As in Consul, a missing service is not an error."""
    if not call.rest:
        raise ApiError(500, "ServiceID missing")
    demand_service(call, call.rest)
    with suppress(UnknownServiceError):
        await asyncio.shield(call.parts.local.deregister_service(call.rest))
    return empty_response()


async def service_maintenance(call: Call) -> Response:
    """Enable or disable maintenance mode for a local service."""
    service_id = call.rest
    if not service_id:
        raise ApiError(400, "Missing service ID")
    reason = _maintenance_reason(call)
    demand_service(call, service_id)
    try:
        await asyncio.shield(call.parts.local.set_maintenance(service_id, reason))
    except UnknownServiceError:
        raise ApiError(404, f'No service registered with ID "{service_id}"') from None
    return empty_response()


async def node_maintenance(call: Call) -> Response:
    """Enable or disable maintenance mode for this node, which affects all its services."""
    await asyncio.shield(call.parts.local.set_maintenance("", _maintenance_reason(call)))
    return empty_response()


def _maintenance_reason(call: Call) -> str | None:
    """Return the reason (possibly empty) when enabling maintenance, or None when disabling."""
    return (call.param("reason") or "") if begins_maintenance(call) else None
