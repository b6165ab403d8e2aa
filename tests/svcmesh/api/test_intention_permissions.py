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
