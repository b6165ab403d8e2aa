"""`/v1/agent/find`: text search over names, addresses, ports, tags and keys. Not in Consul."""

from typing import Final

from msgspec import to_builtins

from svcmesh.acl.authorizer import Resource
from svcmesh.api.common.authorization import rights_of, sight_of
from svcmesh.api.common.endpoints import DcForwarding, Endpoints
from svcmesh.api.common.parameters import limit
from svcmesh.api.common.permissions import asks
from svcmesh.api.components import Call
from svcmesh.diagnostics.search.actions import maintenance_of, without_deed
from svcmesh.diagnostics.search.catalog import CatalogSearch, Found, Match
from svcmesh.lib.loop.time_slicing import in_turns
from svcmesh.lib.ranking import SHOWN, SHOWN_MAX, TopMatches
from svcmesh.lib.search_terms import SearchQuery, read_wanted
from svcmesh.net.http.messages import ApiError, Response
from svcmesh.net.http.responses import json_response
from svcmesh.store.forwarding.search import SearchRequest
from svcmesh.store.results import NoLeaderError, StoreError

PLACES: Final = ("catalog", "store", "values")
"""The values of `?in=`: the catalog, the Raft state store, and the values of KV entries."""
ACTIONS_SHOWN: Final = 5


def add_routes(endpoints: Endpoints) -> None:
    about = asks(
        Resource.NODE,
        Resource.SERVICE,
        Resource.KEY,
        Resource.QUERY,
        Resource.SESSION,
        Resource.ACL,
    )
    endpoints.add("GET", "/v1/agent/find", find, about, DcForwarding.ANY)


async def find(call: Call) -> Response:
    """Search for objects matching all terms of `?text=`. Return top matches and totals by type.

    If no server is reachable, results from the Raft state store are omitted, and `Missing` reports
    this.
    """
    config = call.parts.config
    wanted = read_wanted(call.param("text") or "", filter(None, (config.domain, config.alt_domain)))
    if not wanted.texts:
        raise ApiError(400, "Missing search text")
    most, places = limit(call, SHOWN, most=SHOWN_MAX), _places(call)
    found, totals, missing = list[tuple[int, Match]](), dict[str, int](), ""
    if "catalog" in places:
        found += await _in_catalog(call, wanted, most, totals)
        if (thing := without_deed(wanted)) is not None:
            found += await _actions(call, thing)
    if "store" in places or "values" in places:
        asked = SearchRequest(
            wanted.texts, most, "values" in places, config.acl.enable_key_list_policy
        )
        try:
            in_store = await call.parts.store.search.find(asked, rights_of(call))
        except (NoLeaderError, StoreError) as error:
            missing = f"keys, sessions and ACLs: {_why(error)}"
        else:
            totals |= in_store.totals
            found += [
                (one.rank, Match(one.kind, one.name, one.why, one.id, one.node))
                for one in in_store.matches
            ]
    return await json_response(
        call,
        {
            "Found": to_builtins(_by_kind(found)),
            "Totals": totals,
            "Missing": missing,
        },
    )


def _places(call: Call) -> list[str]:
    places = (call.param("in") or "catalog,store").split(",")
    if unknown := next((one for one in places if one not in PLACES), None):
        raise ApiError(400, f'Invalid in: "{unknown}" is not one of {", ".join(PLACES)}')
    return places


def _why(error: Exception) -> str:
    return "no server is reachable" if isinstance(error, NoLeaderError) else str(error)


async def _in_catalog(
    call: Call, wanted: SearchQuery, most: int, totals: dict[str, int]
) -> list[tuple[int, Match]]:
    best: TopMatches[Found] = TopMatches(most)
    await in_turns(CatalogSearch(call.parts.view, wanted, sight_of(call)).find(best))
    totals |= best.totals
    made = ((rank, make()) for _, rank, make in best.ranked())
    return [(rank, match) for rank, match in made if match is not None]


async def _actions(call: Call, thing: SearchQuery) -> list[tuple[int, Match]]:
    found = await _in_catalog(call, thing, ACTIONS_SHOWN, {})
    made = ((rank, maintenance_of(match, call.parts.view)) for rank, match in found)
    return [(rank, match) for rank, match in made if match is not None][:ACTIONS_SHOWN]


def _by_kind(found: list[tuple[int, Match]]) -> list[Match]:
    """Group matches by type, ordering the groups by their best match."""
    best: dict[str, int] = {}
    for rank, match in found:
        best[match.kind] = min(rank, best.get(match.kind, rank))
    kinds = list(best)
    found.sort(key=lambda one: (best[one[1].kind], kinds.index(one[1].kind)))
    return [match for _, match in found]
