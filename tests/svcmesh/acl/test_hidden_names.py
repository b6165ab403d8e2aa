"""Every RPC between datacenters responds about a hidden name as about one that never existed.

As in Consul's HTTP API, the exceptions are the index of a blocking query, which is `version`
in a DNS lookup and `Cursor` in the cluster map, and the header that marks a filtered result.
"""

import re
from collections.abc import Iterator

from msgspec.structs import replace

from svcmesh.agent.acl.acl_replication import FetchRecords, ListDigests
from svcmesh.agent.mesh.mesh_replication import PollPrimaryMesh, SignIntermediate
from svcmesh.api.common.authorization import FILTERED_HEADER
from svcmesh.api.common.endpoints import DcForwarding
from svcmesh.api.common.forwarded_messages import PackedRequest, PackedResponse, PrimaryRequest
from svcmesh.dns.remote_codec import (
    LookupLocalRoute,
    LookupLocalService,
    LookupNode,
    LookupPort,
    LookupService,
)
from svcmesh.net.rpc import Rpc, RpcError
from svcmesh.net.rpc.token_context import TOKEN
from svcmesh.queries.codec import ExecuteNamedQuery, ExecuteQuery, pack_query
from tests.svcmesh.agent.acl_server import ROOT, AclServer, acl_server
from tests.svcmesh.api.client import all_endpoints
from tests.svcmesh.net.rpc.simulated_pool import outcome_of
from tests.svcmesh.queries.records import query_record

ALL_BUT_HIDDEN = "\n".join(
    f'{kind}_prefix "{prefix}" {{ policy = "{"deny" if prefix else "read"}" }}'
    for kind in ("key", "node", "query", "service", "session")
    for prefix in ("", "hidden", "n1", "consul")
)
"""The server's own node and service are hidden too, because their records change on their own."""
TIME_OR_CURSOR = re.compile(rb'"\d{4}-\d\d-\d\dT[^"]*"|"Cursor":"[^"]*"')
NODE_ID = "aaaaaaaa-0000-4000-8000-000000000000"
TOKEN_ID = "bbbbbbbb-0000-4000-8000-000000000000"
PARAMETERS = "?name=hidden&source=hidden&destination=hidden&by=source&text=hidden"
"""The query parameters that various endpoints require."""
NAMES = [
    ("hidden", None), ("HIDDEN", None), ("hidden", "v1.2"), ("hidden", "2"),
    ("hidden-down", None), ("hidden-route", None), ("hidden-route", "blue"), ("web", None),
]  # fmt: skip
"""Services with their tags. `web` is readable, but gets an instance on a hidden node."""


def requests(secret: str) -> Iterator[Rpc]:
    """Yield requests about the hidden names. Add some for each new RPC between datacenters."""
    for name, tag in NAMES:
        yield LookupService(name, tag, "", 0.0)
        yield LookupPort(name, tag, "", 0.0, port="admin")
        yield LookupLocalService(name, tag)
        yield LookupLocalRoute(name, tag, "10.0.0.9", "n2", None, False)
        yield ExecuteQuery(pack_query(query_record(service=name, tags=tag and (tag,))), 0)
    for name in ("hidden", "rack", NODE_ID, NODE_ID[:8]):
        yield LookupNode(name, None, "", 0.0)
    yield ExecuteNamedQuery("q", "10.0.0.9", 0)
    yield ListDigests(secret, 0, 0.0)
    yield FetchRecords(secret, [("token", TOKEN_ID)])
    yield PollPrimaryMesh(secret, -1, 0)
    yield SignIntermediate(secret, "dc2", b"")
    headers = {"x-consul-token": secret}
    yield PrimaryRequest("GET", f"/v1/acl/token/{TOKEN_ID}", headers, b"", "n2", "")
    for target in TARGETS:
        yield PackedRequest("GET", target, headers, b"", "n2", "")


