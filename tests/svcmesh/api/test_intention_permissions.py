"""The ACL permissions that changing an intention requires."""

from tests.svcmesh.agent.acl_server import acl_server

PATH = "/v1/connect/intentions"


async def test_moving_an_intention_requires_write_access_to_both_destinations() -> None:
    def rules(*destinations: str) -> str:
        rule = 'service "%s" { policy = "read", intentions = "write" }'
        return "\n".join(rule % destination for destination in destinations)

    async with acl_server() as server:
        intention = {"SourceName": "web", "DestinationName": "db", "Action": "deny"}
        path = f"{PATH}/{(await server.http('POST', PATH, intention)).json['ID']}"
        moved = {**intention, "DestinationName": "cache"}
        for writable, status, destination in (
            (["cache"], 403, "db"),
            (["db"], 403, "db"),
            (["db", "cache"], 200, "cache"),
        ):
            token = await server.create_token(rules(*writable))
            assert (await server.http("PUT", path, moved, token)).status == status, writable
            assert (await server.http("GET", path)).json["DestinationName"] == destination


async def test_intention_is_readable_with_access_to_its_source_or_destination() -> None:
    async with acl_server() as server:
        paths = {}
        for source in ("web", "*"):
            intention = {"SourceName": source, "DestinationName": "db", "Action": "deny"}
            id_ = (await server.http("POST", PATH, intention)).json["ID"]
            paths[source] = f"{PATH}/{id_}", f"{PATH}/exact?source={source}&destination=db"
        for readable, source, status in (
            ("web", "web", 200),
            ("db", "web", 200),
            ("other", "web", 403),
            ("web", "*", 403),
        ):
            token = await server.create_token(f'service "{readable}" {{ policy = "read" }}')
            for path in paths[source]:
                answer = await server.http("GET", path, token=token)
                assert answer.status == status, (readable, path)


async def test_lists_report_intentions_and_entries_that_acls_hide() -> None:
    async with acl_server() as server:
        await server.http("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "web"})
        intention = {"SourceName": "web", "DestinationName": "db", "Action": "deny"}
        await server.http("POST", PATH, intention)
        for service, expected in (("web", (1, None)), ("cache", (0, "true"))):
            token = await server.create_token(f'service "{service}" {{ policy = "read" }}')
            for path in PATH, "/v1/config/service-defaults":
                listed = await server.http("GET", path, None, token)
                header = listed.headers.get("X-Consul-Results-Filtered-By-ACLs")
                assert (len(listed.json), header) == expected, path


async def test_wildcard_names_intentions_but_not_service_defaults() -> None:
    async with acl_server() as server:
        sources = [{"Name": "*", "Action": "deny"}]
        intentions = {"Kind": "service-intentions", "Name": "*", "Sources": sources}
        assert (await server.http("PUT", "/v1/config", intentions)).status == 200
        defaults = {"Kind": "service-defaults", "Name": "*", "Protocol": "http"}
        assert (await server.http("PUT", "/v1/config", defaults)).status == 400
