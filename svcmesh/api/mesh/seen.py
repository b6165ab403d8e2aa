"""`/v1/connect/intentions/seen` and `/why`: observed and denied connections. Not in Consul."""

import time
from typing import Any

from svcmesh.acl.authorizer import AccessLevel, Resource
from svcmesh.api.common.authorization import demand, rights_of
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.leader import at_leader
from svcmesh.api.common.permissions import asks
from svcmesh.api.components import Call
from svcmesh.api.mesh import records
from svcmesh.api.mesh.intentions import PATH, intention_json, pair_of
from svcmesh.lib.golang.formats import instant_string
from svcmesh.mesh.connection_stats import KEPT_S, ConnectionStats, Pair
from svcmesh.mesh.records import Intention
from svcmesh.mesh.table import MeshTable
from svcmesh.net.http.lists import Rows
from svcmesh.net.http.messages import Response
from svcmesh.net.http.responses import json_response
from svcmesh.services.definitions.config_entries import check_intention


def add_routes(endpoints: Endpoints) -> None:
    asked = asks(Resource.INTENTION)
    endpoints.add("GET", f"{PATH}/seen", at_leader(seen), asked, DcForwarding.ANY)
    endpoints.add("GET", f"{PATH}/why", at_leader(why), asked, DcForwarding.ANY)


async def seen(call: Call) -> Response:
    """List the connections between services that were observed in the last 7 days.

    With `?action=`, list only those that the proposed intention would newly deny.
    """
    table, rights = await records.read(call), rights_of(call)
    tried = None
    if action := call.param("action"):
        source, destination = pair_of(call)
        check_intention(source, destination, action)
        one_more = Intention("", source, destination, action)
        tried = MeshTable(records=[*table.intentions(), one_more])
    default = call.parts.mesh.allows_by_default

    def is_wanted(row: tuple[Pair, ConnectionStats]) -> bool:
        pair, one = row
        if not rights.allows(Resource.INTENTION, AccessLevel.READ, pair[1]):
            return False
        return tried is None or (
            one.last_s_utc > 0
            and table.decide(*pair, default=default).is_allowed
            and not tried.decide(*pair, default=default).is_allowed
        )

    calls = await call.parts.mesh.seen.all()
    return await json_response(
        call, Rows([*calls.since(time.time() - KEPT_S)], _row_json, keep=is_wanted)
    )


async def why(call: Call) -> Response:
    """Report whether a connection is allowed, the deciding intention and recent denials."""
    source, destination = pair_of(call)
    demand(call, Resource.INTENTION, AccessLevel.READ, destination)
    table = await records.read(call)
    decision = table.decide(source, destination, default=call.parts.mesh.allows_by_default)
    calls = await call.parts.mesh.seen.all()
    one = calls.between(source, destination, since_s_utc=time.time() - KEPT_S)
    decides = None if decision.intention is None else intention_json(decision.intention)
    shown = {"Allowed": decision.is_allowed, "Intention": decides, **_json(one)}
    return await json_response(call, shown)


def _row_json(row: tuple[Pair, ConnectionStats]) -> dict[str, Any]:
    (source, destination), one = row
    return {"Source": source, "Destination": destination, **_json(one)}


def _json(one: ConnectionStats) -> dict[str, Any]:
    return {
        # Connections are counted when they close, so a caller's first ones may be missing.
        "Calls": one.allowed or int(one.last_s_utc > 0),
        "Last": instant_string(one.last_s_utc) if one.last_s_utc else "",
        "Refused": [
            {
                "Why": reason,
                "Count": refusal.count,
                "Last": instant_string(refusal.last_s_utc),
                "From": refusal.address,
                "By": refusal.proxy,
            }
            for reason, refusal in one.refused.items()
        ],
    }
