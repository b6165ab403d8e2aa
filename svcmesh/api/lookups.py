"""`/v1/lookups`: which clients look up which services. Not in Consul."""

from collections import defaultdict
from collections.abc import Generator
from contextlib import suppress
from functools import cache, lru_cache
from typing import Final

from gossip.serf.events import MemberStatus
from svcmesh.acl.authorizer import Resource
from svcmesh.api.common.authorization import result_filter_of
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.leader import at_leader
from svcmesh.api.common.parameters import flag
from svcmesh.api.common.permissions import CATALOG
from svcmesh.api.components import Call
from svcmesh.cluster.common.tags import CLIENT_ROLE, SERVER_ROLE
from svcmesh.diagnostics.lookups.names import QUERY_SUFFIX
from svcmesh.diagnostics.lookups.table import RETENTION_S
from svcmesh.diagnostics.lookups.usage import AgentRow, client_node, remote_targets
from svcmesh.lib.golang.formats import format_rfc3339, parse_duration
from svcmesh.lib.loop.time_slicing import run_sliced
from svcmesh.net.http.lists import Rows
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.queries.definition import QueryError
from svcmesh.queries.execution import QueryNotFoundError

_timestamp: Final = lru_cache(1024)(format_rfc3339)


def add_routes(endpoints: Endpoints) -> None:
    endpoints.add("GET", "/v1/lookups", at_leader(lookups), CATALOG, DcForwarding.ANY)


async def lookups(call: Call) -> Response:
    """List the lookups that the agents reported, the unused services, and what is not known.

    With `?by-service`, count each registered service's clients instead of listing the lookups.
    """
    components, acl_filter, view = call.components, result_filter_of(call), call.components.view
    server = components.lookups.server
    assert server is not None, "the leader is a server"
    found = await server.statistics(
        since_s=_since_s(call),
        service=call.param("service") or None,
        only_failed=flag(call, "failed"),
    )

    @cache
    def may_read_service(service: str) -> bool:
        # Rows are in lowercase, but ACL rules apply to a name as it is registered.
        names = {row.record.name for row in view.service_rows(service)} or {service}
        return all(acl_filter.may_read(Resource.SERVICE, name) for name in names)

    def is_readable(one: AgentRow) -> bool:
        node = client_node(view, one.agent, one.row)
        return (
            may_read_service(one.row.service)
            and acl_filter.node(one.agent)
            and (not node or acl_filter.node(node))
        )

    @cache
    def readable_remote_targets(name: str) -> list[str]:
        return [one.name for one in remote_targets(view, name) if may_read_service(one.service)]

    @cache
    def shown_name(name: str) -> str:
        query, suffix, datacenter = name.rpartition(QUERY_SUFFIX)
        if acl_filter.queries is None or not suffix or datacenter[:1] not in ("", "."):
            return name
        with suppress(QueryNotFoundError, QueryError):
            # ACL rules apply to the name as it is stored, which may be that of a template.
            query = components.queries.resolve(query)[1].record.name
        return name if acl_filter.may_read(Resource.QUERY, query) else f"*{suffix}{datacenter}"

    def row_json(one: AgentRow) -> dict[str, object]:
        row = one.row
        local = filter(may_read_service, one.services - {row.service})
        targets = sorted([*local, *readable_remote_targets(row.name)])
        return {
            "Service": row.service,
            "Name": row.name if row.service == "query" else shown_name(row.name),
            "Client": row.client,
            "Node": client_node(view, one.agent, one.row),
            "Agent": one.agent,
            "Protocol": row.protocol.name.lower(),
            "Count": row.count,
            "Failed": row.failed,
            "Result": row.result.name.lower(),
            "First": _timestamp(row.first_utc),
            "Last": _timestamp(row.last_utc),
            **({"Targets": targets} if targets else {}),
        }

    def count_clients() -> Generator[None, None, dict[str, int]]:
        clients = defaultdict[str, set[str]](set)
        for one in found.usage.rows:
            if keep is None or keep(one):
                for service in filter(may_read_service, filter(view.service_rows, one.services)):
                    clients[service].add(client_node(view, one.agent, one.row) or one.row.client)
            yield
        return {service: len(names) for service, names in clients.items()}

    silent = [
        member.name
        for member in components.lan.members()
        if member.status in (MemberStatus.ALIVE, MemberStatus.FAILED)
        and member.tags.get("role") in (CLIENT_ROLE, SERVER_ROLE)
        and member.name not in found.reporting
    ]
    head = {
        "Unused": [*filter(acl_filter.service, found.usage.unused)],
        "NoReport": sorted(filter(acl_filter.node, silent)),
        "AllReported": not silent,
        "KnownSince": _timestamp(found.known_since_utc),
    }
    keep = None if acl_filter.instances is None else is_readable
    if flag(call, "by-service"):
        return await json_response(call, head | {"Clients": await run_sliced(count_clients())})
    return await json_response(
        call, Rows(found.usage.rows, row_json, keep=keep, head=head, name="Lookups")
    )


def _since_s(call: Call) -> float:
    """Return the `since` parameter in seconds. Raise ApiError if it is invalid."""
    if (text := call.param("since")) is None:
        return RETENTION_S
    try:
        is_days = text.endswith("d")
        since_s = parse_duration(f"{text[:-1]}h") * 24 if is_days else parse_duration(text)
    except ValueError:
        since_s = 0.0
    if not 0 < since_s <= RETENTION_S:
        raise ApiError(400, "Invalid since: expected a duration of up to 7d, such as 30m or 24h")
    return since_s
