"""`/v1/connect/intentions/seen` and `/why`: observed and denied connections. Not in Consul."""

import time
from typing import Any

from gossip.serf.events import MemberStatus
from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.api.common.authorization import authorizer_of, require, result_filter_of
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.leader import at_leader
from svcmesh.api.common.permissions import checked_by_handler
from svcmesh.api.components import Call
from svcmesh.api.mesh import records
from svcmesh.api.mesh.intentions import PATH, intention_json, pair_of
from svcmesh.cluster.common.tags import CUT_OFF_TAG
from svcmesh.diagnostics.redaction import redact_node
from svcmesh.lib.golang.formats import format_rfc3339
from svcmesh.mesh.connection_stats import RETENTION_S, ConnectionStats, Pair
from svcmesh.mesh.records import Intention
from svcmesh.mesh.table import MeshTable
from svcmesh.net.http.lists import Rows
from svcmesh.net.http.messages import Response
from svcmesh.net.http.responses import json_response
from svcmesh.services.definitions.config_entries import check_intention


def add_routes(endpoints: Endpoints) -> None:
    permission = checked_by_handler(Resource.INTENTION)
    endpoints.add("GET", f"{PATH}/seen", at_leader(seen), permission, DcForwarding.ANY)
    endpoints.add("GET", f"{PATH}/why", at_leader(why), permission, DcForwarding.ANY)


async def seen(call: Call) -> Response:
    """List the connections between services that were observed in the last 7 days.

    With `?action=`, list only those that the proposed intention would newly deny.
    """
    table, authorizer = await records.read(call), authorizer_of(call)
    proposed_table = None
    if action := call.param("action"):
        source, destination = pair_of(call)
        check_intention(source, destination, action)
        proposed = Intention("", source, destination, action)
        proposed_table = MeshTable(records=[*table.intentions(), proposed])
    default = call.components.mesh.allows_by_default

    def is_wanted(row: tuple[Pair, ConnectionStats]) -> bool:
        pair, stats = row
        if not authorizer.allows(Resource.INTENTION, AccessLevel.READ, pair[1]):
            return False
        return proposed_table is None or (
            stats.last_s_utc > 0
            and table.decide(*pair, default=default).is_allowed
            and not proposed_table.decide(*pair, default=default).is_allowed
        )

    calls = await call.components.mesh.seen.all()
    return await json_response(
        call, Rows([*calls.since(time.time() - RETENTION_S)], _row_json, keep=is_wanted)
    )


async def why(call: Call) -> Response:
    """Report whether a connection is allowed, the deciding intention and recent denials."""
    source, destination = pair_of(call)
    require(call, Resource.INTENTION, AccessLevel.READ, destination)
    table = await records.read(call)
    decision = table.decide(source, destination, default=call.components.mesh.allows_by_default)
    calls = await call.components.mesh.seen.all()
    stats = calls.between(source, destination, since_s_utc=time.time() - RETENTION_S)
    intention = None if decision.intention is None else intention_json(decision.intention)
    body = {
        "Allowed": decision.is_allowed,
        "Intention": intention,
        "UnreachableNodes": _unreachable_nodes(call, destination),
        **_json(stats),
    }
    return await json_response(call, body)


def _unreachable_nodes(call: Call, service: str) -> list[str]:
    """Return the nodes of `service` whose agents may not have received the current intentions."""
    components, acl_filter = call.components, result_filter_of(call)
    names = {row.node.name for row in components.view.service_rows(service) if row.node.is_own}
    return sorted(
        {
            redact_node(member.name, acl_filter)
            for member in components.lan.members()
            if member.name in names
            and (member.status is MemberStatus.FAILED or CUT_OFF_TAG in member.tags)
        }
    )


def _row_json(row: tuple[Pair, ConnectionStats]) -> dict[str, Any]:
    (source, destination), stats = row
    return {"Source": source, "Destination": destination, **_json(stats)}


def _json(stats: ConnectionStats) -> dict[str, Any]:
    return {
        # Connections are counted when they close, so a caller's first ones may be missing.
        "Calls": stats.allowed or int(stats.last_s_utc > 0),
        "Last": format_rfc3339(stats.last_s_utc) if stats.last_s_utc else "",
        "Refused": [
            {
                "Why": reason,
                "Count": denial.count,
                "Last": format_rfc3339(denial.last_s_utc),
                "From": denial.address,
                "By": denial.proxy,
            }
            for reason, denial in stats.refused.items()
        ],
    }