CONFIG_ENTRIES = "/v1/config/service-defaults", "/v1/config/service-defaults/hidden"
TARGETS = [
    f"{path}{argument}{PARAMETERS}"
    for (method, path), endpoint in all_endpoints().items()
    if method == "GET" and endpoint.dc is not DcForwarding.LOCAL
    for argument in (("hidden", "hidden-route", "web") if path.endswith("/") else ("",))
] + ["/v1/kv/?keys", "/v1/kv/?recurse", "/v1/query/q/execute", *CONFIG_ENTRIES]


async def responses(server: AclServer, secret: str) -> list[object]:
    methods, found = server.agent.parts.components.remote_methods(), list[object]()
    assert {request.METHOD for request in requests(secret)} == methods.keys()
    TOKEN.set(secret)
    for request in requests(secret):
        response = await outcome_of(methods[request.METHOD].handler(request, 60.0))
        if isinstance(response, RpcError):
            response = response.code, response.text
        elif isinstance(response, PackedResponse):
            ignored = "X-Consul-Index", FILTERED_HEADER
            headers = {name: text for name, text in response.headers.items() if name not in ignored}
            response = replace(
                response, headers=headers, content=TIME_OR_CURSOR.sub(b"", response.content)
            )
        elif hasattr(response, "version"):
            response = replace(response, version="")
        found.append(response)
    return found


async def create_hidden(server: AclServer) -> None:
    down = {"CheckID": "c", "Name": "c", "Status": "critical", "ServiceID": "hidden-down"}
    for node, fields in (
        ("shown", {"Service": {"Service": "hidden", "Tags": ["v1.2"]}}),
        ("shown", {"Service": {"Service": "hidden-down"}, "Check": down}),
        ("hidden", {"Service": {"Service": "web"}, "ID": NODE_ID}),
        ("hidden.rack", {}),
    ):
        await server.put("/v1/catalog/register", {"Node": node, "Address": "10.0.0.1", **fields})
    for name in ("hidden-route", "blue.hidden-route"):
        await server.put(f"/v1/routing/{name}", {"Targets": [{"Name": "web", "Weight": 1}]})
    await server.put("/v1/kv/hidden", "value")
    await server.put("/v1/session/create", {"Name": "hidden"})
    await server.put("/v1/acl/token", {"AccessorID": TOKEN_ID})
    await server.put("/v1/config", {"Kind": "service-defaults", "Name": "hidden"})
    intention = {"SourceName": "hidden", "DestinationName": "hidden", "Action": "allow"}
    query = {"Name": "hidden-query", "Service": {"Service": "hidden"}}
    for path, body in (("/v1/connect/intentions", intention), ("/v1/query", query)):
        assert (await server.http("POST", path, body)).status == 200


async def test_hidden_names_change_no_response_while_they_exist_or_after_their_removal() -> None:
    async with acl_server("connect { enabled = true }") as server:
        shown = {"Node": "shown", "Address": "10.0.0.1", "Service": {"Service": "web"}}
        await server.put("/v1/catalog/register", shown)
        await server.http("POST", "/v1/query", {"Name": "q", "Service": {"Service": "hidden"}})
        secret = await server.create_token(ALL_BUT_HIDDEN)
        never, never_for_root = await responses(server, secret), await responses(server, ROOT)

        async def changed(secret: str, before: list[object]) -> list[tuple[Rpc, object, object]]:
            rows = zip(requests(secret), before, await responses(server, secret), strict=True)
            return [row for row in rows if row[1] != row[2]]

        await create_hidden(server)
        assert await changed(secret, never) == []
        # A management token sees the names through every method that returns any.
        revealing = {request.METHOD for request, _, _ in await changed(ROOT, never_for_root)}
        assert {request.METHOD for request in requests(ROOT)} - revealing == {"mesh.certify"}
        for fields in ({"Node": "hidden"}, {"Node": "shown", "ServiceID": "hidden"}):
            await server.put("/v1/catalog/deregister", fields)
        assert await changed(secret, never) == []
