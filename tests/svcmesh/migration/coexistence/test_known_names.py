"""The names whose ACL decisions are fetched together for a list."""

from svcmesh.acl.authorizer import Resource
from svcmesh.migration.coexistence.known_names import known_names
from tests.support.builders import new_change_log
from tests.svcmesh.agent.acl_server import acl_server

NAMES = {Resource.NODE: {"rds"}, Resource.SERVICE: {"Pg", "pg"}, Resource.QUERY: {"main"}}


def found_in(view, changes):
    return {kind: names & {*known_names(view, changes, kind)} for kind, names in NAMES.items()}


async def test_names_are_known_from_either_the_catalog_or_the_history():
    async with acl_server() as server:
        parts, no_history = server.agent.parts, new_change_log(started_utc=0.0)
        node = {"Node": "rds", "Address": "192.0.2.1"}
        await server.put("/v1/catalog/register", node | {"Service": {"Service": "Pg"}})
        query = {"Name": "main", "Service": {"Service": "db"}}
        query_id = (await server.http("POST", "/v1/query", query)).json["ID"]
        assert found_in(parts.view, no_history) == NAMES
        await server.put("/v1/routing/shop", {"Prefer": "zone"})
        assert {"db", "shop"} <= {*known_names(parts.view, no_history, Resource.SERVICE)}

        await server.put("/v1/catalog/deregister", node)
        await server.http("DELETE", f"/v1/query/{query_id}")
        assert not any(found_in(parts.view, no_history).values())
        assert found_in(parts.view, parts.changes) == NAMES
