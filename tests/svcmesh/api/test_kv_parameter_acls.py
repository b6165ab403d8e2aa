"""No combination of query parameters reveals a key that the token may not read."""

from itertools import combinations

from tests.svcmesh.agent.acl_server import acl_server

PARAMETERS = ("recurse", "keys", "locks", "folder", "history", "changes", "raw", "stale")
QUERIES = ["&".join(names) for count in (1, 2) for names in combinations(PARAMETERS, count)]


async def test_unreadable_key_is_hidden_with_any_parameters():
    async with acl_server() as server:
        for key in ("closed", "open"):
            await server.put(f"/v1/kv/{key}", "value")
        token = await server.create_token('key "open" { policy = "read" }')
        for query in QUERIES:
            answer = await server.http("GET", f"/v1/kv/closed?{query}", token=token)
            assert answer.status in (403, 404) or answer.json == [], query
        answer = await server.http("GET", "/v1/kv/open?history&recurse", token=token)
        assert [revision["Key"] for revision in answer.json] == ["open"]


async def test_history_parameter_does_not_replace_the_list_permission():
    async with acl_server("acl { enable_key_list_policy = true }") as server:
        token = await server.create_token('key_prefix "" { policy = "read" }')
        answer = await server.http("GET", "/v1/kv/a?history&changes&recurse", token=token)
        assert answer.status == 403


async def test_recursive_delete_requires_write_access_to_the_whole_prefix():
    async with acl_server() as server:
        token = await server.create_token('key_prefix "app/" { policy = "write" }')
        for prefix, status in (("app/", 200), ("app", 403)):
            answer = await server.http("DELETE", f"/v1/kv/{prefix}?recurse", token=token)
            assert answer.status == status
